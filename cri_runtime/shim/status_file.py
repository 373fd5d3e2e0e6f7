"""The status file of a container, in its directory: for a daemon that starts after the supervisor has exited.

The space for the last record is reserved when the container is created. So its exit is recorded even on a full disk,
which the container itself may have filled.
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


def write(directory: str, report: "Message") -> None:
    """Replace the record atomically. Raises OSError."""
    temporary = f"{directory}/{FILE}.new"
    os.close(_fill(temporary, report))
    os.rename(temporary, f"{directory}/{FILE}")


def write_last(directory: str, report: "Message") -> None:
    """Replace the record atomically and durably, in the reserved space. Raises OSError."""
    temporary = f"{directory}/{LAST}"
    fd = _fill(temporary, report)
    os.fdatasync(fd)
    os.close(fd)
    os.rename(temporary, f"{directory}/{FILE}")
    fd = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    os.fsync(fd)
    os.close(fd)


def _fill(path: str, report: "Message") -> int:
    """Overwrite the file in place: its space may be all that is left."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.truncate(fd, os.write(fd, json.dumps(report).encode()))
    except BaseException:
        os.close(fd)
        raise
    return fd


def read(directory: str) -> "Message | None":
    """The newest record; None when there is none, or it is not complete."""
    try:
        with open(f"{directory}/{FILE}", "rb") as file:
            report: Message = json.load(file)
    except (OSError, ValueError):
        return None
    return report if report.get("state") in ("running", "exited") else None
