"""Reads the plain-text log of a cluster component that runs as a host process, such as the API server."""

import asyncio
import os
import re
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path

from knarr.containers.crilog import Entry, Formatter, stamp_ns
from knarr.control.kubelet.logs.reader import FOLLOW_S, Position, Query

OWN_TIME = re.compile(rb"\d{4}-\d\d-\d\dT[\d:.]+Z")
KLOG_TIME = re.compile(rb"[IWEF](\d{4} \d\d:\d\d:\d\d\.\d{6}) ")
"""Matches a klog timestamp, which is in local time and has no year."""
LINES_PER_CHUNK = 500


async def read_component_log(path: Path, query: Query, position: Position) -> AsyncGenerator[bytes]:
    """Yield a component's log in chunks. With ``query.follow``, keep yielding new output. Raises OSError."""
    formatter = Formatter(since_ns=query.since_ns, timestamps=query.timestamps, bytes_left=query.limit_bytes or None)
    lines, offset = await asyncio.to_thread(_read_lines, path, 0)
    if query.tail_lines is not None and query.tail_lines >= 0:
        lines = lines[max(len(lines) - query.tail_lines, 0) :]
    while True:
        entries = await asyncio.to_thread(list, to_entries(lines, datetime.now(UTC)))
        for start in range(0, len(entries), LINES_PER_CHUNK):
            if text := b"".join(map(formatter.format, entries[start : start + LINES_PER_CHUNK])):
                position.time_ns = stamp_ns(formatter.last_stamp)
                yield text
        if formatter.is_done or not query.follow:
            return
        await asyncio.sleep(FOLLOW_S)
        lines, offset = await asyncio.to_thread(_read_lines, path, offset)


def _read_lines(path: Path, offset: int) -> tuple[list[bytes], int]:
    """Read the complete lines after ``offset``, and return them with the new offset."""
    with path.open("rb") as file:
        if os.fstat(file.fileno()).st_size < offset:  # a rotation has cut off the beginning
            offset = 0
        file.seek(offset)
        *lines, rest = file.read().split(b"\n")
        return lines, file.tell() - len(rest)


def to_entries(lines: Iterable[bytes], now: datetime) -> Iterator[Entry]:
    """Convert plain lines to log entries. A line without a timestamp gets the previous line's time, or else ``now``."""
    written = now
    for line in lines:
        with suppress(ValueError):
            written = _time_of(line, now) or written
        yield Entry(f"{written:%Y-%m-%dT%H:%M:%S.%f}000Z", "stdout", False, line)


def _time_of(line: bytes, now: datetime) -> datetime | None:
    if match := OWN_TIME.match(line):
        return datetime.fromisoformat(match[0].decode())
    if match := KLOG_TIME.match(line):
        local_now = now.astimezone()
        is_of_last_year = int(match[1][:2]) > local_now.month
        text = f"{local_now.year - is_of_last_year}{match[1].decode()}"
        return datetime.strptime(text, "%Y%m%d %H:%M:%S.%f").astimezone(UTC)
    return None
