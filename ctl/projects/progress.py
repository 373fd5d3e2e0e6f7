"""Progress messages and warnings of the commands that work on a user's project."""

import sys
from functools import cache

from knarr.ctl.lib.console.details import shows_details
from knarr.ctl.lib.messages import format_message
from knarr.ctl.lib.sanitize import printable


def report_progress(text: str) -> None:
    """Print a message on stderr, wrapped to fit a terminal."""
    report_output(format_message(text, sys.stderr))


def report_output(text: str) -> None:
    """Print a table or another program's output on stderr, without wrapping it."""
    # A single write keeps the lines of different threads from interleaving.
    sys.stderr.write(f"{printable(text)}\n")
    sys.stderr.flush()


def report_detail(text: str) -> None:
    """Print a routine progress message, unless such messages are currently hidden."""
    if shows_details():
        report_progress(text)


@cache
def warn(text: str) -> None:
    """Print a warning, once."""
    report_progress(f"Warning: {text}")
