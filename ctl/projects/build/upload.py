"""Sends a build request and its files to the node. For a directory, only changes since the last build are sent."""

import os
import tempfile
from collections.abc import AsyncIterator, Iterable, Iterator
from dataclasses import dataclass
from io import BytesIO
from pathlib import Path
from typing import IO, TYPE_CHECKING, cast

from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.context.packing import OnDenied, open_context
from knarr.ctl.client.images.client import pb
from knarr.ctl.projects.build.changes import FORMAT, Comparison
from knarr.trees.pack import pack
from knarr.trees.tar_reader import chunks_of

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub


@dataclass(frozen=True)
class Directory:
    """A build context that the node keeps between builds."""

    path: Path
    ignore: Ignore
    on_denied: OnDenied | None = None
    ignore_file: Path | None = None
    """The Dockerfile's own ignore file, if it has one. The node keeps a separate context for each such file."""


Files = Directory | Iterable[bytes]
"""The files of a build: a directory, or the chunks of a tar archive."""


async def send_build(images: ImagesStub, start: pb.BuildStart, files: Files) -> AsyncIterator[pb.Progress]:
    """Run a build, and yield its progress. Raises BuildError, CallFailed."""
    if isinstance(files, Directory):
        stream = _build_directory(images, start, files)
    else:
        stream = images.Build(_archive_requests(start, files))
    async for progress in stream:
        yield progress


def _archive_requests(start: pb.BuildStart, chunks: Iterable[bytes]) -> Iterator[pb.BuildRequest]:
    yield pb.BuildRequest(start=start)
    for data in chunks:
        yield pb.BuildRequest(context=data)


async def _build_directory(
    images: ImagesStub, start: pb.BuildStart, directory: Directory
) -> AsyncIterator[pb.Progress]:
    start.directory = ascii((FORMAT, os.geteuid(), directory.path.resolve(), directory.ignore_file))
    has_listing = False

    def requests() -> Iterator[pb.BuildRequest | None]:
        yield pb.BuildRequest(start=start)
        while not has_listing:
            yield None  # this lets the loop below receive one response
        previous.seek(0)
        yield from _change_requests(directory, previous)

    with tempfile.TemporaryFile() as previous:
        async for progress in images.BuildDirectory(cast("Iterator[pb.BuildRequest]", requests())):
            if has_listing:
                yield progress
            else:
                previous.write(progress.listing)
                has_listing = not progress.listing


def _change_requests(directory: Directory, previous: IO[bytes]) -> Iterator[pb.BuildRequest]:
    with (
        open_context(directory.path, directory.ignore, directory.on_denied) as files,
        tempfile.TemporaryFile() as current,
    ):
        comparison = Comparison(files, previous, current)
        for data in pack(comparison.changed_entries()):
            yield pb.BuildRequest(context=data)
        for data in chunks_of(BytesIO(comparison.removed)):
            yield pb.BuildRequest(removed=data)
        current.seek(0)
        for data in chunks_of(current):
            yield pb.BuildRequest(listing=data)
    yield pb.BuildRequest(context_bytes=comparison.size_bytes)
