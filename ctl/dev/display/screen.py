"""Draws status lines below a terminal's scrolling output.

Each write erases the status lines, prints its text, and redraws them. The output therefore stays in the terminal's
normal scrollback.
"""

import os
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, redirect_stderr

from knarr.ctl.lib.console.fd_output import write_all
from knarr.ctl.lib.console.keys import reading_keys
from knarr.ctl.lib.console.thread_output import LineWriter
from knarr.ctl.lib.sanitize import cell

DIM = "\x1b[2m"
RESET = "\x1b[0m"
ERASE_BELOW = "\x1b[J"
NO_WRAP = "\x1b[?7l"
WRAP = "\x1b[?7h"


class _ScreenWriter(LineWriter):
    """Replaces stderr, and keeps its file descriptor so that messages are still wrapped to the terminal's width."""

    def fileno(self) -> int:
        return 2


class Screen:
    """A terminal with a status area at the bottom. The methods may be called from any thread."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._status: Sequence[str] = ()
        self._drawn = 0

    def write(self, lines: bytes) -> None:
        """Print complete lines above the status."""
        with self._lock:
            erase = _erase_lines(self._drawn)
            columns, rows = self.space()
            shown = [_truncate(line, columns) for line in self._status[-rows:]]
            status = _format_status(shown)
            self._drawn = len(shown)
            write_all(2, erase.encode() + lines + status.encode())

    def _write_text(self, lines: str) -> None:
        self.write(f"{lines}\n".encode(errors="backslashreplace"))

    def space(self) -> os.terminal_size:
        """Return the maximum size of the status area, which is half the terminal's height."""
        columns, lines = os.get_terminal_size(2)
        half = (lines or 24) // 2
        return os.terminal_size((columns or 80, max(half, 1)))

    def show(self, status: Sequence[str]) -> None:
        """Replace the status lines."""
        with self._lock:
            if status != self._status:
                self._status = status
                self.write(b"")

    @contextmanager
    def attached(self, on_key: Callable[[str], None]) -> Iterator[None]:
        """Redirect stderr to this screen, and call ``on_key`` from a background thread for each key press."""
        with ExitStack() as stack:
            stack.enter_context(reading_keys(on_key, self._resume))
            stack.enter_context(redirect_stderr(_ScreenWriter(self._write_text)))
            stack.callback(self.show, ())
            yield

    def _resume(self) -> None:
        # After Ctrl-Z, the shell has printed below the status lines, so they can no longer be erased.
        self._drawn = 0


def _erase_lines(count: int) -> str:
    """Return the escape sequence that erases ``count`` lines, ending with the cursor's line."""
    if not count:
        return ""
    up = f"\x1b[{count - 1}A" if count > 1 else ""
    return f"\r{up}{ERASE_BELOW}"


def _truncate(line: str, columns: int) -> str:
    if len(line) <= columns:
        return line
    return f"{line[: columns - 3]}..."


def _format_status(lines: Sequence[str]) -> str:
    if not lines:
        return ""
    text = "\n".join(cell(line) for line in lines)
    if not os.environ.get("NO_COLOR"):
        text = f"{DIM}{text}{RESET}"
    return f"{NO_WRAP}{text}{WRAP}"
