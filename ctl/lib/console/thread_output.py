"""Redirects ``sys.stdout`` for a single thread, unlike ``contextlib.redirect_stdout``, which affects all threads."""

import io
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TextIO

_local = threading.local()


class LineWriter(io.StringIO):
    """A line-buffered text stream that passes its complete lines to a callback, without the final newline."""

    def __init__(self, on_lines: Callable[[str], object]) -> None:
        super().__init__()
        self._on_lines = on_lines
        self._rest = ""

    def write(self, text: str) -> int:
        """Buffer ``text``, and pass any completed lines to the callback."""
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
