"""The progress of pulls, pushes and loads, as values for display."""

import io
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from typing import BinaryIO, cast

REPORT_INTERVAL_S = 0.1


@dataclass(frozen=True)
class Progress:
    """A progress update for one blob, or for the whole transfer if ``id`` is empty."""

    id: str
    status: str
    """``downloading``, ``exists``, ``done``, ``unpacking``, ``unpacked``, ``pushing``, ``mounted``, ``waiting``."""
    current_bytes: int = 0
    total_bytes: int = 0
    text: str = ""
    """A message for users."""


Report = Callable[[Progress], None]


def ignore_progress(progress: Progress) -> None:
    """Ignore the progress."""


class SharedProgress:
    """Reports the progress of downloading or unpacking a layer to every pull that is waiting for that layer.

    This is necessary because some clients, such as Testcontainers for Java, abort a pull that reports no progress for
    30 seconds.
    """

    def __init__(self) -> None:
        self._listeners: list[tuple[str, str, Report]] = []

    @contextmanager
    def join(self, key: str, blob: str, report: Report) -> Iterator[Report]:
        """Subscribe the callback ``report`` to the progress of the download or unpacking that ``key`` identifies.

        Yield a function that sends an update to all subscribers of ``key``. In the updates that ``report`` receives,
        the ID is set to ``blob``. The ID can differ between subscribers, because two images may store the same layer in
        different blobs.
        """

        def report_to_all(progress: Progress) -> None:
            for other_key, other_blob, other_report in self._listeners:
                if other_key == key:
                    other_report(replace(progress, id=other_blob))

        self._listeners.append((key, blob, report))
        try:
            yield report_to_all
        finally:
            self._listeners.remove((key, blob, report))


class ReportingReader(io.BufferedReader):
    """Wraps a file, and passes the position to ``on_read`` at intervals while the file is being read."""

    def __init__(self, file: BinaryIO, on_read: Callable[[int], object]) -> None:
        super().__init__(cast("io.RawIOBase", file))
        self._on_read = on_read
        self._reported_s = time.monotonic()

    def read(self, size: int | None = -1, /) -> bytes:
        """Read up to ``size`` bytes. The callback runs in the calling thread."""
        if time.monotonic() - self._reported_s >= REPORT_INTERVAL_S:
            self._reported_s = time.monotonic()
            self._on_read(self.tell())
        return super().read(size)
