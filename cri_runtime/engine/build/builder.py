"""Code shared by both build protocols: calling the runtime's builder, and fetching remote build contexts."""

import asyncio
import secrets
import tempfile
from collections.abc import AsyncGenerator, AsyncIterable, AsyncIterator, Awaitable, Callable
from contextlib import ExitStack, asynccontextmanager, suppress
from functools import partial
from typing import IO

from knarr.concurrency.tasks import shielded
from knarr.containers.docker_responses import JsonMessage
from knarr.cri_runtime.build.context import remote
from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.context.packing import HEAD_BYTES, is_archive, tar_directory
from knarr.cri_runtime.build.parser import BYTES_MAX
from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import BadRequest
from knarr.formats.redaction import redact
from knarr.protos.knarr import images_pb2 as pb
from knarr.rpc.blocking_client import CallFailed
from knarr.trees.entry import CHUNK_BYTES

Send = Callable[[JsonMessage], Awaitable[None]]
"""Sends a JSON line to the client."""


def build(engine: Engine, start: pb.BuildStart, context: AsyncIterable[bytes]) -> AsyncGenerator[pb.Progress]:
    """Build an image from a tar archive. The last progress message contains the image ID. Raises CallFailed."""

    async def requests() -> AsyncIterator[pb.BuildRequest]:
        yield pb.BuildRequest(start=start)
        async for chunk in context:
            yield pb.BuildRequest(context=chunk)

    progress: AsyncGenerator[pb.Progress] = engine.images.Build(requests())
    return progress


async def chunks_of(file: IO[bytes] | None) -> AsyncIterator[bytes]:
    """Yield a file's content in chunks, from the start. Yield nothing if ``file`` is None."""
    if file is not None:
        file.seek(0)
        while chunk := file.read(CHUNK_BYTES):
            yield chunk
            await asyncio.sleep(0)  # otherwise a full flow-control window is buffered in memory


def new_spool(engine: Engine, stack: ExitStack) -> IO[bytes]:
    """Create an anonymous temporary file in the state directory. It is closed with ``stack``."""
    return stack.enter_context(tempfile.TemporaryFile(dir=engine.state_dir))


async def spool_stream(engine: Engine, stack: ExitStack, chunks: AsyncIterable[bytes]) -> IO[bytes]:
    """Write a stream to a temporary file, which is closed with ``stack``."""
    spool = new_spool(engine, stack)
    async for chunk in chunks:
        spool.write(chunk)
    spool.seek(0)
    return spool


async def fetch(engine: Engine, stack: ExitStack, url: str) -> IO[bytes]:
    """Download a URL, or clone a git repository as a tar archive. Raises BadRequest, BuildError."""
    if not remote.is_url(url) and not remote.is_repository(url):
        raise BadRequest(f'unsupported context "{redact(url)}": specify a git repository or an HTTP or HTTPS URL')
    spool = new_spool(engine, stack)

    def work() -> None:
        with ExitStack() as inner:  # the thread removes its own files, even after the build is canceled
            if remote.is_url(url):
                spool.writelines(iter(partial(remote.download(url, inner).read, CHUNK_BYTES), b""))
            else:
                spool.writelines(tar_directory(remote.clone(url, inner), Ignore()))

    await asyncio.to_thread(work)
    spool.seek(0)
    return spool


def maybe_dockerfile(file: IO[bytes]) -> bytes | None:
    """Return a downloaded file's content for use as a Dockerfile, or None if the file is an archive."""
    head = file.read(HEAD_BYTES)
    return None if is_archive(head) else head + file.read(BYTES_MAX)


@asynccontextmanager
async def temporary_tag(engine: Engine, keeps_image: bool = False) -> AsyncIterator[str]:
    """Yield a temporary tag for a new image, and remove the tag when the block exits.

    The image is removed too, unless it existed before or ``keeps_image`` is set.
    """
    tag = f"build-context:{secrets.token_hex(16)}"
    before = {image.id for image in (await engine.images.List(pb.ListRequest())).images if not image.repo_tags}

    async def remove() -> None:
        with suppress(CallFailed):  # the build has failed
            image = (await engine.images.Inspect(pb.InspectRequest(image=tag))).image
            await engine.images.Remove(pb.RemoveRequest(image=tag, untag=keeps_image or image.id in before))

    try:
        yield tag
    finally:
        await shielded(remove())  # the client may disconnect during the removal
