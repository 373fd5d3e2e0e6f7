"""Writes a backup or a snapshot completely or not at all, and leaves no partial copy of the cluster's keys.

The result is prepared in a private scratch directory, which the writer keeps locked. That is beside the destination,
or inside a directory that exists: it may be a mount point, or have a parent that the user cannot write to.

| the writer | the scratch directory is removed by |
| --- | --- |
| returns or raises | the writer |
| is killed | a watchdog in a session of its own: ``python -m knarr.ctl.local.backup.scratch SCRATCH DESTINATION`` |
| is killed with its watchdog, as by a power failure | the next writer of that destination, which finds it unlocked |

A new destination appears by one rename. In an existing directory, the entries are exchanged one by one, and the
process that removes the scratch directory first makes the destination whole:

| the scratch directory has | the destination gets |
| --- | --- |
| ``new`` | its entries back from ``old`` |
| ``ready``, to which ``new`` is renamed once all previous entries are in ``old`` | the entries of ``ready`` |
"""

import fcntl
import glob
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from fnmatch import fnmatchcase
from pathlib import Path

from knarr.ctl.local.backup.host_path import descriptors_of
from knarr.processes.child import Child
from knarr.storage.files import fsync, make_directory, sync_directory

NEW = "new"
OLD = "old"
READY = "ready"
DISK_ENTRIES = ("lost+found", ".Trash*", "System Volume Information", "$RECYCLE.BIN", ".fseventsd", ".Spotlight-V100")
"""Name patterns of the files that operating systems create on an otherwise empty disk."""
_INSIDE_PREFIX = ".knarr.part-"
_RANDOM = "?" * 8
WATCHDOG = 'read _; [ ! -d "$0" ] || "$@" || "$@"'
"""A shell script that waits for EOF on stdin, and then runs a cleanup command if the scratch directory remains.

The command is retried once, because a surviving child process may have just added files.
"""


@contextmanager
def scratch_for(destination: Path) -> Iterator[Path]:
    """Yield an empty scratch directory. Raises OSError."""
    destination = destination.absolute()
    recover(destination)
    if destination.is_dir():
        scratch = Path(tempfile.mkdtemp(prefix=_INSIDE_PREFIX, dir=destination))
    else:
        scratch = Path(tempfile.mkdtemp(prefix=_beside_prefix(destination), dir=destination.parent))
    cleanup = [sys.executable, "-P", "-m", __name__, str(scratch), str(destination)]
    argv = ["/bin/sh", "-c", WATCHDOG, str(scratch), *cleanup]
    with ExitStack() as stack:
        try:
            fcntl.flock(stack.enter_context(_opened(scratch)), fcntl.LOCK_EX)
            inherited = descriptors_of(destination)
            stack.enter_context(Child(argv, stdin=subprocess.PIPE, start_new_session=True, pass_fds=inherited))
            yield scratch
        finally:
            _discard(scratch, destination)


@contextmanager
def partial_directory(destination: Path) -> Iterator[Path]:
    """Yield a temporary directory whose contents replace those of ``destination`` if the block succeeds.

    The block may put temporary files in the yielded directory's parent. Raises OSError.
    """
    make_directory(destination.parent)
    with scratch_for(destination) as scratch:
        replaced = content_of(destination)  # now, so that what the user adds meanwhile is kept
        (partial := scratch / NEW).mkdir(mode=0o700)
        yield partial
        for path in partial.iterdir():  # the destination may be readable for others
            with suppress(PermissionError):  # the file system has no modes
                path.chmod(path.stat().st_mode & 0o700)
        for path in (*partial.rglob("*"), partial):
            with _opened(path) as fd:
                fsync(fd)
        if destination.exists():
            _exchange(scratch, destination, replaced | content_of(partial))
        else:
            partial.rename(destination)
            sync_directory(destination.parent)


def content_of(directory: Path) -> set[str]:
    """List a directory, if it exists, ignoring scratch directories and entries such as lost+found. Raises OSError."""
    names = [path.name for path in directory.iterdir()] if directory.exists() else []
    ignored = (*DISK_ENTRIES, _INSIDE_PREFIX + _RANDOM)

    def is_ignored(name: str) -> bool:
        return any(fnmatchcase(name, pattern) for pattern in ignored)

    return {name for name in names if not is_ignored(name)}


def recover(destination: Path) -> None:
    """Finish or roll back interrupted writes to ``destination``, and remove their scratch directories."""
    places = ((destination.parent, glob.escape(_beside_prefix(destination))), (destination, _INSIDE_PREFIX))
    for directory, prefix in places:
        for name in glob.glob(prefix + _RANDOM, root_dir=directory):  # noqa: PTH207 - it ignores all errors
            abandoned = directory / name
            with suppress(OSError), _opened(abandoned) as lock:  # it is in use, or belongs to another user
                if any(abandoned.iterdir()):  # a writer may be about to lock an empty one
                    fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                    _discard(abandoned, destination)


def _beside_prefix(destination: Path) -> str:
    return f".{destination.name}.part-"


def _exchange(scratch: Path, destination: Path, replaced: set[str]) -> None:
    with _opened(destination, flags=0) as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # the entries of two writers must not mix
        (scratch / OLD).mkdir()
        for name in sorted(replaced & content_of(destination)):
            (destination / name).rename(scratch / OLD / name)
        sync_directory(destination)
        (scratch / NEW).rename(scratch / READY)
        sync_directory(scratch)
        _move_entries(scratch / READY, destination)


def _discard(scratch: Path, destination: Path) -> None:
    source = scratch / (OLD if (scratch / NEW).exists() else READY)
    if source.is_dir() and not source.is_symlink():
        destination.mkdir(mode=0o700, exist_ok=True)
        _move_entries(source, destination)
    shutil.rmtree(scratch)


def _move_entries(source: Path, destination: Path) -> None:
    for path in sorted(source.iterdir()):
        if not os.path.lexists(destination / path.name):
            path.rename(destination / path.name)
    sync_directory(destination)


@contextmanager
def _opened(path: Path, flags: int = os.O_NOFOLLOW) -> Iterator[int]:
    fd = os.open(path, os.O_RDONLY | os.O_NONBLOCK | flags)
    try:
        yield fd
    finally:
        os.close(fd)


if __name__ == "__main__":
    try:
        _discard(Path(sys.argv[1]), Path(sys.argv[2]))
    except OSError as error:
        sys.exit(f"warning: cannot remove {sys.argv[1]}, which may contain the cluster's keys: {error}")
