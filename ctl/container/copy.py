"""``ctl container cp``: copies files between a container and the host. The image needs no tar.

Where a copy goes follows docker's rules: into TARGET if that is an existing directory, otherwise to that name.
``SOURCE/.`` means the contents of a directory.
"""

import contextlib
import os
import stat
import sys
import tarfile
import tempfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import BinaryIO

from ctl.container.errors import DaemonError
from ctl.container.group import container_command
from ctl.container.node import Node
from ctl.container.roots import root_of
from ctl.container.tree import Owner, copy_contents, copy_entry, opened
from ctl.errors import fail
from ctl.parsing import cli

KERNELS = ("dev", "proc", "sys")
"""Where the kernel's file systems are mounted in the root of a running container. A copy of the root has them empty."""


@container_command("cp", short_help="Copy files between a container and the host.")
@cli.option("-a", "--archive", is_flag=True, help="Preserve owner and group.")
@cli.option("-L", "--follow-link", is_flag=True, help="Follow symbolic links in SOURCE.")
@cli.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")
@cli.argument("source")
@cli.argument("target")
async def cp(node: Node, source: str, target: str, archive: bool, follow_link: bool, quiet: bool) -> None:
    """Copy files between a container and the host.

    \b
        ctl container cp CONTAINER:/etc/hosts .
        ctl container cp app.conf CONTAINER:/etc/
        ctl container cp CONTAINER:/var/log - | tar t

    The container may run or not; of one that does not run, volumes and other mounts are not there.
    """
    from_name, from_path = split(source)
    to_name, to_path = split(target)
    if from_name and to_name:
        fail("copying between containers is not supported")
    if not (from_name or to_name):
        fail("must specify at least one container source or destination: CONTAINER:PATH")
    container = await node.find(from_name or to_name)
    async with root_of(node, container) as root:
        with _sentences():
            if from_name:
                _copy_out(root, from_path, to_path, archive, follow_link)
            else:
                _copy_in(root, from_path, to_path, archive, follow_link)
    if not quiet and target != "-":
        where = f"{container.spec.name}:{to_path}" if to_name else target
        cli.echo(f"Successfully copied to {where}", err=True)


def split(text: str) -> tuple[str, str]:
    """Pure: (container, path); no container for a path of the host, which begins with / or . when it has a colon."""
    name, colon, path = text.partition(":")
    if not colon or text.startswith(("/", ".")):
        return "", text
    return name, path


@contextlib.contextmanager
def _sentences() -> Iterator[None]:
    try:
        yield
    except BrokenPipeError:
        raise  # the reader of an archive has seen enough
    except OSError as err:
        text = (os.strerror(err.errno) if err.errno else str(err)).lower()
        raise DaemonError(f"{text}: {os.fsdecode(err.filename) if err.filename else ''}".rstrip(": ")) from err


def _copy_out(root: int, source: str, target: str, archive: bool, follow: bool) -> None:
    owner = Owner(archive, os.getuid(), os.getgid())
    if target == "-":
        if sys.stdout.isatty():
            fail("an archive is nothing for a terminal: redirect, or name a file")
        copy_out(root, source, sys.stdout.buffer, follow)
        return
    copy(root, source, _host_root(), _absolute(target), owner, follow)


def copy_out(root: int, source: str, archive: BinaryIO, follow: bool = False) -> None:
    """Write an archive of ``source`` beneath a root. Raises OSError, DaemonError."""
    with tempfile.TemporaryDirectory() as place:
        copy(root, source, _host_root(), f"{place}/", Owner(True), follow)
        with tarfile.open(fileobj=archive, mode="w|") as packed:
            for path in sorted(Path(place).iterdir()):
                packed.add(path, path.name, filter=_in_whole_seconds)


def _in_whole_seconds(entry: tarfile.TarInfo) -> tarfile.TarInfo:
    """Drop fractions of seconds: each file would need an extra header for them."""
    entry.mtime = int(entry.mtime)
    return entry


def _copy_in(root: int, source: str, target: str, archive: bool, follow: bool) -> None:
    if source != "-":
        copy(_host_root(), _absolute(source), root, target, Owner(archive), follow)
        return
    copy_in(root, sys.stdin.buffer, target)


def copy_in(root: int, archive: BinaryIO, target: str) -> None:
    """Copy what an archive holds into the directory ``target`` beneath a root. Raises OSError, DaemonError."""
    if directory_at(root, target) is None:
        raise DaemonError(f"Could not find the file {target} in container")
    with tempfile.TemporaryDirectory() as place:
        try:
            with tarfile.open(fileobj=archive, mode="r|*") as unpacked:
                unpacked.extraction_filter = lambda entry, path: entry  # Python 3.11.0 to 3.11.3 have none to name
                unpacked.extractall(place, _inside(unpacked, place))
        except (tarfile.TarError, EOFError) as err:
            raise DaemonError(f"cannot read the archive: {err}") from err
        copy(_host_root(), f"{place}/.", root, target, Owner(True), follow=False)


