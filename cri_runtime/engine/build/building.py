"""What both protocols share: the call of the runtime's builder, and contexts that the engine fetches itself."""

import asyncio
import secrets
import tempfile
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from typing import IO, Any

from cri_runtime.build.context import remote
from cri_runtime.build.context.ignore import Ignore
from cri_runtime.build.context.packing import CHUNK_BYTES, HEAD_BYTES, is_archive, tar_directory
from cri_runtime.build.parser import BYTES_MAX
from cri_runtime.engine.engine import Engine
from cri_runtime.engine.errors import BadRequest
from cri_runtime.finishing import to_its_end
from knarr.redaction import redacted
from knarr.rpc.calls import CallFailed
from protos.knarr import images_pb2 as pb

Send = Callable[[dict[str, Any]], Awaitable[None]]
"""Sends a JSON line to the client."""


def build(engine: Engine, start: pb.BuildStart, context: AsyncIterable[bytes]) -> AsyncGenerator[pb.Progress, None]:
    """Build an image from a tar archive. The last message has its id. Raises CallFailed."""

    async def requests() -> AsyncIterator[pb.BuildRequest]:
        yield pb.BuildRequest(start=start)
        async for chunk in context:
            yield pb.BuildRequest(context=chunk)

    return engine.images.Build(requests())


async def chunks_of(file: IO[bytes] | None) -> AsyncIterator[bytes]:
    """The content of a file, from its beginning; nothing for None."""
    if file is not None:
        file.seek(0)
        while chunk := file.read(CHUNK_BYTES):
            yield chunk
            await asyncio.sleep(0)  # else a whole window of the call is collected in memory


def new_spool(engine: Engine, opened: ExitStack) -> IO[bytes]:
    """A file without a name, on the disk of the engine's state, until ``opened`` closes."""
    return opened.enter_context(tempfile.TemporaryFile(dir=engine.state_dir))


async def spooled(engine: Engine, opened: ExitStack, chunks: AsyncIterable[bytes]) -> IO[bytes]:
    """A file with a stream's content, until ``opened`` closes."""
    spool = new_spool(engine, opened)
    async for chunk in chunks:
        spool.write(chunk)
    spool.seek(0)
    return spool


async def fetch(engine: Engine, opened: ExitStack, url: str) -> IO[bytes]:
    """The files of a git repository as a tar archive, or the content of a URL. Raises BadRequest, BuildError."""
    if not remote.is_url(url) and not remote.is_repository(url):
        raise BadRequest(f'unsupported context "{redacted(url)}": name a git repository, or a URL with http or https')
    spool = new_spool(engine, opened)

    def work() -> None:
        with ExitStack() as inner:  # the thread removes its own files, even after the build is cancelled
            if remote.is_url(url):
                spool.writelines(iter(partial(remote.download(url, inner).read, CHUNK_BYTES), b""))
            else:
                spool.writelines(tar_directory(remote.clone(url, inner), Ignore()))

    await asyncio.to_thread(work)
    spool.seek(0)
    return spool


def maybe_dockerfile(file: IO[bytes]) -> bytes | None:
    """The content of a fetched file; None if it is an archive. Anything else is a Dockerfile without a context."""
    head = file.read(HEAD_BYTES)
    return None if is_archive(head) else head + file.read(BYTES_MAX)


@asynccontextmanager
async def temporary_tag(engine: Engine) -> AsyncIterator[str]:
    """A name for an image that the user has not asked for. The image goes with it, unless it was there before."""
    tag = f"build-context:{secrets.token_hex(16)}"
    before = {image.id for image in (await engine.images.List(pb.ListRequest())).images if not image.repo_tags}

    async def remove() -> None:
        with suppress(CallFailed):  # the build has failed
            image = (await engine.images.Inspect(pb.InspectRequest(image=tag))).image
            await engine.images.Remove(pb.RemoveRequest(image=tag, untag=image.id in before))

    try:
        yield tag
    finally:
        await to_its_end(remove())  # the client may go away meanwhile
