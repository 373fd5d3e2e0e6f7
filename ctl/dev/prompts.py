"""Asks the user in a terminal. The prompts go to stderr, so that stdout stays free for a plan."""

import os
import sys
import termios
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, nullcontext

from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.sanitize import printable
from knarr.ctl.projects.progress import report_progress


def has_terminal() -> bool:
    """Whether a user would see a question and could answer it. A background job would be stopped by reading."""
    if not (os.isatty(0) and os.isatty(2)):
        return False
    try:
        return os.tcgetpgrp(0) == os.getpgrp()
    except OSError:  # it is not the controlling terminal, so there is no job control
        return True


def choose(prompt: str, labels: Sequence[str]) -> int:
    """The index of the label that the user chooses. Enter chooses the first. Raises CtlError."""
    report_progress("\n".join([prompt, *(f"  {number}) {label}" for number, label in enumerate(labels, 1))]))
    numbers = [str(number) for number in range(1, len(labels) + 1)]
    while (answer := enter("Number [1]:").strip() or "1") not in numbers:
        report_progress(f"Type a number from 1 to {len(labels)}.")
    return numbers.index(answer)


def confirm(prompt: str, default: bool) -> bool:
    """Whether the user agrees. Raises CtlError."""
    meanings = {"": default, "y": True, "yes": True, "n": False, "no": False}
    while (answer := enter(f"{prompt} {'[Y/n]' if default else '[y/N]'}").strip().lower()) not in meanings:
        report_progress("Type y or n.")
    return meanings[answer]


def enter(prompt: str, is_secret: bool = False) -> str:
    """The line that the user types. Raises CtlError at the end of the input."""
    with _without_echo() if is_secret else nullcontext():
        sys.stderr.write(f"{printable(prompt)} ")
        sys.stderr.flush()
        line = sys.stdin.readline()
    if not line:
        report_progress("")
        fail("the input ended before the question was answered")
    return line.rstrip("\r\n")


@contextmanager
def _without_echo() -> Iterator[None]:
    previous, quiet = termios.tcgetattr(0), termios.tcgetattr(0)
    quiet[3] = quiet[3] & ~termios.ECHO | termios.ECHONL
    termios.tcsetattr(0, termios.TCSANOW, quiet)
    try:
        yield
    finally:
        termios.tcsetattr(0, termios.TCSANOW, previous)
