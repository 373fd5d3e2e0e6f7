"""``ctl cp``: copies files to and from a container. As with kubectl, its image needs tar."""

import io
import shutil
import tarfile
import tempfile
from collections.abc import Sequence
from pathlib import Path, PurePosixPath
from typing import BinaryIO, NamedTuple

from knarr.control.client import Client, errors
from knarr.ctl.client.command import cluster_command
from knarr.ctl.client.context import Context
from knarr.ctl.client.objects.pods import container_of, resolve_pod
from knarr.ctl.lib.console.streams import exec_with_files
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing import cli
from knarr.installation import portable
from knarr.protos.k8s import core_v1_pb2 as core

NOT_FOUND = (126, 127)
"""The exit codes for a command that is not found in the container."""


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
            except (errors.ApiError, CtlError):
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


async def _download(files: _Container, path: str, target: Path) -> None:
    """Copy a file, or the contents of a directory, from the container to ``target``."""
    remote = PurePosixPath(path)
    with tempfile.TemporaryFile() as archive, tempfile.TemporaryDirectory() as directory:
        await files.tar("cf", "-", "-C", str(remote.parent), remote.name or ".", sink=archive)
        (_unpack_all if portable.LINUX else unpack_files)(Path(directory), archive)
        downloaded = Path(directory, remote.name)
        try:
            if downloaded.is_dir() and not downloaded.is_symlink():
                shutil.copytree(downloaded, target, symlinks=True, dirs_exist_ok=True)
            else:
                shutil.copy2(downloaded, target, follow_symlinks=False)
        except (OSError, shutil.Error) as err:
            raise CtlError(f"cannot write {target}: {err}") from err


def _unpack_all(directory: Path, archive: BinaryIO) -> None:
    from knarr.trees.entry import BadArchive
    from knarr.trees.keep import Keep
    from knarr.trees.tar_reader import read_archive
    from knarr.trees.tree import Tree
    from knarr.trees.unpack import Unpacker

    try:
        with Tree(directory) as tree:
            Unpacker(tree, Keep()).unpack(read_archive(archive))
    except (BadArchive, OSError) as err:
        raise CtlError(str(err)) from err


def unpack_files(directory: Path, archive: BinaryIO) -> None:
    """Unpack only the regular files and directories of an archive into an empty directory. Raises CtlError.

    Skipping links keeps paths from escaping the directory on systems without Linux's openat2.
    """
    archive.seek(0)
    try:
        with tarfile.open(fileobj=archive) as tar:
            for entry in tar:
                if ".." in entry.name.split("/"):
                    raise CtlError(f"archive entry {entry.name} escapes the destination directory")
                path = directory / entry.name.lstrip("/")
                (path if entry.isdir() else path.parent).mkdir(parents=True, exist_ok=True)
                if entry.isreg() and (content := tar.extractfile(entry)):
                    with path.open("wb") as file:
                        shutil.copyfileobj(content, file)
                    path.chmod(entry.mode & 0o777)
                elif not entry.isdir():
                    cli.echo(f"warning: skipping {entry.name}: links and devices are copied only on Linux", err=True)
    except (tarfile.TarError, OSError) as err:
        raise CtlError(f"cannot unpack the archive: {err}") from err


async def _upload(files: _Container, source: str, path: str, flags: Sequence[str]) -> None:
    """Copy a local file or directory to ``path`` in the container, or into ``path`` if it is a directory.

    For a source of the form ``DIRECTORY/.``, only the directory's contents are copied.
    """
    local = Path(source)
    remote = PurePosixPath(path)
    if not local.exists():
        raise CtlError(f"{source} doesn't exist in local filesystem")
    name = source.rstrip("/").rpartition("/")[2]  # pathlib drops a final "."
    is_contents = name in ("", ".", "..")
    if (await files.run("sh", "-c", 'test -d "$0"', path))[0] != 0:
        remote, members = remote.parent, {remote.name: local.resolve() if is_contents else local}
    elif is_contents:
        members = {child.name: child for child in local.iterdir()}
    else:
        members = {name: local}
    if not members:  # busybox refuses an empty archive
        return
    with tempfile.TemporaryFile() as archive:
        with tarfile.open(fileobj=archive, mode="w") as packed:
            for name, member in sorted(members.items()):
                packed.add(member, name)
        archive.seek(0)
        await files.tar("xmf", "-", *flags, "-C", str(remote), source=archive)
