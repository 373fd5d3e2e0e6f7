"""Implements ``ctl container cp``, ``export``, ``diff`` and ``commit``.

As in Docker, ``cp`` copies into TARGET if it is an existing directory, and otherwise names the copy TARGET.
``SOURCE/.`` means the contents of a directory.
"""

import base64
import json
import os
import posixpath
import stat
import sys
import tempfile
from pathlib import Path
from typing import BinaryIO

from knarr.ctl.client.docker.changes import changes_option
from knarr.ctl.client.docker.engine import CHUNK_BYTES, Client, Response, path_of
from knarr.ctl.client.docker.errors import DaemonError
from knarr.ctl.container.group import engine_command
from knarr.ctl.lib.console.fd_output import write_all
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.trees.entry import BadArchive, Owner
from knarr.trees.keep import Keep, is_capability
from knarr.trees.pack import pack
from knarr.trees.read import Reader
from knarr.trees.tar_reader import read_archive
from knarr.trees.tree import Tree
from knarr.trees.unpack import Unpacker

GO_DIRECTORY = 1 << 31
"""The bit that marks a directory in the Docker API's file modes (Go's ``fs.ModeDir``)."""


@engine_command("cp", short_help="Copy files between a container and the host.")
def cp(
    client: Client,
    archive: bool = cli.option("-a", "--archive", help="Preserve owner and group."),
    follow: bool = cli.option("-L", "--follow-link", help="Follow symbolic links in SOURCE."),
    quiet: bool = cli.option("-q", "--quiet", help="Suppress progress output."),
    source: str = cli.argument(),
    target: str = cli.argument(),
) -> None:
    """Copy files between a running or stopped container and the host.

    \b
        ctl container cp CONTAINER:/etc/hosts .
        ctl container cp app.conf CONTAINER:/etc/
        ctl container cp CONTAINER:/var/log - | tar t
    """
    (from_name, from_path), (to_name, to_path) = split(source), split(target)
    if from_name and to_name:
        fail("copying between containers is not supported")
    if not (from_name or to_name):
        fail("must specify at least one container source or destination: CONTAINER:PATH")
    files = _Files(client, from_name or to_name)
    try:
        if from_name:
            _copy_out(files, from_path or "/", to_path, None if archive else (os.getuid(), os.getgid()), follow)
        else:
            _copy_in(files, from_path, to_path or "/", None if archive else (0, 0), follow)
    except BadArchive as err:
        fail(str(err))
    if not quiet and target != "-":
        cli.echo(f"Successfully copied to {target}", err=True)


def split(text: str) -> tuple[str, str]:
    """Split ``CONTAINER:PATH`` into its parts. For a host path, the container name is empty.

    A host path that contains a colon must start with "/" or ".".
    """
    name, colon, path = text.partition(":")
    return (name, path) if colon and not text.startswith(("/", ".")) else ("", text)


class _Files:
    """Accesses a container's files through the Docker API's archive endpoint."""

    def __init__(self, client: Client, name: str) -> None:
        self.client = client
        self.url = path_of(client.inspect_container(path_of(name))["Id"]) + "/archive"

    def find(self, path: str, follow: bool = True) -> tuple[str, bool | None]:
        """Return the path or its link target, and whether it is a directory (None if it does not exist)."""
        try:
            with self.client.open("HEAD", self.url, path=path) as response:
                info = json.loads(base64.b64decode(response.headers["x-docker-container-path-stat"]))
        except DaemonError as err:
            if err.status != 404:
                raise DaemonError(f"not a directory: {path}") from err  # a response to HEAD has no body
            return path, None
        if follow and info["linkTarget"]:
            return self.find(info["linkTarget"], follow=False)
        return path, bool(info["mode"] & GO_DIRECTORY)


def destination(source: str, is_directory: bool, target: str, into_directory: bool | None) -> str:
    """Return the destination path for a copy, following the rules of ``docker cp``. Raises DaemonError.

    ``into_directory`` says whether ``target`` is a directory, and is None if ``target`` does not exist.
    """
    if into_directory:
        return posixpath.join(target, name) if (name := _name(source)) else target
    if is_directory and into_directory is not None:
        raise DaemonError(f"cannot copy directory: {target} is a file")
    if not is_directory and target.endswith("/"):
        raise DaemonError(f"destination directory {target} does not exist")
    return target.rstrip("/")


def _name(path: str) -> str:
    """Return the last component of a path, or an empty string for "." and ".."."""
    name = posixpath.basename(path.rstrip("/"))
    return "" if name in (".", "..") else name


