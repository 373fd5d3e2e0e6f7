"""``ctl image import``: an image of one layer, made of an archive of files such as ``ctl container export`` writes.

The runtime builds it, from a Dockerfile that adds the archive to an empty image.
"""

import os
import re
import shutil
import sys
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack
from typing import IO, TYPE_CHECKING

from cri_runtime.images.tarheader import header_bytes
from ctl.errors import CtlError
from ctl.image import elsewhere
from ctl.image.build import COMPRESSED, TAR_MAGIC_AT, follow
from ctl.image.changes import changes_option
from ctl.image.context import CHUNK_BYTES
from ctl.image.contract import pb
from ctl.image.group import image_command
from ctl.image.progress import Steps
from ctl.parsing import cli
from knarr.rpc.calls import CallFailed

if TYPE_CHECKING:
    from protos.knarr.images_pb2_grpc import ImagesStub

ARCHIVE = "rootfs.tar"
BEGIN = ("FROM scratch", f"ADD {ARCHIVE} /")
CHANGES = (
    *("CMD", "ENTRYPOINT", "ENV", "EXPOSE", "HEALTHCHECK", "LABEL", "ONBUILD", "STOPSIGNAL", "USER", "VOLUME"),
    "WORKDIR",
)


@image_command("import", short_help="Make an image of an archive of files.")
@cli.argument("source", metavar="FILE|URL|-")
@cli.argument("tag", default="", metavar="[NAME[:TAG]]")
@changes_option
@cli.option("--platform", default="", metavar="OS/ARCH", help="Platform of the image [this machine's].")
async def import_(
    images: "ImagesStub", source: str, tag: str, changes: tuple[str, ...], platform: str
) -> tuple[str, ...]:
    """Make an image of an archive of files, and print its id.

    The image has one layer and no command, unless --change sets one. 'ctl image load' reads archives of images.

    \b
        ctl container export web | ctl image import -c 'CMD ["sh"]' - web:flat
    """
    start = pb.BuildStart(tags=[tag] if tag else [], platform=platform, dockerfile=dockerfile_of(changes))
    with ExitStack() as opened:
        file = _open(source, opened)
        try:
            cli.echo(await follow(images, start, context_of(file), Steps(quiet=True)))
        except CallFailed as err:
            match = re.match(r"Dockerfile:(\d+): (.*)", err.details, re.DOTALL)
            at = int(match[1]) - len(BEGIN) - 1 if match else -1
            if match is None or at < 0:
                raise
            raise CtlError(f"--change {changes[at]!r}: {match[2]}") from err
    return (tag,) if tag else ()


def dockerfile_of(changes: tuple[str, ...]) -> bytes:
    """Pure: the Dockerfile that adds the archive and applies ``changes``. Raises CtlError."""
    for line in changes:
        word = (line.split() or [""])[0].upper()
        if word not in CHANGES or "\n" in line:
            raise CtlError(f"--change {line!r}: write one instruction of {', '.join(CHANGES)}")
    return "\n".join([*BEGIN, *changes, ""]).encode()


def _open(source: str, opened: ExitStack) -> IO[bytes]:
    """The archive as a file whose size is known. Raises CtlError."""
    if elsewhere.is_url(source):
        return elsewhere.download(source, opened)
    if source != "-":
        try:
            return opened.enter_context(open(source, "rb"))  # noqa: PTH123
        except OSError as err:
            raise CtlError(f"cannot read {source}: {err.strerror}") from err
    if sys.stdin.isatty():
        raise CtlError("an archive is nothing to type: name a file, or redirect")
    spool = opened.enter_context(tempfile.TemporaryFile())  # noqa: SIM115 (opened closes it)
    shutil.copyfileobj(sys.stdin.buffer, spool)
    spool.seek(0)
    return spool


def context_of(file: IO[bytes]) -> Iterator[bytes]:
    """The build context that has the archive as its one file. Raises CtlError for anything but an archive."""
    head = file.read(TAR_MAGIC_AT + 5)
    if not (head[TAR_MAGIC_AT:] == b"ustar" or head.startswith(COMPRESSED)):
        raise CtlError("this is no archive of files: write one with tar or 'ctl container export'")
    entry = tarfile.TarInfo(ARCHIVE)
    entry.size = left = os.fstat(file.fileno()).st_size
    yield header_bytes(entry) + head
    left -= len(head)
    while left and (chunk := file.read(min(left, CHUNK_BYTES))):
        left -= len(chunk)
        yield chunk
    yield bytes(-entry.size % tarfile.BLOCKSIZE) + bytes(tarfile.BLOCKSIZE * 2)
