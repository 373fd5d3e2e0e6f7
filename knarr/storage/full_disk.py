"""Builds the error messages for a full disk, which say which directory is full and how to free space."""

import errno
import os
import shlex
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

ERRNOS = (errno.ENOSPC, errno.EDQUOT)
ADVICE = "free some space on the disk"
LOW_BYTES = 16 << 20
LOW_INODES = 100
"""The free inodes below which a disk counts as full. It is not 0, as a failed operation may have deleted its files."""

_data_directories: list[Path] = []


def set_data_directory(directory: Path) -> None:
    """Record this component's data directory, for use in "disk full" errors that include no file name."""
    _data_directories[:] = [directory.absolute()]


@contextmanager
def writing_to(path: Path) -> Iterator[None]:
    """Add ``path`` to any "disk full" error raised in the block, because errors from write(2) have no file name."""
    try:
        yield
    except OSError as err:
        if err.errno in ERRNOS:
            err.filename = str(path.absolute())
        raise


def explain(error: BaseException, text: str = "") -> str:
    """Return the error's message, or ``text`` if it is given. If a full disk is the cause, add the remedy."""
    text = text or str(error)
    # An error that comes from another process, or that quotes its cause, has only the message of its errno.
    number = next((number for number in ERRNOS if os.strerror(number) in text), None)
    if number is None or ADVICE in text:
        return text
    text = text.replace(f"[Errno {number}] ", "")
    cause = _failed_file_operation(error)
    if cause and (file := Path(str(cause.filename))).is_absolute() and file.parts[1:2] not in (("proc",), ("dev",)):
        return f"{text}: {remedy(file if os.path.isdir(file) else file.parent)}"  # noqa: PTH112 - never raises
    if directory := next(filter(_is_full, _data_directories or _output_directories()), None):
        return f"{text}: {remedy(directory)}"
    if cause is None:  # the kernel also reports ENOSPC for its limits on mounts, namespaces and inotify watches
        return text
    if _data_directories:
        return f"{text}: unless the destination is on another disk, {remedy(_data_directories[0])}"
    return f"{text}: {ADVICE} that this command writes to ('df -h' shows all disks)"


def remedy(directory: Path) -> str:
    """Return the advice for a full disk under ``directory``, which may be part of a cluster's state directory."""
    with suppress(OSError):
        for state_dir in (directory, *directory.parents):
            if (state_dir / "cri/images").is_dir() and state_dir.stat().st_dev == _device_of(directory):
                prune = f"ctl --state-dir {shlex.quote(str(state_dir))} image prune -a"
                move = "stop the cluster and move that directory to a larger disk"
                return f"{ADVICE} of {state_dir}, for example with '{prune}', or {move}"
    return f"{ADVICE} of {directory}, or use a directory on another disk"


def _device_of(path: Path) -> int:
    return next(filter(Path.exists, (path, *path.parents))).stat().st_dev


def _failed_file_operation(error: BaseException | None) -> OSError | None:
    """Return the "disk full" OSError in the chain of causes if it comes from a file operation, or else None.

    Errors from knarr's other system calls are recognized by the name of the call in their ``strerror``.
    """
    while error is not None:
        if isinstance(error, OSError) and error.errno in ERRNOS and error.strerror == os.strerror(error.errno):
            return error
        error = error.__cause__
    return None


def _output_directories() -> Iterator[Path]:
    """Yield the directories in which a command may have been writing."""
    with suppress(OSError):
        if (output := Path("/dev/stdout").resolve()).is_file():
            yield output.parent
        yield Path(os.environ.get("TMPDIR") or "/tmp")
        yield Path.cwd()


def _is_full(directory: Path) -> bool:
    try:
        usage = os.statvfs(directory)
    except OSError:
        return False
    lacks_bytes = usage.f_blocks > 0 and usage.f_bavail * usage.f_frsize < LOW_BYTES
    return lacks_bytes or (usage.f_files > 0 and usage.f_favail < LOW_INODES)  # btrfs reports no inodes
