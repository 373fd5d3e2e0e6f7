"""Compares a container's synced paths before and after a command, and copies changes to the host.

A file on the host is replaced only if it equals what the container had before the command, so no
content is lost that exists only on the host. Nothing is deleted, and no symbolic link is created or
followed.
"""

import os
import posixpath
import stat
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from enum import Enum, auto
from hashlib import file_digest, sha256
from os.path import relpath
from pathlib import Path
from typing import BinaryIO, NamedTuple

from knarr.ctl.dev.targets.copy_back.modes import merge_modes
from knarr.ctl.dev.targets.copy_back.paths import Place, SyncedPath
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.rules import is_below
from knarr.storage.files import replacing
from knarr.trees.entry import DIRECTORY, FILE, HARD_LINK, BadArchive
from knarr.trees.tar_reader import read_archive

SKIPPED_DIRECTORIES = (
    "node_modules",
    "bower_components",
    ".venv",
    "venv",
    "site-packages",
    "__pycache__",
    ".git",
)
"""Directories that are never copied to the host, such as installed packages and caches."""
A_DIRECTORY = "directory"
NOT_A_FILE = "not a file"
"""Placeholder digests for a directory, and for any other path that is not a regular file."""
CANNOT_RUN_CODES = (126, 127)
"""The exit codes for a program that is not executable, or is missing."""


class Result(NamedTuple):
    """The outcome of a command in the container."""

    code: int
    stderr: str


Run = Callable[[list[str], BinaryIO], Result]
"""Runs a command in the container, and writes its output to a file."""


class Container(NamedTuple):
    """A container to copy files from. ``mounts`` lists its volume paths, which may hold data or secrets."""

    run: Run
    mounts: Sequence[str] = ()


class Version(NamedTuple):
    """A container file's digest and mode before the command ran, and whether the file also existed on the host."""

    digest: str
    is_on_host: bool
    mode: int = 0
    host_stamp: tuple[int, int] | None = None
    """The mode and the modification time of the host's file."""


class Action(Enum):
    """The possible outcomes when a container file is compared with its copy on the host."""

    NOTHING = auto()
    COPY = auto()
    CONFLICT = auto()


def decide(before: Version | None, after: str, host: str | None) -> Action:
    """Decide whether to copy a container file to the host, skip it or report a conflict.

    ``after`` and ``host`` are the file's current digests in the container and on the host.
    """
    if after == host:
        return Action.NOTHING
    if before is None:
        return Action.COPY if host is None else Action.CONFLICT
    if after == before.digest:
        return Action.NOTHING
    if host is None:
        return Action.CONFLICT if before.is_on_host else Action.COPY
    return Action.COPY if host == before.digest else Action.CONFLICT


@contextmanager
def copying_back(container: Container, paths: Sequence[SyncedPath]) -> Iterator[None]:
    """Copy the container files that change during the ``with`` block to the host. Failures only cause warnings."""
    before: dict[Path, Version] = {}
    try:
        for file in _read_files(container, paths):
            stamp = _host_stamp(file.path)
            before[file.path] = Version(file.digest, stamp is not None, file.mode, stamp)
    except CtlError as err:
        warn(f"generated files will not be copied to the host: {err}")
        paths = ()
    yield
    try:
        directories: dict[Path, _File] = {}
        for file in _read_files(container, paths):
            if file.digest == A_DIRECTORY:
                directories[file.path] = file
            else:
                _merge(file, before.get(file.path), directories)
        for directory in reversed(directories.values()):  # by now, only those without files are missing
            _merge(directory, before.get(directory.path), directories)
    except CtlError as err:
        warn(f"generated files were not copied to the host: {err}")


class _File(NamedTuple):
    root: Path
    path: Path
    source: str
    content: bytes
    digest: str
    mode: int


class _Member(NamedTuple):
    """A regular file or a directory of an archive."""

    name: str
    content: bytes
    digest: str
    mode: int


def _read_files(container: Container, paths: Sequence[SyncedPath]) -> Iterator[_File]:
    """Yield the regular files and directories under the container's synced paths. Raises CtlError.

    If synced paths are nested, the innermost path determines where a file belongs.
    """
    seen: set[Path] = set()
    innermost_first = sorted(paths, key=lambda synced: -len(synced.rule.path.parts))
    for synced in innermost_first:
        place = synced.place
        mounts = [mount for mount in container.mounts if not is_below(place.directory, [mount])]
        for member in _read_archive(container, place):
            source = posixpath.join(place.directory, member.name)
            path = synced.host_path(member.name)
            if not path or path in seen or is_below(source, mounts):
                continue
            seen.add(path)
            yield _File(synced.rule.path, path, source, member.content, member.digest, member.mode)


def _read_archive(container: Container, place: Place) -> Iterator[_Member]:
    with tempfile.TemporaryFile() as output:
        _run_tar(container, place, output)
        try:
            yield from _members(output)
        except BadArchive as err:
            fail(f"cannot read {place.directory} from the container: {err}")


