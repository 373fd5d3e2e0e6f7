"""Collects the output of a command for ExecSync, within the size limit of a CRI response."""

import asyncio
import fcntl
import os
from dataclasses import dataclass

from knarr.linux.constants import F_GETPIPE_SZ

OUTPUT_MAX = 16 << 20
"""The maximum number of bytes that ExecSync keeps from each output stream. The rest is discarded."""
RESPONSE_MAX = OUTPUT_MAX - 4096
"""The maximum combined size of stdout and stderr in a response. CRI clients reject messages above 16 MiB."""
CHUNK_BYTES = 64 << 10


@dataclass(frozen=True)
class Result:
    """The output and exit code of a command."""

    stdout: bytes
    stderr: bytes
    exit_code: int


class Collector:
    """Reads a pipe until EOF, keeping the first 16 MiB."""

    def __init__(self, fd: int) -> None:
        os.set_blocking(fd, False)
        self._fd = fd
        self._loop = asyncio.get_running_loop()
        self._buffered = bytearray()
        self._loop.add_reader(fd, self._read)

    def _read(self) -> int:
        try:
            data = os.read(self._fd, CHUNK_BYTES)
        except BlockingIOError:
            return 0
        if not data:
            self._loop.remove_reader(self._fd)
        self._buffered += data[: OUTPUT_MAX - len(self._buffered)]
        return len(data)

    def finish(self) -> bytes:
        """Read any pending data, close the pipe, and return the collected output."""
        # A background process may keep writing, so read at most the pipe's capacity and do not wait for EOF.
        remaining = fcntl.fcntl(self._fd, F_GETPIPE_SZ)
        while remaining > 0 and (taken := self._read()):
            remaining -= taken
        self._loop.remove_reader(self._fd)
        os.close(self._fd)
        return bytes(self._buffered)


def truncate_output(stdout: bytes, stderr: bytes) -> tuple[bytes, bytes]:
    """Truncate stdout and stderr to fit in one response. stderr is cut first, but may use up to half the space."""
    stderr = stderr[: max(RESPONSE_MAX - len(stdout), RESPONSE_MAX // 2)]
    return stdout[: RESPONSE_MAX - len(stderr)], stderr
