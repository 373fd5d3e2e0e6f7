"""Prepares messages for the stream that shows them. Every command's errors, warnings and notes pass through here."""

import os

from knarr.ctl.lib.sanitize import printable
lazy from knarr.ctl.lib.wrapping import wrap

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import TextIO


def columns_of(stream: TextIO) -> int:
    """Return the width of the terminal that ``stream`` writes to, or 0 if there is none or its width is unknown."""
    try:
        return os.get_terminal_size(stream.fileno()).columns
    except OSError, ValueError, AttributeError:  # a closed standard stream is None
        return 0


def format_message(text: str, stream: TextIO) -> str:
    """Escape the control characters in a message, and wrap it if ``stream`` is a terminal."""
    text = printable(text)
    columns = columns_of(stream)
    if not columns or (len(text) <= columns and text.isascii()):
        return text
    return wrap(text, columns)
