"""``ctl image save`` and ``load``: write and read image archives."""

import contextlib
import sys
from collections.abc import Iterable
from pathlib import Path

from knarr.containers.image_names import familiar
from knarr.cri_runtime.build.context.ignore import Ignore
from knarr.cri_runtime.build.context.packing import tar_directory
from knarr.ctl.client.images.client import pb
from knarr.ctl.docker.image.command import Images, image_command
from knarr.ctl.lib.console.progress import Transfer
from knarr.ctl.lib.console.spinner import Upload, spinner
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.ctl.projects.build.output import write_layout, write_stream
from knarr.trees.entry import CHUNK_BYTES


@image_command("save", short_help="Write images to an archive.")
async def save(
    images: Images,
    names: tuple[str, ...] = cli.argument(nargs=-1, required=True, metavar="IMAGE..."),
    output: str | None = cli.option("-o", "--output", metavar="FILE", help="File to write to [stdout]."),
    form: str = cli.option(
        "--format",
        type=cli.choice("docker", "oci", "oci-dir"),
        default="docker",
        help="Write a Docker archive (with a manifest.json), an OCI archive, or an OCI layout directory.",
    ),
    referrers: bool = cli.option(
        "--referrers", help="Include referrers, such as signatures. This requires an OCI format."
    ),
) -> None:
    """Write images to a tar archive that docker, podman and skopeo read, or to an OCI layout directory."""
    if form == "oci-dir" and (output is None or Path(output).exists()):
        raise CtlError("an OCI layout directory needs -o DIR, which must not exist yet")
    kind = pb.SaveRequest.DOCKER_ARCHIVE if form == "docker" else pb.SaveRequest.OCI_ARCHIVE
    stream = images.Save(pb.SaveRequest(images=names, format=kind, referrers=referrers))
    if output is None and sys.stdout.isatty():
        raise CtlError("refusing to write an archive to a terminal: use -o FILE, or redirect")
    with spinner("Saving images"):
        await (write_layout(stream, Path(str(output))) if form == "oci-dir" else write_stream(stream, output or "-"))


@image_command("load", short_help="Read images from an archive.")
async def load(
    images: Images,
    source: str | None = cli.option(
        "-i", "--input", metavar="FILE|DIR", help="Archive or OCI layout directory to read [stdin]."
    ),
    quiet: bool = cli.option("-q", "--quiet", help="Suppress output."),
) -> list[str]:
    """Read images from a tar archive of docker, podman, skopeo or ``ctl image save``."""
    if source is None and sys.stdin.isatty():
        raise CtlError("refusing to read an archive from a terminal: use -i FILE, or redirect")
    upload = Upload("Loading images")
    with spinner(upload), contextlib.ExitStack() as stack:
        if source and Path(source).is_dir():
            pieces: Iterable[bytes] = tar_directory(Path(source), Ignore())
        else:
            file = stack.enter_context(Path(source).open("rb")) if source else sys.stdin.buffer  # noqa: ASYNC230
            pieces = iter(lambda: file.read(CHUNK_BYTES), b"")
        names = await _upload(images, (pb.Chunk(data=data) for data in upload.count(pieces)), quiet)
    if not quiet:
        for name in names:
            kind = "image ID" if name.startswith("sha256:") else "image"
            cli.echo(f"Loaded {kind}: {familiar(name)}")
    return [name for name in names if not name.startswith("sha256:")]


async def _upload(images: Images, chunks: Iterable[pb.Chunk], quiet: bool) -> list[str]:
    """Load an archive, and return the names of its images. As in Docker, only a terminal shows the progress."""
    if quiet or not sys.stdout.isatty():
        return [*(await images.Load(chunks)).images]
    display = Transfer()
    result = ""
    async for progress in images.LoadWithProgress(chunks):
        display.show(progress)
        result = progress.result
    return result.split()
