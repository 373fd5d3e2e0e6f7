"""``ctl cp``: copies files to and from a container. As with kubectl, the container's image must include tar."""

import io
import os
import tempfile
from collections.abc import Sequence
from itertools import chain
from pathlib import Path, PurePosixPath
from typing import BinaryIO, NamedTuple

from knarr.control.client import Client, errors
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.pods import container_of, resolve_pod
from knarr.ctl.lib.console.streams import exec_with_files
from knarr.ctl.lib.container_paths import Found, parse_probe, probe_script
from knarr.ctl.lib.copies import list_directories, save_archive, without_existing
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.trees.entry import DIRECTORY, SYMLINK, Entry
from knarr.trees.keep import Keep
from knarr.trees.pack import pack
from knarr.trees.read import Reader

NOT_FOUND = (126, 127)
"""The exit codes for a command that is missing from the container or cannot be executed."""
MODE_BITS = 0o1777
"""The mode bits that a copy keeps. setuid and setgid are dropped, because the copy may get another owner."""


class FileSpec(NamedTuple):
    """A path in a pod, or a local one if ``pod`` is empty."""

    namespace: str
    pod: str
    path: str


def parse_file_spec(text: str) -> FileSpec:
    """Parse ``[[NAMESPACE/]POD:]PATH``. Raises CtlError."""
    pod, colon, path = text.partition(":")
    if not colon or text.startswith(("/", ".")):
        return FileSpec("", "", text)
    namespace, _, name = pod.rpartition("/")
    if not name or not path or "/" in namespace:
        raise CtlError(f'"{text}" is not of the form [[NAMESPACE/]POD:]PATH')
    return FileSpec(namespace, name, path)


@cluster_command(in_loop=True)
async def cp(
    context: Context,
    client: Client,
    source: str = cli.argument(),
    target: str = cli.argument(),
    name: str = cli.option(
        "-c",
        "--container",
        default="",
        metavar="NAME",
        help="Container name. Defaults to the pod's default or first container.",
    ),
    forgets: bool = cli.option("--no-preserve", help="Do not preserve ownership and modes in the container."),
    retries: int = cli.option("--retries", default=0, metavar="N", help="Number of times to retry a failed download."),
) -> None:
    """Copy files and directories: 'ctl cp app.conf web:/etc/', 'ctl cp team/web:/var/log logs'."""
    specs = parse_file_spec(source), parse_file_spec(target)
    if bool(specs[0].pod) == bool(specs[1].pod):
        raise CtlError("one of source and target must be a remote file specification: POD:PATH")
    remote = next(spec for spec in specs if spec.pod)
    pod = await resolve_pod(client, remote.pod, remote.namespace or context.current_namespace())
    files = _Container(client, pod, container_of(pod, name))
    if remote is specs[0]:
        for retries_left in range(max(retries, 0), -1, -1):
            try:
                return await _download(files, remote.path, Path(target))
            except errors.ApiError, CtlError:
                if not retries_left:
                    raise
    else:
        await _upload(files, source, remote.path, ("--no-same-permissions", "--no-same-owner") if forgets else ())


class _Container(NamedTuple):
    """Runs the commands that ``ctl cp`` needs in a pod's container."""

    client: Client
    pod: core.Pod
    name: str

    async def run(self, *command: str, source: BinaryIO | None = None, sink: BinaryIO | None = None) -> tuple[int, str]:
        """Run a command in the container, and return its exit code and stderr."""
        return await exec_with_files(self.client, self.pod, self.name, [*command], source, sink or io.BytesIO())

    async def tar(self, *flags: str, source: BinaryIO | None = None, sink: BinaryIO | None = None) -> None:
        """Run tar. Raises CtlError with its error message."""
        code, stderr = await self.run("tar", *flags, source=source, sink=sink)
        if code in NOT_FOUND:
            raise CtlError(f'container {self.name} has no "tar", which copying needs: {stderr.strip()}')
        if code:
            raise CtlError(stderr.strip() or f"tar exited with code {code}")

    async def probe(self, paths: Sequence[str]) -> dict[str, Found]:
        """Return the file type at each path in the container."""
        output = io.BytesIO()
        if paths:
            await self.run("sh", source=io.BytesIO(probe_script(paths)), sink=output)
        return parse_probe(paths, output.getvalue().decode(errors="replace"))


async def _download(files: _Container, path: str, target: Path) -> None:
    """Copy a file, or the contents of a directory, from the container to ``target``."""
    remote = PurePosixPath(path)

    def place(top: Entry) -> Path:
        is_earlier_copy = top.type == SYMLINK and target.is_symlink() and target.readlink() == Path(top.linkname)
        if is_earlier_copy or not target.is_dir():
            return target
        return target.resolve() if top.type == DIRECTORY else target / remote.name

    with tempfile.TemporaryFile() as archive:
        name = f"./{remote.name}" if remote.name.startswith("-") else remote.name
        await files.tar("cf", "-", "-C", str(remote.parent), name or ".", sink=archive)
        save_archive(archive, place, Keep(owner=(os.getuid(), os.getgid()), mode_bits=MODE_BITS))


async def _upload(files: _Container, source: str, path: str, flags: Sequence[str]) -> None:
    """Copy a local file or directory to ``path`` in the container, or into ``path`` if it is a directory.

    For a source of the form ``DIRECTORY/.``, only the directory's contents are copied.
    """
    local = Path(source)
    remote = PurePosixPath(path)
    if not local.exists():
        raise CtlError(f"{source} doesn't exist in local filesystem")
    name = source.rstrip("/").rpartition("/")[2]  # pathlib drops a final "."
    if name in ("", ".", ".."):
        local = local.resolve()
        name = ""
    directory = str(remote)
    if (await files.run("sh", "-c", 'test -d "$0"', path))[0] != 0:
        directory = str(remote.parent)
        name = remote.name
    found = await files.probe(list_directories(local, name, directory))
    reader = Reader(Keep(mode_bits=MODE_BITS, special_files=True))
    entries = without_existing(reader.read_tree(local, name), directory, found)
    first = next(entries, None)
    if not first:  # busybox refuses an empty archive
        return
    with tempfile.TemporaryFile() as archive:
        archive.writelines(pack(chain([first], entries)))
        archive.seek(0)
        await files.tar("xmf", "-", *flags, "-C", directory, source=archive)
