"""Compares a container's synced paths before and after a command, and copies changes to the host.

A file on the host is replaced only if it equals what the container had before the command, so no
content is lost that exists only on the host. Nothing is deleted, and no symbolic link is created or
followed.
"""

import os
import posixpath
import stat
import tarfile
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from hashlib import file_digest, sha256
from os.path import relpath
from pathlib import Path
from typing import BinaryIO, NamedTuple

from knarr.ctl.dev.targets.copy_back.paths import Place, SyncedPath
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.rules import is_below
from knarr.storage.files import replace_file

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
NOT_A_FILE = "not a file"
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
    """A container file's digest before the command ran, and whether the file also existed on the host."""

    digest: str
    is_on_host: bool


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
            digest = sha256(file.content).hexdigest()
            before[file.path] = Version(digest, is_on_host=os.path.lexists(file.path))
    except CtlError as err:
        warn(f"generated files will not be copied to the host: {err}")
        paths = ()
    yield
    try:
        for file in _read_files(container, paths):
            _merge(file, before.get(file.path))
    except CtlError as err:
        warn(f"generated files were not copied to the host: {err}")


class _File(NamedTuple):
    root: Path
    path: Path
    source: str
    content: bytes
    is_executable: bool


class _Member(NamedTuple):
    """A regular file of an archive."""

    name: str
    content: bytes
    mode: int


def _read_files(container: Container, paths: Sequence[SyncedPath]) -> Iterator[_File]:
    """Yield the regular files under the container's synced paths. Raises CtlError.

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
            is_executable = bool(member.mode & stat.S_IXUSR)
            yield _File(synced.rule.path, path, source, member.content, is_executable)


def _read_archive(container: Container, place: Place) -> Iterator[_Member]:
    with tempfile.TemporaryFile() as output:
        _run_tar(container, place, output)
        if not output.tell():
            return
        output.seek(0)
        try:
            with tarfile.open(fileobj=output, mode="r:") as archive:
                yield from _regular_files(archive)
        except (tarfile.TarError, KeyError) as err:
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


def _regular_files(archive: tarfile.TarFile) -> Iterator[_Member]:
    excluded_parts = {"", "..", *SKIPPED_DIRECTORIES}
    for member in archive:
        path = posixpath.normpath(member.name)
        is_included = excluded_parts.isdisjoint(path.split("/"))
        is_file = member.isreg() or member.islnk()
        if not is_included or not is_file:
            continue
        file = archive.extractfile(member)
        if file:
            yield _Member(path, file.read(), member.mode)


def _merge(file: _File, before: Version | None) -> None:
    name = relpath(file.path)
    digest = sha256(file.content).hexdigest()
    if before and before.digest == digest:
        return
    try:
        host = _read_host(file)
        action = decide(before, digest, host)
        if action is Action.COPY:
            _write(file, is_new=host is None)
            change = "new" if host is None else "changed"
            report_progress(f"Copied to the host: {name} ({change})")
        elif action is Action.CONFLICT:
            warn(f"{name} is kept, because it was also changed on the host. The container's version is {file.source}")
    except OSError as err:
        warn(f"cannot copy {file.source} to {name}: {err.strerror}")


def _read_host(file: _File) -> str | None:
    """Return the host file's digest, None if it is missing, or ``NOT_A_FILE`` for a symlink or other file type."""
    resolved = Path(os.path.realpath(file.path))
    without_links = Path(os.path.realpath(file.root), file.path.relative_to(file.root))
    if resolved != without_links:
        return NOT_A_FILE
    if not file.path.is_file():
        return NOT_A_FILE if file.path.exists() else None
    with file.path.open("rb") as content:
        return file_digest(content, "sha256").hexdigest()


def _write(file: _File, is_new: bool) -> None:
    if not is_new:
        permissions = file.path.stat().st_mode & 0o777
        replace_file(file.path, file.content, permissions, shared=True)
        return
    file.path.parent.mkdir(parents=True, exist_ok=True)
    mode = 0o777 if file.is_executable else 0o666
    descriptor = os.open(file.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode)
    with os.fdopen(descriptor, "wb") as target:
        target.write(file.content)