def _inside(entries: Iterable[tarfile.TarInfo], place: str) -> Iterator[tarfile.TarInfo]:
    """The entries of an archive, after checking that each makes a file of its own inside ``place``. Raises DaemonError.

    tarfile alone does not ensure that. When the target of a hard link begins with /, it starts from the host's root. It
    writes into an existing file of the same name, and sets the modes of directories by their names at the end.
    """
    root = Path(place).resolve()
    for entry in entries:
        entry.name = entry.name.lstrip("/")
        path = _place_in(root, entry, entry.name)
        if entry.islnk():
            entry.linkname = entry.linkname.lstrip("/")
            if not os.path.lexists(_place_in(root, entry, entry.linkname)):
                raise DaemonError(f"the archive's entry {entry.name} links to {entry.linkname}, which is not before it")
        if path.is_symlink() or not path.is_dir():
            path.unlink(missing_ok=True)
        yield entry


def _place_in(root: Path, entry: tarfile.TarInfo, name: str) -> Path:
    path = Path(os.path.normpath(root / name))
    if not path.resolve().is_relative_to(root):
        raise DaemonError(f"the archive's entry {entry.name} leads out of the directory it is unpacked into")
    if path != root and path.parent.resolve() != path.parent:
        raise DaemonError(f"the archive's entry {entry.name} lies beneath a link")
    return path


def _host_root() -> int:
    return os.open("/", os.O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)


def _absolute(path: str) -> str:
    """The host's path from its root. A / or /. at its end has a meaning, so it stays."""
    return f"{Path.cwd()}/{path}" if not path.startswith("/") else path


def copy(source_root: int, source: str, target_root: int, target: str, owner: Owner, follow: bool) -> None:
    """Copy ``source`` beneath one root to ``target`` beneath another. Raises OSError, DaemonError."""
    only_contents = source == "." or source.endswith("/.")
    parent, name = place_of(source_root, source, follow)
    info = os.stat(name, dir_fd=parent, follow_symlinks=False)
    is_directory = stat.S_ISDIR(info.st_mode)
    hollow = KERNELS if os.path.samestat(info, os.fstat(source_root)) else ()
    if not is_directory and (only_contents or source.endswith("/")):
        raise DaemonError(f"not a directory: {source}")
    existing = directory_at(target_root, target)
    if existing is not None and only_contents:
        with opened(name, parent) as inside:
            copy_contents(inside, existing, owner, hollow)
    elif existing is not None:
        copy_entry(parent, name, existing, base_name(source, name), owner, hollow)
    else:
        into, new_name = _new_place(is_directory, target_root, target)
        copy_entry(parent, name, into, new_name, owner, hollow)


def _new_place(is_directory: bool, root: int, target: str) -> tuple[int, str]:
    """The directory and the name of a copy that does not go into an existing directory. Raises DaemonError, OSError."""
    if target.endswith("/") and not is_directory:
        raise DaemonError(f"destination directory {target} does not exist")
    into, new_name = place_of(root, target.rstrip("/"), True, must_exist=False)
    with contextlib.suppress(FileNotFoundError):
        if is_directory and not stat.S_ISDIR(os.stat(new_name, dir_fd=into, follow_symlinks=False).st_mode):
            raise DaemonError(f"cannot copy directory: {target} is a file")
    return into, new_name


def base_name(source: str, name: str) -> str:
    """Pure: the name of a copy in a directory: the one that the user gave, even when it was a link to another."""
    given = source.rstrip("/").rpartition("/")[2]
    return given if given not in ("", ".", "..") else name if name != "." else "root"


def directory_at(root: int, path: str) -> int | None:
    """A descriptor of the directory at ``path`` beneath ``root``; None when there is none. Raises OSError."""
    from knarr.linux.paths import openat2

    try:
        return openat2(root, path or "/", os.O_RDONLY | os.O_DIRECTORY)
    except (FileNotFoundError, NotADirectoryError):
        return None


def place_of(root: int, path: str, follow: bool, must_exist: bool = True) -> tuple[int, str]:
    """(the directory, the name in it) of ``path`` beneath ``root``. With ``follow``, a link at its end is followed.

    Raises OSError.
    """
    from knarr.linux.paths import openat2

    for _ in range(40):  # as many links as the kernel follows
        plain = path.rstrip("/").removesuffix("/.").rstrip("/")
        head, _, name = plain.rpartition("/")
        if name in ("", ".", ".."):
            return openat2(root, path or "/", os.O_RDONLY | os.O_DIRECTORY), "."
        parent = openat2(root, head or "/", os.O_RDONLY | os.O_DIRECTORY)
        try:
            is_link = stat.S_ISLNK(os.stat(name, dir_fd=parent, follow_symlinks=False).st_mode)
        except FileNotFoundError:
            if must_exist:
                raise FileNotFoundError(2, "no such file or directory", path) from None
            return parent, name
        if not (is_link and follow):
            return parent, name
        leads_to = os.readlink(name, dir_fd=parent)
        path = leads_to if leads_to.startswith("/") else f"{head}/{leads_to}"
    raise OSError(40, "too many links", path)
