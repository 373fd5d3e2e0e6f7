"""Makes untrusted text safe to print on a terminal.

A name, a message or a label may contain control codes that color, move, rename or clear the reader's terminal. This
module escapes them, in kubectl's form if it has one: ``^[`` for the escape character.

This module is pure (it does no I/O).
"""

BREAKS = ("\n", "\r", "\f")
"""The characters that end a line."""

_ESCAPES = {
    **{code: f"^{chr(code + 64)}" for code in range(32) if chr(code) not in "\t\n"},
    **{code: f"\\u{code:04x}" for code in range(127, 160)},  # so that it means the same inside JSON
    ord("\r"): "\\r",
}


def printable(text: str) -> str:
    """Escape all control characters except tabs and newlines."""
    return text if text.isprintable() else text.translate(_ESCAPES)


def cell(text: str) -> str:
    """Make text fit in a table cell. As in kubectl, everything after the first line is replaced with ``...``."""
    if text.isprintable():
        return text
    end = min((at for char in BREAKS if (at := text.find(char)) >= 0), default=None)
    return printable(text[:end] + ("" if end is None else "...")).replace("\t", " ")
