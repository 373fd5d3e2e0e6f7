"""Progress messages and warnings of the commands that work on a user's project."""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import cache

from knarr.ctl.lib.sanitize import printable

_hides_details = threading.Event()


def report_progress(text: str) -> None:
    """Report progress on stderr. A single write keeps the lines of different threads from interleaving."""
    sys.stderr.write(f"{printable(text)}\n")
    sys.stderr.flush()


def report_detail(text: str) -> None:
    """Print a routine progress message, unless such messages are currently hidden."""
    if not _hides_details.is_set():
        report_progress(text)


@contextmanager
def details_hidden() -> Iterator[None]:
    """Suppress routine progress messages within the context."""
    _hides_details.set()
    try:
        yield
    finally:
        _hides_details.clear()


@cache
def warn(text: str) -> None:
    """Print a warning, once."""
    report_progress(f"Warning: {text}")
