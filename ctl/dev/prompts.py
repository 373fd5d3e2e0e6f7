"""Asks the user in a terminal. The prompts go to stderr, so that stdout stays free for a plan."""

import os
import sys
import termios
import tty
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.messages import format_message
from knarr.ctl.projects.progress import report_progress


def has_terminal() -> bool:
    """Return whether the process runs in the foreground of a terminal and can prompt the user."""
    if not (os.isatty(0) and os.isatty(2)):
        return False
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:  # it is not the controlling terminal, so there is no job control
        return True


def choose(prompt: str, labels: Sequence[str], has_default: bool) -> int:
    """Show a numbered menu, and return the index of the chosen label. Raises CtlError."""
    lines = [f"  {number}) {label}" for number, label in enumerate(labels, 1)]
    report_progress("\n".join([prompt, *lines]))
    numbers = [str(number) for number in range(1, len(labels) + 1)]
    default = "1" if has_default else ""
    while True:
        answer = enter("Number [1]:" if default else "Number:").strip() or default
        if answer in numbers:
            return numbers.index(answer)
        report_progress(f"Type a number from 1 to {len(labels)}.")


def confirm(prompt: str, default: bool) -> bool:
    """Ask a yes/no question, and return the answer. Raises CtlError."""
    meanings = {"": default, "y": True, "yes": True, "n": False, "no": False}
    hint = "[Y/n]" if default else "[y/N]"
    while True:
        answer = enter(f"{prompt} {hint}").strip().lower()
        if answer in meanings:
            return meanings[answer]
        report_progress("Type y or n.")


def enter(prompt: str, is_secret: bool = False) -> str:
    """Prompt for a line of input, and return it. Raises CtlError at end of file."""
    with _without_echo() if is_secret else nullcontext():
        sys.stderr.write(format_message(f"{prompt} ", sys.stderr))
        sys.stderr.flush()
        line = sys.stdin.readline()
    if not line:
        report_progress("")
        fail("the input ended before the question was answered")
    return line.rstrip("\r\n")


@contextmanager
def _without_echo() -> Iterator[None]:
    previous = termios.tcgetattr(0)
    quiet = termios.tcgetattr(0)
    quiet[tty.LFLAG] &= ~termios.ECHO
    quiet[tty.LFLAG] |= termios.ECHONL
    termios.tcsetattr(0, termios.TCSANOW, quiet)
    try:
        yield
    finally:
        termios.tcsetattr(0, termios.TCSANOW, previous)
