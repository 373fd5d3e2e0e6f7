"""Reads single key presses from the terminal."""

import os
import signal
import termios
import threading
import tty
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress


def is_interactive() -> bool:
    """Whether this command runs in the foreground, with a terminal for its input and output."""
    if not all(os.isatty(descriptor) for descriptor in (0, 1, 2)):
        return False
    if os.environ.get("TERM") == "dumb":
        return False
    with suppress(OSError):
        return os.tcgetpgrp(0) == os.getpgrp()
    return False


@contextmanager
def reading_keys(on_key: Callable[[str], None], on_resume: Callable[[], None]) -> Iterator[None]:
    """Call ``on_key`` from a background thread for each key press, and restore the terminal after the block.

    ``on_resume`` is called when the process continues after Ctrl-Z.
    """

    def resume(*_: object) -> None:
        on_resume()
        if is_interactive():
            tty.setcbreak(0)

    with ExitStack() as stack:
        stack.callback(_restore_terminal, termios.tcgetattr(0))
        tty.setcbreak(0)
        previous_handler = signal.signal(signal.SIGCONT, resume)
        stack.callback(signal.signal, signal.SIGCONT, previous_handler)
        threading.Thread(target=_read_keys, args=(on_key,), name="keys", daemon=True).start()
        yield


def _restore_terminal(attributes: list[object]) -> None:
    with suppress(termios.error):  # it was closed
        termios.tcsetattr(0, termios.TCSANOW, attributes)  # type: ignore[arg-type]


def _read_keys(on_key: Callable[[str], None]) -> None:
    """Call ``on_key`` for each single byte of the input.

    Several bytes at once are an escape sequence or pasted text, which must not act as commands.
    """
    with suppress(OSError):
        while data := os.read(0, 1024):
            if len(data) == 1:
                on_key(data.decode(errors="replace"))
