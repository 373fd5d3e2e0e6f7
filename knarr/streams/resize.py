"""Parses the terminal resize messages of an exec or attach session. This module is pure (it does no I/O)."""

import json

from knarr.formats import go_json

RESIZE_BYTES = 1024
"""How much of an incomplete resize message is kept."""


class SizeReader:
    """An incremental parser for terminal sizes, which arrive as JSON objects that may be split across messages."""

    def __init__(self) -> None:
        self._text = ""
        self._decoder = json.JSONDecoder()
        self.wants_hangup = False
        """Whether a message had the field ``"Hangup": true``, which the web UI sends and Kubernetes ignores.

        The field asks the runtime to hang up the terminal when the client disconnects.
        """

    def feed(self, data: bytes) -> list[tuple[int, int]]:
        """Add received data, and return the complete ``(width, height)`` pairs. Other JSON values are skipped."""
        self._text = (self._text + data.decode("utf-8", "replace")).lstrip()
        sizes = []
        while self._text:
            try:
                value, end = self._decoder.raw_decode(self._text)
            except ValueError:
                self._text = self._text[:RESIZE_BYTES]
                break
            self._text = self._text[end:].lstrip()
            if size := _size(value):
                sizes.append(size)
                self.wants_hangup |= value.get("Hangup") is True
        return sizes


def _size(value: object) -> tuple[int, int] | None:
    if not isinstance(value, dict):
        return None
    # Go matches JSON fields in any case, and Kubernetes' JavaScript client sends them in lower case.
    fields = go_json.normalize(value, {"width": int, "height": int})
    width, height = fields.get("width"), fields.get("height")
    if not (isinstance(width, int) and isinstance(height, int)):
        return None
    return (width, height) if 0 < width < 65536 and 0 < height < 65536 else None
