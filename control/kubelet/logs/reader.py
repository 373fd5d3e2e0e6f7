"""Reads and follows container logs, including rotated files.

A followed file is polled ten times a second. inotify is avoided because a host allows only a few instances.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from knarr.concurrency.tasks import in_thread
from knarr.containers.crilog import STREAMS, Formatter, stamp_ns
from knarr.containers.logreader import LogReader
from knarr.control.kubelet.logs.rotation_plan import rotated_files

FOLLOW_S = 0.1
"""The polling interval, in seconds, for following a log file."""


@dataclass(frozen=True)
class Query:
    """Options for reading a log. They correspond to LogRequest in stream.proto."""

    follow: bool = False
    timestamps: bool = False
    since_ns: int = 0
    tail_lines: int | None = None
    limit_bytes: int = 0
    stream: str = ""
    """The stream to read, "stdout" or "stderr". An empty string selects both."""


@dataclass
class Position:
    """How far a client has read a log: the time of the last entry, in nanoseconds since the epoch."""

    time_ns: int = 0


def last_output(path: Path, lines: int, size: int) -> str:
    """The end of a log: at most ``lines`` lines and ``size`` bytes. Raises OSError."""
    text = b""
    with _open_log(path, Query(tail_lines=lines)) as reader:
        for chunk in _chunks(reader, Formatter()):
            text = (text + chunk)[-size:]
    return text.decode(errors="replace")


async def read_log(
    path: Path, query: Query, alive: Callable[[], bool], position: Position | None = None
) -> AsyncGenerator[bytes]:
    """Yield a container's log in chunks. With ``query.follow``, keep yielding new output while ``alive()`` is true.

    ``position`` is updated before each chunk. Raises FileNotFoundError.
    """
    formatter = Formatter(
        streams=[query.stream] if query.stream else STREAMS,
        since_ns=query.since_ns,
        timestamps=query.timestamps,
        bytes_left=query.limit_bytes or None,
    )
    with await asyncio.to_thread(_open_log, path, query) as reader:
        while True:
            is_last = not (query.follow and alive())  # checked before reading, so that the last output is not lost
            chunks = _chunks(reader, formatter)
            while (text := await in_thread(next, chunks, None)) is not None:
                if text:
                    if position is not None:
                        position.time_ns = stamp_ns(formatter.last_stamp)
                    yield text
                if formatter.is_done:
                    return
            if is_last:
                return
            await asyncio.sleep(FOLLOW_S)


def _open_log(path: Path, query: Query) -> LogReader:
    reader = LogReader(path, rotated_files)
    reader.skip_files_before(query.since_ns)
    if query.tail_lines is not None:
        reader.seek_tail(query.tail_lines)
    return reader


def _chunks(reader: LogReader, formatter: Formatter) -> Iterator[bytes]:
    """Yield the output for the new lines, one chunk per block of the file. A chunk may be empty."""
    for lines in reader.batches():
        yield b"".join(text for _, text in formatter.format_lines(lines))
