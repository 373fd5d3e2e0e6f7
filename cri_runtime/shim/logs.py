"""CRI's log format: pure framing, and the log file.

Each entry is a line: ``<RFC 3339 time> <stdout|stderr> <P|F> <content>``. F ends a line of the stream; P means that the
line continues in the stream's next entry.
Source: Kubernetes, kubelet's CRI log format; docs of containerd for the 16 KiB limit.
"""

import errno
import os
import stat
import time

CONTENT_MAX = 16 << 10
"""Bytes of content per entry, as in containerd."""


class Framer:
    """Converts a stream of output to CRI log entries, buffering an incomplete line of up to 16 KiB."""

    def __init__(self, stream: str, exact: bool = False) -> None:
        """If ``exact`` is true, carriage returns at the ends of lines are kept."""
        self._stream = stream.encode()
        self._dropped = b"" if exact else b"\r"
        self._rest = b""

    def feed(self, data: bytes, stamp: bytes) -> bytes:
        """Add output, and return any completed log entries."""
        full, partial = (b"%s %s %s " % (stamp, self._stream, tag) for tag in (b"F", b"P"))
        lines = (self._rest + data).split(b"\n")
        self._rest = lines.pop()
        entries = []
        for line in lines:
            while len(line) > CONTENT_MAX:
                entries.append(partial + line[:CONTENT_MAX])
                line = line[CONTENT_MAX:]
            entries.append(full + line.removesuffix(self._dropped))
        while len(self._rest) >= CONTENT_MAX:
            entries.append(partial + self._rest[:CONTENT_MAX])
            self._rest = self._rest[CONTENT_MAX:]
        return b"\n".join(entries) + b"\n" if entries else b""

    def finish(self, stamp: bytes) -> bytes:
        """Return any buffered incomplete line as a partial log entry."""
        rest, self._rest = self._rest, b""
        return b"%s %s P %s\n" % (stamp, self._stream, rest) if rest else b""


def timestamp(now_ns: int) -> bytes:
    """Format a time as RFC 3339 in UTC. The fixed width of nine decimals makes timestamps sortable as text."""
    seconds, nanoseconds = divmod(now_ns, 1_000_000_000)
    t = time.gmtime(seconds)
    return b"%04d-%02d-%02dT%02d:%02d:%02d.%09dZ" % (*t[:6], nanoseconds)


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
