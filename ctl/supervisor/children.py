"""Starts the processes of components, and reads their state from /proc."""

import json
import os
import signal

from knarr.linux import compat, procfs

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.ctl.supervisor.spec import ComponentSpec

TAIL_BYTES = 4096
LINE_CHARS_MAX = 160


def writable_log(log: str) -> str:
    """Return the path ``log`` if it is writable, and otherwise /dev/null, so that the component can still start."""
    try:
        os.close(os.open(log, os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC, 0o644))
    except OSError:
        return os.devnull
    return log


def spawn(part: ComponentSpec) -> int:
    """Start a component in its own session, with output appended to its log. Returns its pid. Raises OSError."""
    return compat.spawn_session(
        part.argv,
        part.env,
        file_actions=[
            (os.POSIX_SPAWN_OPEN, 0, "/dev/null", os.O_RDONLY, 0),
            (os.POSIX_SPAWN_OPEN, 1, writable_log(part.log), os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644),
            (os.POSIX_SPAWN_DUP2, 1, 2),
        ],
        setsigdef=[signal.SIGPIPE, signal.SIGXFSZ],  # Python ignores these, and the component would inherit that
    )


def write_pid(path: str, pid: int) -> None:
    """Record a running process in the format that ``knarr.ctl.local.host.processes`` reads."""
    with open(f"{path}.new", "w") as file:  # noqa: PTH123 - pathlib would double what this process imports
        file.write(json.dumps({"pid": pid, "started_ticks": started_ticks(pid)}) + "\n")
    os.replace(f"{path}.new", path)  # noqa: PTH105


def started_ticks(pid: int) -> int:
    """Return a process's start time in clock ticks since boot, or 0 if the process does not exist."""
    try:
        return procfs.Stat(pid).started_ticks
    except OSError:
        return 0


def environment(pid: int) -> dict[str, str]:
    """Return a process's initial environment, or an empty dict if it cannot be read."""
    try:
        return procfs.environment(pid)
    except OSError:
        return {}


def size_of(log: str) -> int:
    """Return the size of a log file, or 0 if it does not exist."""
    try:
        return os.stat(log).st_size  # noqa: PTH116
    except OSError:
        return 0


def newest_mtime(directory: str, suffix: str) -> float:
    """Return the Unix modification time of the newest file with this suffix, or 0 if there is none."""
    try:
        with os.scandir(directory) as files:
            return max((file.stat().st_mtime for file in files if file.name.endswith(suffix)), default=0.0)
    except OSError:
        return 0.0


def last_line(log: str, since: int, chars_max: int = LINE_CHARS_MAX) -> str:
    """The last line that was written after byte ``since``, without control characters."""
    size = size_of(log)
    start = max(since if since <= size else 0, size - TAIL_BYTES)  # smaller than before: it was rotated
    try:
        with open(log, "rb") as file:  # noqa: PTH123
            file.seek(start)
            lines = file.read(TAIL_BYTES).decode(errors="replace").split("\n")
    except OSError:
        return ""
    non_empty = [line.strip() for line in lines if line.strip()]
    return "".join(char for char in non_empty[-1] if char.isprintable())[:chars_max] if non_empty else ""
