"""Redirects ``sys.stdout`` for one thread. ``contextlib.redirect_stdout`` does so for all of them."""

import io
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TextIO

_local = threading.local()


class LineWriter(io.StringIO):
    """A text stream that passes on complete lines, one or several at a time, without the last line end."""

    def __init__(self, on_lines: Callable[[str], object]) -> None:
        super().__init__()
        self._on_lines = on_lines
        self._rest = ""

    def write(self, text: str) -> int:
        """See ``TextIO``."""
        lines, newline, self._rest = (self._rest + text).rpartition("\n")
        if newline:
            self._on_lines(lines)
        return len(text)


class _Router:
    def __init__(self, default: TextIO) -> None:
        self._default = default

    def __getattr__(self, name: str) -> object:
        return getattr(getattr(_local, "stream", self._default), name)


@contextmanager
def redirect_thread_stdout(stream: TextIO) -> Iterator[None]:
    """Send what this thread prints during the block to ``stream``. Blocks cannot be nested."""
    if not isinstance(sys.stdout, _Router):
        sys.stdout = _Router(sys.stdout)
    _local.stream = stream
    try:
        yield
    finally:
        del _local.stream
