"""Writes a backup or a snapshot completely or not at all, and leaves no partial copy of the cluster's keys.

The result is prepared in a private scratch directory beside its destination, which the writer keeps locked:

| the writer | the scratch directory is removed by |
| --- | --- |
| returns or raises | the writer |
| is killed | a watchdog in a session of its own: ``python -m knarr.ctl.local.backup.scratch SCRATCH DESTINATION`` |
| is killed with its watchdog, as by a power failure | the next writer of that destination, which finds it unlocked |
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
from pathlib import Path

from knarr.storage.files import fsync, make_directory, sync_directory

NEW, OLD = "new", "old"
"""The result, and the directory that it replaces."""
WATCHDOG = 'read _; [ ! -d "$0" ] || "$@" || "$@"'
"""Waits until the writer's pipe is closed. The second attempt is for files that the writer's child has just added."""


@contextmanager
def scratch_for(destination: Path) -> Iterator[Path]:
    """Yield an empty scratch directory. Raises OSError."""
    destination = destination.absolute()
    prefix = f".{destination.name}.part-"
    for abandoned in destination.parent.glob(f"{glob.escape(prefix)}{'?' * 8}"):
        with suppress(OSError), _opened(abandoned) as lock:  # it is in use, or belongs to another user
            if any(abandoned.iterdir()):  # a writer may be about to lock an empty one
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                _discard(abandoned, destination)
    scratch = Path(tempfile.mkdtemp(prefix=prefix, dir=destination.parent))
    cleanup = [sys.executable, "-P", "-m", __name__, str(scratch), str(destination)]
    argv = ["/bin/sh", "-c", WATCHDOG, str(scratch), *cleanup]
    with ExitStack() as stack:
        try:
            fcntl.flock(stack.enter_context(_opened(scratch)), fcntl.LOCK_EX)
            stack.enter_context(subprocess.Popen(argv, stdin=subprocess.PIPE, start_new_session=True))
            yield scratch
        finally:
            _discard(scratch, destination)


@contextmanager
def partial_directory(destination: Path) -> Iterator[Path]:
    """Yield a private directory that durably replaces ``destination`` if the block succeeds. Raises OSError.

    Its parent is the scratch directory, where the block may put temporary files.
    """
    make_directory(destination.parent)
    with scratch_for(destination) as scratch:
        (partial := scratch / NEW).mkdir(mode=0o700)
        yield partial
        for path in (*partial.rglob("*"), partial):
            with _opened(path) as fd:
                fsync(fd)
        # rename(2) cannot replace a directory that has entries. _discard restores it after a crash in between.
        if destination.exists():
            destination.rename(scratch / OLD)
        partial.rename(destination)
        sync_directory(destination.parent)


def _discard(scratch: Path, destination: Path) -> None:
    if (scratch / OLD).exists() and (scratch / NEW).exists() and not destination.exists():  # between the two renames
        (scratch / OLD).rename(destination)
    shutil.rmtree(scratch)


@contextmanager
def _opened(path: Path) -> Iterator[int]:
    fd = os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
    try:
        yield fd
    finally:
        os.close(fd)


if __name__ == "__main__":
    try:
        _discard(Path(sys.argv[1]), Path(sys.argv[2]))
    except OSError as error:
        sys.exit(f"warning: cannot remove {sys.argv[1]}, which may contain the cluster's keys: {error}")