def _copy_out(files: _Files, source: str, target: str, owner: Owner | None, follow: bool) -> None:
    path, is_directory = files.find(source, follow)
    if is_directory is None:
        raise DaemonError(f"no such file or directory: {source}")
    if target == "-":
        _require_redirect("redirect, or name a file")
        _save(files.client.open("GET", files.url, path=path), 1)
        return
    existing = Path(target).is_dir() if Path(target).exists() else None
    dest = destination(source, is_directory, target, existing)
    copy = Path(dest if existing and dest != target else os.path.realpath(dest))
    name = _name(path)
    merges = is_directory and (not name or copy.is_dir())
    if not copy.parent.is_dir():
        fail(f"{target}: there is no directory {copy.parent}")
    with tempfile.TemporaryFile() as archive:
        _save(files.client.open("GET", files.url, path=f"{path}/." if merges else path), archive.fileno())
        if merges:
            copy.mkdir(exist_ok=True)
            _unpack(copy, archive, owner)
            return
        with tempfile.TemporaryDirectory(dir=copy.parent, prefix=".cp-") as scratch:
            _unpack(Path(scratch), archive, owner)
            Path(scratch, name).replace(copy)


def _keep(owner: Owner | None) -> Keep:
    return Keep(owner=owner, xattrs=is_capability, special_files=True)


def _unpack(directory: Path, archive: BinaryIO, owner: Owner | None) -> None:
    with Tree(directory) as tree:
        Unpacker(tree, _keep(owner)).unpack(read_archive(archive))


def _copy_in(files: _Files, source: str, target: str, owner: Owner | None, follow: bool) -> None:
    if source == "-":
        files.client.open("PUT", files.url, iter(lambda: os.read(0, CHUNK_BYTES), b""), path=target).read()
        return
    is_directory = stat.S_ISDIR(os.stat(source, follow_symlinks=follow).st_mode)  # noqa: PTH116 (a last / counts)
    dest = destination(source, is_directory, *files.find(target))
    directory, name = (dest, "") if files.find(dest, follow=False)[1] and is_directory else posixpath.split(dest)
    if not files.find(directory or "/")[1]:
        raise DaemonError(f"no such file or directory: {directory}")
    path = os.path.realpath(source) if follow or is_directory else os.fspath(Path(source).absolute())
    archive = pack(Reader(_keep(owner), is_live=True).read_tree(path, name))
    files.client.open("PUT", files.url, archive, path=directory or "/", noOverwriteDirNonDir=True).read()


def _require_redirect(remedy: str) -> None:
    if sys.stdout.isatty():
        fail(f"refusing to write an archive to a terminal: {remedy}")


def _save(archive: Response, fd: int) -> None:
    for data in archive.chunks():
        write_all(fd, data)


@engine_command("export")
def export(
    client: Client,
    name: str = cli.argument(metavar="CONTAINER"),
    output: Path | None = cli.option(
        "-o", "--output", type=cli.PATH, metavar="FILE", help="File to write to [stdout]."
    ),
) -> None:
    """Export a container's file system as a tar archive, excluding mounts."""
    if output is None:
        _require_redirect("use -o FILE, or redirect")
        _save(client.open("GET", f"{path_of(name)}/export"), 1)
        return
    with client.open("GET", f"{path_of(name)}/export") as archive, output.open("wb") as file:
        _save(archive, file.fileno())


@engine_command("diff")
def diff(client: Client, name: str = cli.argument(metavar="CONTAINER")) -> None:
    """List what was added (A), changed (C) and deleted (D) in a container's file system."""
    for change in client.list_changes(path_of(name)):
        cli.echo(f"{'CAD'[change['Kind']]} {change['Path']}")


@engine_command("commit")
@cli.argument("repo", default="", metavar="[REPOSITORY[:TAG]]")
@cli.option("-a", "--author", default="", help="Author of the image.")
@cli.option("-m", "--message", "comment", default="", help="Commit message.")
@changes_option
@cli.option("-p", "--pause/--no-pause", default=True, help="Pause the container during the commit.")
def commit(client: Client, name: str = cli.argument(metavar="CONTAINER"), **query: object) -> None:
    """Create an image from a container's changes, and print its ID. Volumes are not included.

    To record how an image is built, use a Dockerfile and 'ctl image build' instead.
    """
    cli.echo(client.create("/commit", container=name, **query)["Id"])
