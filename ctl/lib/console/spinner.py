"""Shows on a terminal that a long step is still running: one line with a spinner and the elapsed time."""

import os
import stat
import sys
import threading
import time
from contextlib import contextmanager, suppress

lazy from knarr.formats.units import human_size

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from typing import Any, TextIO

DELAY_S = 0.5
"""The delay before the spinner appears, so that fast steps show no spinner."""
FRAME_S = 0.1
FRAMES = "⠋⠙⠹⠸⠼⠴⠦⠧⠇⠏"
ERASE = "\r\x1b[K"


class Upload:
    """A text for a spinner that also shows how much data has been sent."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._sent_bytes = 0

    def count(self, pieces: Iterable[bytes]) -> Iterator[bytes]:
        """Yield ``pieces``, and add up their sizes."""
        for piece in pieces:
            self._sent_bytes += len(piece)
            yield piece

    def __str__(self) -> str:
        return f"{self._text}: {human_size(self._sent_bytes)}" if self._sent_bytes else self._text


@contextmanager
def spinner(text: str | Upload) -> Iterator[None]:
    """Show a spinner with ``text`` on stderr while the block runs. This also works as a decorator.

    The spinner starts a thread, so a command that enters Linux namespaces must do that first.
    """
    streams = sys.stdout, sys.stderr
    if not _is_interactive(*streams):
        yield
        return
    line = _StatusLine(sys.stderr, text)
    sys.stdout, sys.stderr = (_Shared(stream, line) if stream.isatty() else stream for stream in streams)
    thread = threading.Thread(target=line.animate, name="spinner", daemon=True)
    thread.start()
    try:
        yield
    finally:
        sys.stdout, sys.stderr = streams
        line.close()


def _is_interactive(stdout: TextIO | None, stderr: TextIO | None) -> bool:
    """Return whether a spinner can be drawn without garbling other output."""
    if stdout is None or stderr is None or not stderr.isatty() or os.environ.get("TERM") == "dumb":
        return False
    # The reader of a pipe, such as tee, may write to the same terminal at any time.
    return not stat.S_ISFIFO(os.fstat(stdout.fileno()).st_mode)


class _StatusLine:
    """An animated status line below the other output on the terminal."""

    def __init__(self, terminal: TextIO, text: str | Upload) -> None:
        self._terminal = terminal
        self._text = text
        self._lock = threading.RLock()
        self._closed = threading.Event()
        self._is_drawn = False
        self._is_line_empty = True

    def animate(self) -> None:
        """Redraw the line until it is closed."""
        started = time.monotonic()
        self._closed.wait(DELAY_S)
        with suppress(OSError):  # the terminal is gone
            while not self._closed.wait(FRAME_S):
                elapsed = time.monotonic() - started
                self._draw(f"{FRAMES[int(elapsed / FRAME_S) % len(FRAMES)]} {self._text} ({elapsed:.0f} s)")

    def _draw(self, text: str) -> None:
        columns = os.get_terminal_size(self._terminal.fileno()).columns or 80
        with self._lock:
            if self._is_line_empty and not self._closed.is_set():  # otherwise it would overwrite a prompt
                print(ERASE + text[: columns - 1], end="", file=self._terminal, flush=True)
                self._is_drawn = True

    def write(self, stream: TextIO, text: str) -> int:
        """Erase the status line, and write ``text`` to ``stream``."""
        with self._lock:
            self._erase()
            self._is_line_empty = text.endswith("\n") if text else self._is_line_empty
            print(text, end="", file=stream, flush=True)
        return len(text)

    def close(self) -> None:
        """Stop drawing, and erase the line."""
        with self._lock, suppress(OSError):
            self._closed.set()
            self._erase()

    def _erase(self) -> None:
        if self._is_drawn:
            self._is_drawn = False
            print(ERASE, end="", file=self._terminal, flush=True)


class _Shared:
    """A stream that shares its terminal with a status line."""

    def __init__(self, stream: TextIO, line: _StatusLine) -> None:
        self._stream = stream
        self._line = line

    def write(self, text: str) -> int:
        return self._line.write(self._stream, text)

    def __getattr__(self, name: str) -> Any:
        return getattr(self._stream, name)
