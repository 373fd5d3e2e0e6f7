"""Stores a container's status on disk, so that the daemon can read it after the supervisor has exited.

Space for the final status is reserved when the container is created, so the exit is recorded even if the container has
filled the disk.
"""

import json
import os

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.messages import Message

FILE = "status.json"
LAST = "status.last"
RESERVED_BYTES = 4096


def reserve_space(directory: str) -> None:
    """Reserve the space for :func:`write_last`. Raises OSError when the disk is full."""
    fd = os.open(f"{directory}/{LAST}", os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.posix_fallocate(fd, 0, RESERVED_BYTES)
    finally:
        os.close(fd)


def write(directory: str, report: Message) -> None:
    """Replace the status file atomically. Raises OSError."""
    temporary = f"{directory}/{FILE}.new"
    os.close(_fill(temporary, report))
    os.rename(temporary, f"{directory}/{FILE}")


def write_last(directory: str, report: Message) -> None:
    """Write the final status atomically and durably, using the reserved space. Raises OSError."""
    temporary = f"{directory}/{LAST}"
    fd = _fill(temporary, report)
    os.fdatasync(fd)
    os.close(fd)
    os.rename(temporary, f"{directory}/{FILE}")
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    os.fsync(fd)
    os.close(fd)


def _fill(path: str, report: Message) -> int:
    """Overwrite a file in place, which works even on a full disk, and return its open descriptor."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.truncate(fd, os.write(fd, json.dumps(report).encode()))
    except BaseException:
        os.close(fd)
        raise
    return fd


def read(directory: str) -> Message | None:
    """Return the stored status, or None if the file is missing or incomplete."""
    try:
        with open(f"{directory}/{FILE}", "rb") as file:
            report: Message = json.load(file)
    except OSError, ValueError:
        return None
    return report if report.get("state") in ("running", "exited") else None
