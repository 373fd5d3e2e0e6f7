"""Compares a container's synced paths before and after a command, and copies the differences to the host.

A file on the host is replaced only if it equals what the container had before the command, so no content is lost that
exists only on the host. Nothing is deleted, and no symbolic link is created or followed.
"""

import os
import posixpath
import tarfile
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from enum import Enum, auto
from hashlib import file_digest, sha256
from os.path import relpath
from pathlib import Path
from typing import BinaryIO, NamedTuple

from knarr.ctl.dev.targets.copy_back.paths import SyncedPath
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.projects.progress import report_progress, warn
from knarr.ctl.projects.watch.rules import is_below
from knarr.storage.files import replace_file

SKIPPED_DIRECTORIES = ("node_modules", "bower_components", ".venv", "venv", "site-packages", "__pycache__", ".git")
"""Installed packages and caches belong to the container."""
NOT_A_FILE = "not a file"

Run = Callable[[list[str], BinaryIO], tuple[int, str]]
"""Runs a command in the container, and writes its output to a file. Returns its exit code and its errors."""


class Container(NamedTuple):
    """``mounts`` are the paths of its volumes, whose files are data or secrets."""

    run: Run
    mounts: Sequence[str] = ()


class Version(NamedTuple):
    """The digest of a file in the container, and whether the host had the file then."""

    digest: str
    is_on_host: bool


class Action(Enum):
    """What happens to a file that the container has after the command."""

    NOTHING = auto()
    COPY = auto()
    CONFLICT = auto()


def decide(before: Version | None, after: str, host: str | None) -> Action:
    """``after`` and ``host`` are the digests of the file in the container and on the host. Pure."""
    if after in (host, before and before.digest):
        return Action.NOTHING
    if host is None:
        return Action.CONFLICT if before and before.is_on_host else Action.COPY
    return Action.COPY if before and host == before.digest else Action.CONFLICT


@contextmanager
def copying_back(container: Container, paths: Sequence[SyncedPath]) -> Iterator[None]:
    """Copy what the block generates. A problem of the copy is only a warning."""
    try:
        files = _read_files(container, paths)
        before = {file.path: Version(sha256(file.content).hexdigest(), os.path.lexists(file.path)) for file in files}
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


def _read_files(container: Container, paths: Sequence[SyncedPath]) -> Iterator[_File]:
    """The regular files of the synced paths. Of nested paths, the inner one applies. Raises CtlError."""
    seen: set[Path] = set()
    for synced in sorted(paths, key=lambda synced: -len(synced.rule.path.parts)):
        directory = synced.place[0]
        mounts = [mount for mount in container.mounts if not is_below(directory, [mount])]
        for name, content, mode in _read_archive(container, *synced.place):
            source, path = posixpath.join(directory, name), synced.host_path(name)
            if path and path not in seen and not is_below(source, mounts):
                seen.add(path)
                yield _File(synced.rule.path, path, source, content, bool(mode & 0o100))


def _read_archive(container: Container, directory: str, name: str) -> Iterator[tuple[str, bytes, int]]:
    excluded = [f"--exclude={pattern}" for pattern in SKIPPED_DIRECTORIES]
    with tempfile.TemporaryFile() as output:
        code, errors = container.run(["tar", "-cf", "-", *excluded, "-C", directory, name], output)
        if code and "--exclude" in errors and not output.tell():  # some builds of BusyBox lack the option
            code, errors = container.run(["tar", "-cf", "-", "-C", directory, name], output)
        is_missing = "No such file" in errors  # the command may create the directory
        if code in (126, 127) or (code and not output.tell() and not is_missing):
            fail(f"cannot run tar in the container: {errors.strip() or f'exit code {code}'}")
        if not output.tell():
            return
        output.seek(0)
        try:
            with tarfile.open(fileobj=output, mode="r:") as archive:
                for member in archive:
                    path = posixpath.normpath(member.name)
                    is_included = {"", "..", *SKIPPED_DIRECTORIES}.isdisjoint(path.split("/"))
                    if is_included and (member.isreg() or member.islnk()) and (file := archive.extractfile(member)):
                        yield path, file.read(), member.mode
        except (tarfile.TarError, KeyError) as err:
            fail(f"cannot read {directory} from the container: {err}")


def _merge(file: _File, before: Version | None) -> None:
    name, digest = relpath(file.path), sha256(file.content).hexdigest()
    if before and before.digest == digest:
        return
    try:
        host = _read_host(file)
        action = decide(before, digest, host)
        if action is Action.COPY:
            _write(file, is_new=host is None)
            report_progress(f"Copied to the host: {name} ({'new' if host is None else 'changed'})")
        elif action is Action.CONFLICT:
            warn(f"{name} is kept, because it was also changed on the host. The container's version is {file.source}")
    except OSError as err:
        warn(f"cannot copy {file.source} to {name}: {err.strerror}")


def _read_host(file: _File) -> str | None:
    """The digest of the file on the host; None if it is missing."""
    if Path(os.path.realpath(file.path)) != Path(os.path.realpath(file.root), file.path.relative_to(file.root)):
        return NOT_A_FILE
    if not file.path.is_file():
        return NOT_A_FILE if file.path.exists() else None
    with file.path.open("rb") as content:
        return file_digest(content, "sha256").hexdigest()


def _write(file: _File, is_new: bool) -> None:
    if not is_new:
        replace_file(file.path, file.content, file.path.stat().st_mode & 0o777, shared=True)
        return
    file.path.parent.mkdir(parents=True, exist_ok=True)
    mode = 0o777 if file.is_executable else 0o666
    with os.fdopen(os.open(file.path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as target:
        target.write(file.content)
