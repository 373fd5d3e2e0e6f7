"""``ctl image import``: creates a single-layer image from a tar archive, such as ``ctl container export`` writes."""

import sys
from contextlib import ExitStack
from itertools import chain
from typing import IO

from knarr.containers.image_replication import CHUNK_BYTES
from knarr.cri_runtime.build.context import remote
from knarr.ctl.client.images.client import pb
from knarr.ctl.client.images.docker_config import PLATFORM
from knarr.ctl.docker.changes import changes_option
from knarr.ctl.docker.image.command import Images, image_command
from knarr.ctl.lib.console.spinner import Upload, spinner
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli


@image_command("import", short_help="Create an image from a tar archive.")
@changes_option
async def import_(
    images: Images,
    changes: tuple[str, ...],
    source: str = cli.argument(metavar="FILE|URL|-"),
    tag: str = cli.argument(default="", metavar="[NAME[:TAG]]"),
    message: str = cli.option("-m", "--message", default="", help="Comment for the history of the image."),
    platform: str = cli.option(
        "--platform", default="", envvar=PLATFORM, metavar="OS/ARCH", help="Platform of the image [the host's]."
    ),
) -> tuple[str, ...]:
    """Create an image from a tar archive of a file system, and print its ID.

    The image has one layer and no command, unless --change sets one. 'ctl image load' reads archives of images.

    \b
        ctl container export web | ctl image import -c 'CMD ["sh"]' - web:flat
    """
    start = pb.ImportStart(image=pb.NewImage(tag=tag, comment=message, changes=changes), platform=platform)
    upload = Upload("Importing the archive")
    with spinner(upload), ExitStack() as opened:
        file = _open(source, opened)
        pieces = upload.count(iter(lambda: file.read(CHUNK_BYTES), b""))
        chunks = (pb.ImportRequest(archive=data) for data in pieces)
        cli.echo((await images.Import(chain([pb.ImportRequest(start=start)], chunks))).id)
    return (tag,) if tag else ()


def _open(source: str, opened: ExitStack) -> IO[bytes]:
    """Open an archive from a URL, a file or stdin. Raises CtlError."""
    if remote.is_url(source):
        return remote.download(source, opened)
    if source != "-":
        try:
            return opened.enter_context(open(source, "rb"))  # noqa: PTH123
        except OSError as err:
            raise CtlError(f"cannot read {source}: {err.strerror}") from err
    if sys.stdin.isatty():
        raise CtlError("refusing to read an archive from a terminal: specify a file, or redirect")
    return sys.stdin.buffer