def _run_tar(container: Container, place: Place, output: BinaryIO) -> None:
    """Write a tar archive of a container path to ``output``, unless the path is missing. Raises CtlError."""
    tar = ["tar", "-cf", "-"]
    excluded = [f"--exclude={pattern}" for pattern in SKIPPED_DIRECTORIES]
    operands = ["-C", place.directory, place.name]
    result = container.run([*tar, *excluded, *operands], output)
    if result.code and result.code not in CANNOT_RUN_CODES and not output.tell():
        if _is_missing(container, place):  # the command may create the directory
            return
        result = container.run([*tar, *operands], output)  # some builds of BusyBox lack --exclude
    if result.code in CANNOT_RUN_CODES or (result.code and not output.tell()):
        cause = result.stderr.strip() or f"exit code {result.code}"
        fail(f"cannot run tar in the container: {cause}")


def _is_missing(container: Container, place: Place) -> bool:
    path = posixpath.join(place.directory, place.name)
    with tempfile.TemporaryFile() as output:
        result = container.run(["test", "-e", path], output)
    return result.code == 1


def _members(archive: BinaryIO) -> Iterator[_Member]:
    excluded_parts = {"", *SKIPPED_DIRECTORIES}
    linked = {entry.linkname for entry in read_archive(archive) if entry.type == HARD_LINK}
    contents: dict[str, bytes] = {}
    for entry in read_archive(archive):
        content = b"".join(entry.content) if entry.type == FILE else None
        if entry.type == HARD_LINK:
            content = contents.get(entry.linkname)
        elif content is not None and entry.name in linked:
            contents[entry.name] = content
        path = posixpath.normpath(entry.name)
        if not excluded_parts.isdisjoint(path.split("/")):
            continue
        if entry.type == DIRECTORY:
            yield _Member(path, b"", A_DIRECTORY, entry.mode & 0o1777 | stat.S_IRWXU)
        elif content is not None:
            yield _Member(path, content, sha256(content).hexdigest(), entry.mode & 0o777)


def _merge(file: _File, before: Version | None, directories: Mapping[Path, _File]) -> None:
    if before and (before.digest, before.mode) == (file.digest, file.mode):
        return
    name = relpath(file.path)
    try:
        host = _read_host(file)
        action = decide(before, file.digest, host)
        if action is Action.CONFLICT:
            warn(f"{name} is kept, because it was also changed on the host. The container's version is {file.source}")
        elif action is Action.COPY and host is None:
            _create(file, directories)
            report_progress(f"Copied to the host: {name} (new)")
        elif action is Action.COPY and A_DIRECTORY in (host, file.digest):
            warn(f"{name} is kept, because a file and a directory cannot replace each other on the host")
        elif before and action is Action.COPY:
            _replace(file, _new_mode(file, before))
            report_progress(f"Copied to the host: {name} (changed)")
        elif before and host == before.digest and _change_mode(file, before):
            report_progress(f"Copied to the host: {name} (mode changed)")
    except OSError as err:
        warn(f"cannot copy {file.source} to {name}: {err.strerror}")


def _read_host(file: _File) -> str | None:
    """Return the host file's digest, None if it is missing, or else ``A_DIRECTORY`` or ``NOT_A_FILE``."""
    resolved = Path(os.path.realpath(file.path))
    without_links = Path(os.path.realpath(file.root), file.path.relative_to(file.root))
    if resolved != without_links:
        return NOT_A_FILE
    if file.path.is_dir():
        return A_DIRECTORY
    if not file.path.is_file():
        return NOT_A_FILE if file.path.exists() else None
    with file.path.open("rb") as content:
        return file_digest(content, "sha256").hexdigest()


def _host_stamp(path: Path) -> tuple[int, int] | None:
    try:
        status = path.lstat()
    except OSError:
        return None
    return status.st_mode, status.st_mtime_ns


def _create(file: _File, directories: Mapping[Path, _File]) -> None:
    """Create a file or directory and its missing parents. They get the container's modes, limited by the umask."""
    for parent in reversed(file.path.parents):
        if not parent.is_dir():
            parent.mkdir(directories[parent].mode if parent in directories else 0o777)
    if file.digest == A_DIRECTORY:
        file.path.mkdir(file.mode)
        return
    descriptor = os.open(file.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, file.mode)
    with os.fdopen(descriptor, "wb") as target:
        target.write(file.content)


def _new_mode(file: _File, before: Version) -> int:
    umask = os.umask(0o077)
    os.umask(umask)
    return merge_modes(stat.S_IMODE(file.path.stat().st_mode), before.mode, file.mode, umask)


def _change_mode(file: _File, before: Version) -> bool:
    """Apply a permission change made in the container to the host's file. Return whether that file changed."""
    mode = _new_mode(file, before)
    if mode == stat.S_IMODE(file.path.stat().st_mode):
        return False
    if file.digest == A_DIRECTORY:
        file.path.chmod(mode)
        return True
    if _host_stamp(file.path) != before.host_stamp:  # the user has saved it, so a sync has changed the mode
        return False
    _replace(file, mode)  # chmod would also change the file's other hard links
    return True


def _replace(file: _File, mode: int) -> None:
    """Replace a file atomically. It keeps its owner, which matters under sudo."""
    old = file.path.stat()
    with replacing(file.path, 0o600, shared=True) as target:
        target.write(file.content)
        with suppress(OSError):  # a shared directory may support neither owners nor modes
            os.fchown(target.fileno(), old.st_uid, old.st_gid)
        with suppress(OSError):
            os.fchmod(target.fileno(), mode & 0o777)
