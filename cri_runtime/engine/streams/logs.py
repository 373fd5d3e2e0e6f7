"""Reads a container's log. The runtime writes it in CRI's format, regardless of the container's log driver."""

import asyncio
import time
from collections.abc import AsyncGenerator, Callable, Collection, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import quote_plus

from knarr.concurrency.tasks import race
from knarr.containers.crilog import Formatter
from knarr.containers.logreader import LogReader
from knarr.cri_runtime.engine.filters import regex_search
from knarr.processes import inotify
from knarr.streams.channels import STDERR, STDOUT

BATCH_BYTES = 64 << 10
"""The number of bytes to send per batch, which bounds the memory used for a slow client."""
BATCH_ENTRIES = 2000
"""The number of entries to send per batch. Each entry takes memory, however short it is."""
POLL_S = 0.2
"""The polling interval for a followed log if the user's inotify instances are exhausted."""
CHANNELS = {"stdout": STDOUT, "stderr": STDERR}


def details_of(options: dict[str, str], labels: dict[str, str], env: list[str]) -> str:
    """Format the labels and environment variables that ``docker logs --details`` shows before each line."""
    details = {"tag": options["tag"]} if options.get("tag") else {}
    variables = {name: value for name, _, value in (entry.partition("=") for entry in env)}
    for kind, values in (("labels", labels), ("env", variables)):
        names = options.get(kind, "").split(",")
        pattern = options.get(f"{kind}-regex")
        details |= {
            name: value for name, value in values.items() if name in names or (pattern and regex_search(pattern, name))
        }
    return ",".join(f"{quote_plus(name)}={quote_plus(value)}" for name, value in sorted(details.items()))


@dataclass(frozen=True)
class LogOptions:
    """Which entries a client requests, and in which format."""

    streams: Collection[int]
    tail: int = -1
    since_ns: int = 0
    until_ns: int = 0
    timestamps: bool = False
    details: str | None = None

    def formatter(self) -> Formatter:
        return Formatter(
            streams=[name for name, channel in CHANNELS.items() if channel in self.streams],
            since_ns=self.since_ns,
            until_ns=self.until_ns,
            is_contiguous=True,
            timestamps=self.timestamps,
            prefix="" if self.details is None else f"{self.details} ",
            prefix_parts=True,
        )


async def read_log(
    path: Path, options: LogOptions, ended: asyncio.Event | None = None
) -> AsyncGenerator[list[tuple[int, bytes]]]:
    """Yield the entries of a log as (stream, bytes), in batches that may be empty.

    With ``ended``, follow the log until that event is set or the time ``options.until_ns`` is reached.
    """
    with ExitStack() as stack:
        changed = stack.enter_context(_watch_directory(path.parent)) if ended else None
        try:
            reader = stack.enter_context(LogReader(path))
        except FileNotFoundError:  # the container has never run
            return
        formatter = options.formatter()
        reader.seek_tail(options.tail, parts=True)
        while True:
            remaining_s = (options.until_ns - time.time_ns()) / 1e9 if options.until_ns else float("inf")
            is_last = ended is None or ended.is_set() or remaining_s < 0
            batch = []
            size = 0
            for lines in reader.batches():
                for stream, text in formatter.format_lines(lines):
                    batch.append((CHANNELS[stream], text))
                    size += len(text)
                    if size >= BATCH_BYTES or len(batch) >= BATCH_ENTRIES:
                        yield batch
                        batch = []
                        size = 0
                if formatter.is_done:
                    break
                await asyncio.sleep(0)  # a long log must not keep other requests waiting
            yield batch
            if is_last or formatter.is_done or not (ended and changed):
                return
            await race(changed(), ended.wait(), asyncio.sleep(min(remaining_s, 3600)))


@contextmanager
def _watch_directory(directory: Path) -> Iterator[Callable[[], Any]]:
    """Yield an async function that waits for the next write to a file in ``directory``."""
    with inotify.DirectoryWatcher(inotify.WRITES, POLL_S) as watcher:
        watcher.watch(directory)
        yield watcher.changed
