"""The progress of pulls and pushes, as values for display."""

from collections.abc import Callable
from dataclasses import dataclass


@dataclass(frozen=True)
class Progress:
    """A progress update for one blob, or for the whole transfer if ``id`` is empty."""

    id: str
    status: str
    """``downloading``, ``unpacking``, ``exists``, ``done``, ``pushing``, ``mounted``, ``waiting``."""
    current_bytes: int = 0
    total_bytes: int = 0
    text: str = ""
    """A message for users."""


Report = Callable[[Progress], None]


def ignore_progress(progress: Progress) -> None:
    """Ignore the progress."""
