"""Lets a command hide its routine messages, so that those that need the user's attention stand out."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager

_is_hidden = threading.Event()


def shows_details() -> bool:
    """Return whether routine messages should be printed."""
    return not _is_hidden.is_set()


@contextmanager
def details_hidden() -> Iterator[None]:
    """Suppress routine messages within the context."""
    _is_hidden.set()
    try:
        yield
    finally:
        _is_hidden.clear()
