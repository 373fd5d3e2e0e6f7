"""``ctl image build --build-context NAME=...``: further sources of files, each an image during the build."""

import secrets
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from cri_runtime.build.context import remote
from cri_runtime.build.context.ignore import Ignore
from cri_runtime.build.context.packing import CHUNK_BYTES, joined, tar_directory
from ctl.errors import CtlError
from ctl.image.context import read_ignore
from ctl.image.contract import pb
from knarr.rpc.calls import CallFailed

if TYPE_CHECKING:
    from protos.knarr.images_pb2_grpc import ImagesStub

IMAGE = "docker-image://"
_NAME = "build-context"


@asynccontextmanager
async def named_contexts(images: "ImagesStub", texts: tuple[str, ...]) -> AsyncIterator[dict[str, str]]:
    """The image for each NAME. Temporary images, made from files, are removed at the end. Raises CtlError."""
    references, temporary_tags = {}, []
    try:
        for text in texts:
            name, place = parse_context(text)
            if is_image(place):
                references[name] = place.removeprefix(IMAGE)
                continue
            # a unique name, since other builds may have the same files
            temporary_tags.append(f"{_NAME}:{secrets.token_hex(16)}")
            with ExitStack() as opened:
                references[name] = await _image_of(images, _open(place, opened), temporary_tags[-1])
        yield references
    finally:
        for tag in temporary_tags:
            with suppress(CallFailed):  # it may not exist yet
                await images.Remove(pb.RemoveRequest(image=tag))


def parse_context(text: str) -> tuple[str, str]:
    """Split ``NAME=PLACE``. Names are case-insensitive. Raises CtlError."""
    name, _, place = text.partition("=")
    if not name or not place:
        raise CtlError(f"--build-context {text}: write NAME=DIR, NAME=URL or NAME=IMAGE")
    return name.lower().removesuffix(":latest"), place


def is_image(place: str) -> bool:
    """Whether a place is the name of an image. Raises CtlError for a directory that does not exist."""
    if place.startswith(IMAGE):
        return True
    if Path(place).exists() or remote.is_url(place) or remote.is_repository(place):
        return False
    if place.startswith((".", "/", "~")) or "://" in place:
        raise CtlError(f"--build-context: there is no directory {place}")
    return True


def _open(place: str, opened: ExitStack) -> Iterator[bytes]:
    """The files of a place as a tar stream, valid until ``opened`` closes."""
    path = Path(place)
    if path.is_dir():
        return tar_directory(path, read_ignore(path, None))
    if not path.exists() and remote.is_repository(place):
        return tar_directory(remote.clone(place, opened), Ignore())
    file = opened.enter_context(path.open("rb")) if path.exists() else remote.download(place, opened)
    return iter(lambda: file.read(CHUNK_BYTES), b"")


async def _image_of(images: "ImagesStub", chunks: Iterator[bytes], tag: str) -> str:
    """Create an image with only these files; returns its id."""
    start = pb.BuildStart(dockerfile=b"FROM scratch\nCOPY . /\n", tags=[tag])

    def requests() -> Iterator[pb.BuildRequest]:
        yield pb.BuildRequest(start=start)
        for data in joined(chunks):
            yield pb.BuildRequest(context=data)

    result = ""
    async for progress in images.Build(requests()):
        result = progress.result or result
    return result
