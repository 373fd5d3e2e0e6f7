"""Implements ``ctl container cp``, ``export``, ``diff`` and ``commit``.

As in Docker, ``cp`` copies into TARGET if it is an existing directory, and otherwise names the copy TARGET.
``SOURCE/.`` means the contents of a directory.
"""

import os
import posixpath
import stat
import sys
import tempfile
from collections.abc import Iterable
from pathlib import Path

from knarr.ctl.client.engine.api import CHUNK_BYTES, Client, Response, path_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.engine.files import ContainerFiles
from knarr.ctl.docker.changes import changes_option
from knarr.ctl.docker.command import engine_command
from knarr.ctl.lib.console.fd_output import write_all
from knarr.ctl.lib.console.spinner import spinner
from knarr.ctl.lib.container_paths import Found
from knarr.ctl.lib.copies import list_directories, save_archive, without_existing
from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.parsing import cli
from knarr.storage.files import writing_privately
from knarr.trees.entry import Entry
from knarr.trees.keep import Keep, is_capability
from knarr.trees.pack import pack
from knarr.trees.read import Reader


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
    copy_files(client, source, target, archive, follow)
    if not quiet and target != "-":
        cli.echo(f"Successfully copied to {target}", err=True)


def copy_files(client: Client, source: str, target: str, archive: bool, follow: bool) -> None:
    """Copy files between the host and the container that is named in ``source`` or ``target``. Raises CtlError."""
    (from_name, from_path), (to_name, to_path) = split(source), split(target)
    if from_name and to_name:
        fail("copying between containers is not supported")
    if not (from_name or to_name):
        fail("must specify at least one container source or destination: CONTAINER:PATH")
    container = client.inspect_container(path_of(from_name or to_name))
    files = ContainerFiles(client, path_of(container["Id"]))
    owner = (os.getuid(), os.getgid()) if from_name else (0, 0)
    keep = Keep(owner=None if archive else owner, xattrs=is_capability, special_files=True)
    if from_name:
        _copy_out(files, from_path or "/", to_path, keep, follow)
    else:
        _copy_in(files, from_path, to_path or "/", keep, follow)


def split(text: str) -> tuple[str, str]:
    """Split ``CONTAINER:PATH`` into its parts. For a host path, the container name is empty.

    A host path that contains a colon must start with "/" or ".".
    """
    name, colon, path = text.partition(":")
    return (name, path) if colon and not text.startswith(("/", ".")) else ("", text)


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


def _copy_out(files: ContainerFiles, source: str, target: str, keep: Keep, follow: bool) -> None:
    path, found = files.find(source, follow)
    if found is Found.NOTHING:
        raise DaemonError(f"no such file or directory: {source}")
    if target == "-":
        _require_redirect("redirect, or name a file")
        _save(files.client.open("GET", files.url, path=path), 1)
        return
    existing = Path(target).is_dir() if Path(target).exists() else None
    dest = destination(source, found is Found.DIRECTORY, target, existing)
    copy = Path(dest if existing and dest != target else os.path.realpath(dest))
    if not copy.parent.is_dir():
        fail(f"{target}: there is no directory {copy.parent}")
    with tempfile.TemporaryFile() as archive:
        _save(files.client.open("GET", files.url, path=path), archive.fileno())
        save_archive(archive, lambda top: copy, keep, changes_directories=not keep.owner)


def _copy_in(files: ContainerFiles, source: str, target: str, keep: Keep, follow: bool) -> None:
    if source == "-":
        files.client.open("PUT", files.url, iter(lambda: os.read(0, CHUNK_BYTES), b""), path=target).read()
        return
    is_directory = stat.S_ISDIR(os.stat(source, follow_symlinks=follow).st_mode)  # noqa: PTH116 (a last / counts)
    target, found = files.find(target)
    dest = destination(source, is_directory, target, None if found is Found.NOTHING else found is Found.DIRECTORY)
    merges = is_directory and files.find(dest, follow=False)[1] is Found.DIRECTORY
    directory, name = (dest, "") if merges else posixpath.split(dest)
    if files.find(directory or "/")[1] is not Found.DIRECTORY:
        raise DaemonError(f"no such file or directory: {directory}")
    path = Path(source).resolve() if follow or is_directory else Path(source)
    entries: Iterable[Entry] = Reader(keep, is_live=True).read_tree(path, name)
    if merges and keep.owner:
        entries = without_existing(entries, directory, files.probe(list_directories(path, name, directory)))
    files.client.open("PUT", files.url, pack(entries), path=directory or "/", noOverwriteDirNonDir=True).read()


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
    with client.open("GET", f"{path_of(name)}/export") as archive, writing_privately(output) as file:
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
    with spinner(f"Committing {name}"):
        cli.echo(client.create("/commit", container=name, **query)["Id"])
