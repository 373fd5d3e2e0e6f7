"""``ctl image build --build-context NAME=...``: additional build contexts, each provided as an image."""

import secrets
from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from knarr.cri_runtime.build.context import remote
from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.context.packing import tar_directory
from knarr.ctl.client.images.client import pb
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.build.context import read_ignore
from knarr.ctl.projects.build.upload import Directory, Files, send_build
from knarr.rpc.blocking_client import CallFailed
from knarr.trees.entry import CHUNK_BYTES

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub

IMAGE = "docker-image://"
_NAME = "build-context"


@asynccontextmanager
async def named_contexts(images: ImagesStub, sources: Mapping[str, str]) -> AsyncIterator[dict[str, str]]:
    """Yield a dict that maps each ``--build-context`` name to an image. Raises CtlError.

    Contexts made of files become temporary images, which are removed on exit.
    """
    references = {}
    temporary_tags = []
    try:
        for given_name, source in sources.items():
            name = given_name.lower().removesuffix(":latest")
            if is_image(source):
                references[name] = source.removeprefix(IMAGE)
                continue
            # a unique name, since other builds may have the same files
            temporary_tags.append(f"{_NAME}:{secrets.token_hex(16)}")
            with ExitStack() as opened:
                references[name] = await _image_of(images, _open(source, opened), temporary_tags[-1])
        yield references
    finally:
        for tag in temporary_tags:
            with suppress(CallFailed):  # it may not exist yet
                await images.Remove(pb.RemoveRequest(image=tag))


def is_image(source: str) -> bool:
    """Whether a source is an image name. Raises CtlError for a directory that does not exist."""
    if source.startswith(IMAGE):
        return True
    if Path(source).exists() or remote.is_url(source) or remote.is_repository(source):
        return False
    if source.startswith((".", "/", "~")) or "://" in source:
        raise CtlError(f"--build-context: there is no directory {source}")
    if ":" not in source:
        advice = f"so the image of that name is used: write {IMAGE}{source} if you mean it"
        cli.echo(f"Warning: --build-context: there is no directory {source}, {advice}", err=True)
    return True


def _open(source: str, opened: ExitStack) -> Files:
    """Return the files of a directory, Git repository or archive, which are valid until ``opened`` is closed."""
    path = Path(source)
    if path.is_dir():
        return Directory(path, read_ignore(path, None))
    if not path.exists() and remote.is_repository(source):
        return tar_directory(remote.clone(source, opened), Ignore())
    file = opened.enter_context(path.open("rb")) if path.exists() else remote.download(source, opened)
    return iter(lambda: file.read(CHUNK_BYTES), b"")


async def _image_of(images: ImagesStub, files: Files, tag: str) -> str:
    """Build an image that contains only ``files``, and return its ID."""
    start = pb.BuildStart(dockerfile=b"FROM scratch\nCOPY . /\n", tags=[tag])
    result = ""
    async for progress in send_build(images, start, files):
        result = progress.result or result
    return result
