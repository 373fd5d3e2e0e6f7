"""CRI's log format: pure framing, and the log file.

Each entry is a line: ``<RFC 3339 time> <stdout|stderr> <P|F> <content>``. F ends a line of the stream; P means that the
line continues in the stream's next entry.
Source: Kubernetes, kubelet's CRI log format; docs of containerd for the 16 KiB limit.
"""

import errno
import os
import stat
import time
from collections.abc import Callable

CONTENT_MAX = 16 << 10
"""Bytes of content per entry, as in containerd."""
SECOND_NS = 10**9
STEP_NS = 1000
"""The time between entries that were read together. Many clients keep only microseconds."""
LEAD_NS_MAX = 10_000_000
"""How far the times may run ahead of the clock. In a longer burst, entries are only a nanosecond apart."""


class Clock:
    """Gives each entry of one log a later time than the previous entry, because clients resume reading by time."""

    def __init__(self, now_ns: Callable[[], int] = time.time_ns) -> None:
        self._now_ns = now_ns
        self._last_ns = 0

    def take(self, count: int) -> tuple[int, range]:
        """Return the times of the next ``count`` entries, as their common second and the nanoseconds of each."""
        now_ns = self._now_ns()
        lead_ns = max(self._last_ns + STEP_NS - now_ns, 0)
        if lead_ns > SECOND_NS:  # the host's clock has been set back
            lead_ns = 0
        step_ns = STEP_NS if lead_ns + count * STEP_NS <= LEAD_NS_MAX else 1
        second, first_ns = divmod(now_ns + lead_ns, SECOND_NS)
        if first_ns + count * step_ns > SECOND_NS:
            second += 1
            first_ns = 0
        nanoseconds = range(first_ns, first_ns + count * step_ns, step_ns)
        self._last_ns = second * SECOND_NS + nanoseconds[-1]
        return second, nanoseconds


class Framer:
    """Converts a stream of output to CRI log entries, buffering an incomplete line of up to 16 KiB."""

    def __init__(self, stream: str, clock: Clock, exact: bool = False) -> None:
        """If ``exact`` is true, carriage returns at the ends of lines are kept."""
        self._stream = stream.encode()
        self._clock = clock
        self._is_exact = exact
        self._rest = b""

    def feed(self, data: bytes) -> bytes:
        """Add output, and return any completed log entries."""
        text = self._rest + data
        lines = (text if self._is_exact else text.replace(b"\r\n", b"\n")).split(b"\n")
        self._rest = lines.pop()
        if max(map(len, lines), default=0) <= CONTENT_MAX:
            entries = [self._format(b"F", lines)]
        else:
            entries = [self._format_long(line) for line in lines]
        while len(self._rest) >= CONTENT_MAX:
            entries.append(self._format(b"P", [self._rest[:CONTENT_MAX]]))
            self._rest = self._rest[CONTENT_MAX:]
        return b"".join(entries)

    def finish(self) -> bytes:
        """Return any buffered incomplete line as a partial log entry."""
        rest, self._rest = self._rest, b""
        return self._format(b"P", [rest] if rest else [])

    def _format_long(self, line: bytes) -> bytes:
        parts = [line[start : start + CONTENT_MAX] for start in range(0, len(line), CONTENT_MAX)] or [b""]
        return self._format(b"P", parts[:-1]) + self._format(b"F", parts[-1:])

    def _format(self, tag: bytes, contents: list[bytes]) -> bytes:
        """Return an entry for each content. The fixed nine decimals make the times sortable as text."""
        if not contents:
            return b""
        second, nanoseconds = self._clock.take(len(contents))
        date = b"%04d-%02d-%02dT%02d:%02d:%02d" % time.gmtime(second)[:6]
        template = b"%s.%%09dZ %s %s %%s\n" % (date, self._stream, tag)
        # Formatting all entries in one operation takes half as long as a loop.
        values: list[int | bytes] = [0] * (2 * len(contents))
        values[::2] = nanoseconds
        values[1::2] = contents
        return template * len(contents) % tuple(values)


class LogFile:
    """An append-only log file.

    Data that cannot be written is dropped, so that a full disk does not stop the container.
    """

    # Invariant: the file ends with a complete entry.

    def __init__(self, path: str, bytes_max: int = 0, files_max: int = 1) -> None:
        """Open the log. If ``bytes_max`` is nonzero, rotate it at that size and keep ``files_max`` files."""
        self._path = path
        self._bytes_max = bytes_max
        self._files_max = files_max
        self.dropped_bytes = 0
        self._fd = self._open()

    def append(self, data: bytes) -> None:
        """Append complete entries."""
        while self._bytes_max and data:
            size = os.fstat(self._fd).st_size
            if size + len(data) <= self._bytes_max:
                break
            end = data.rfind(b"\n", 0, max(self._bytes_max - size, 0)) + 1
            if not end and not size:  # a single entry that is larger than a file may be
                end = data.find(b"\n") + 1 or len(data)
            self._write(data[:end])
            data = data[end:]
            if data and not self._rotate():
                break
        self._write(data)

    def _write(self, data: bytes) -> None:
        try:
            written = os.write(self._fd, data)
        except OSError:
            written = 0
        if written < len(data):
            complete = data.rfind(b"\n", 0, written) + 1
            if complete < written:
                os.ftruncate(self._fd, os.fstat(self._fd).st_size - (written - complete))
            self.dropped_bytes += len(data) - complete

    def _rotate(self) -> bool:
        """Rotate the log files, deleting the oldest file. Return False if the rotation fails."""
        names = [self._path, *(f"{self._path}.{number}" for number in range(1, self._files_max))]
        try:
            for older, newer in zip(reversed(names[1:]), reversed(names[:-1]), strict=True):
                if os.path.exists(newer):
                    os.rename(newer, older)
            if len(names) == 1:
                os.unlink(self._path)
            self.reopen()
        except OSError:
            return False
        return True

    def reopen(self) -> None:
        """Reopen the log's path. If that raises OSError, the old file stays open."""
        fd = self._open()
        os.close(self._fd)
        self._fd = fd

    def close(self) -> None:
        """Close the file."""
        os.close(self._fd)

    def _open(self) -> int:
        """Open the log, rejecting symlinks and special files that another user might have placed in the directory."""
        flags = os.O_WRONLY | os.O_APPEND | os.O_CREAT | os.O_CLOEXEC | os.O_NOFOLLOW | os.O_NONBLOCK
        fd = os.open(self._path, flags, 0o640)
        if not stat.S_ISREG(os.fstat(fd).st_mode):
            os.close(fd)
            raise OSError(errno.EINVAL, "the log is not a regular file", self._path)
        return fd
