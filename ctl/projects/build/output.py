"""``--output``: writes the result of a build as a directory or an archive, in addition to the image."""

import os
import shutil
import sys
import tempfile
from collections.abc import AsyncIterable, AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, BinaryIO

from knarr.ctl.client.images.client import pb
from knarr.ctl.lib.errors import CtlError
from knarr.rpc.blocking_client import CallFailed
from knarr.storage import full_disk
from knarr.storage.files import writing_privately
lazy from knarr.trees.entry import DEVICE_TYPES, BadArchive
lazy from knarr.trees.keep import Keep, is_portable_xattr
lazy from knarr.trees.tar_reader import read_archive
lazy from knarr.trees.tree import Tree
lazy from knarr.trees.unpack import Unpacker

if TYPE_CHECKING:
    from knarr.protos.knarr.images_pb2_grpc import ImagesStub

TYPES = ("image", "registry", "local", "tar", "oci", "docker")


@dataclass(frozen=True)
class Output:
    """A parsed ``--output`` option."""

    kind: str
    path: str
    """The destination path. It is ``-`` for stdout, and empty if the output is only an image."""
    push: bool = False
    """Whether to push the image after the build."""


def parse_output(text: str) -> Output:
    """Parse an ``--output`` value, which is ``DIR``, ``-`` or ``type=TYPE,dest=PATH``. Raises CtlError."""
    if "=" not in text and text != "-":
        return Output("local", text)
    fields = {"type": "tar"} if text == "-" else dict(part.partition("=")[::2] for part in text.split(","))
    kind = fields.pop("type", "")
    path = fields.pop("dest", "")
    push = kind == "registry" or (kind == "image" and fields.pop("push", "false") == "true")
    if kind not in TYPES or fields:
        raise CtlError(f"--output {text}: write type={'|'.join(TYPES)},dest=PATH, or just a directory")
    if kind == "local" and path in ("", "-"):
        raise CtlError(f"--output {text}: specify the directory with dest=DIR")
    if kind in ("image", "registry"):
        return Output("image", "", push)
    path = path or "-"
    if path == "-" and sys.stdout.isatty():
        remedy = f"use type={kind},dest=FILE, or redirect"
        raise CtlError(f"--output {text}: refusing to write an archive to a terminal: {remedy}")
    return Output(kind, path)


@asynccontextmanager
async def tags_for_build(
    images: ImagesStub, outputs: Sequence[Output], tags: tuple[str, ...], platforms: str
) -> AsyncIterator[tuple[str, ...]]:
    """Yield the tags to build with, so that ``outputs`` can export all ``platforms``. Raises CtlError.

    An image ID refers to only one platform, so a multi-platform build without ``tags`` may need a temporary tag.
    """
    kinds = {output.kind for output in outputs} if "," in platforms else set()
    if refused := kinds & {"local", "tar"}:
        raise CtlError(f"--output type={min(refused)} supports one platform: build each platform separately")
    if tags or not kinds:
        yield tags
        return
    tag = f"build-output:{os.urandom(16).hex()}"
    try:
        yield (tag,)
    finally:
        with suppress(CallFailed):  # the build has failed
            await images.Remove(pb.RemoveRequest(image=tag, untag=True))


async def write_output(
    images: ImagesStub, output: Output, image_id: str, tags: tuple[str, ...], unnamed: bool = False
) -> None:
    """Export a built image as requested by one ``--output`` option. Raises CtlError, OSError.

    If ``unnamed`` is set, an archive omits the tags.
    """
    if output.kind == "image":
        return
    if output.kind in ("oci", "docker"):
        form = pb.SaveRequest.OCI_ARCHIVE if output.kind == "oci" else pb.SaveRequest.DOCKER_ARCHIVE
        stream = images.Save(pb.SaveRequest(images=tags or (image_id,), format=form, unnamed=unnamed))
    else:
        stream = images.Export(pb.ExportRequest(image=image_id))
    if output.kind == "local":
        await _unpack(stream, Path(output.path))
    else:
        await write_stream(stream, output.path)


def _check_parent(target: Path) -> None:
    if not target.parent.is_dir():
        raise CtlError(f"cannot write {target}: there is no directory {target.parent}")


async def write_stream(stream: AsyncIterable[pb.Chunk], path: str) -> None:
    """Write a stream to ``path``, or to stdout for ``-``. A regular file is replaced atomically."""
    if path == "-":
        await _copy(stream, sys.stdout.buffer)
        return
    target = Path(path)
    _check_parent(target)
    with writing_privately(target) as file:
        await _copy(stream, file)


async def write_layout(stream: AsyncIterable[pb.Chunk], target: Path) -> None:
    """Unpack an archive into a new private directory, and rename that directory to ``target`` once it is complete."""
    _check_parent(target)
    scratch = target.with_name(f".{target.name}.{os.getpid()}")
    scratch.mkdir(0o700)
    try:
        await _unpack(stream, scratch)
        scratch.rename(target)
    finally:
        shutil.rmtree(scratch, ignore_errors=True)


async def _copy(stream: AsyncIterable[pb.Chunk], file: BinaryIO) -> None:
    async for chunk in stream:
        file.write(chunk.data)
    file.flush()


async def _unpack(stream: AsyncIterable[pb.Chunk], target: Path) -> None:
    """Unpack a root file system over the files in a directory. Only root can set owners."""
    with tempfile.TemporaryFile() as spool:
        await _copy(stream, spool)
        target.mkdir(parents=True, exist_ok=True)
        try:
            with full_disk.writing_to(target), Tree(target.resolve()) as tree:
                unpacker = Unpacker(tree, Keep(xattrs=is_portable_xattr, special_files=True), replaces_types=True)
                unpacker.unpack(entry for entry in read_archive(spool) if entry.type not in DEVICE_TYPES)
        except BadArchive as err:
            raise CtlError(f"cannot write {target}: {err}") from err


__all__ = ["Output", "parse_output", "tags_for_build", "write_layout", "write_output", "write_stream"]
