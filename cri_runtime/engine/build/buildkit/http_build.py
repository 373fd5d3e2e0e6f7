"""``POST /build?version=2``: BuildKit for clients without gRPC, such as Docker's libraries and ``docker`` before 23."""

from base64 import b64encode
from collections.abc import AsyncIterable, Sequence
from contextlib import AsyncExitStack

import grpc

from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.engine.build.builder import Send
from knarr.cri_runtime.engine.build.buildkit import session
from knarr.cri_runtime.engine.build.buildkit.exporters import Exporters
from knarr.cri_runtime.engine.build.buildkit.frontend import Frontend
from knarr.cri_runtime.engine.build.buildkit.progress import Feed, error_message
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import EngineError
from knarr.cri_runtime.engine.model.request_types import BuildOutput
from knarr.protos.buildkit import buildkit_pb2 as bk
from knarr.protos.knarr import images_pb2 as pb

_FROM_SESSION = "client-session"


async def build(
    engine: Engine,
    start: pb.BuildStart,
    remote: str,
    body: AsyncIterable[bytes],
    session_id: str,
    outputs: Sequence[BuildOutput],
    warnings: Sequence[str],
    send: Send,
) -> None:
    """Build an image from the ``remote`` context if given, or else from ``body``.

    Progress is reported as BuildKit messages wrapped in JSON lines.
    """
    feed = Feed()
    feed.warn(*warnings)
    requested = [bk.Exporter(type=output["Type"], attributes=output["Attrs"]) for output in outputs]
    exporters = Exporters(
        engine, feed, requested or [bk.Exporter(type="moby", attributes={"name": ",".join(start.tags)})]
    )

    async def solve() -> str:
        async with AsyncExitStack() as cleanup:
            cleanup.callback(feed.close)
            client = await session.find(session_id)
            await exporters.prepare(start, cleanup)
            options = {} if remote == _FROM_SESSION else {"context": remote}
            image_id = await Frontend(engine, client, feed, start, options).build(None if remote else body)
            await exporters.export(client, image_id)
            return image_id

    try:
        async with TaskSet() as tasks:
            solving = tasks.submit(solve())
            async for status in feed:
                await send({"id": "moby.buildkit.trace", "aux": b64encode(status.SerializeToString()).decode()})
            await send({"id": "moby.image.id", "aux": {"ID": await solving}})
    except grpc.aio.AioRpcError as err:
        raise EngineError(error_message(err)) from err
