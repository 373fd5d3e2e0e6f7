"""The resize channel of an exec or attach: the sizes of the client's terminal. Pure."""

import json

RESIZE_BYTES = 1024
"""How much of an incomplete resize message is kept."""


class SizeReader:
    """Parses terminal sizes from the resize channel: a sequence of JSON objects, which messages may split anywhere."""

    def __init__(self) -> None:
        self._text = ""
        self._decoder = json.JSONDecoder()

    def feed(self, data: bytes) -> list[tuple[int, int]]:
        """The (width, height) pairs that ``data`` completes. Skips other values."""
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
        return sizes


def _size(value: object) -> tuple[int, int] | None:
    if not isinstance(value, dict):
        return None
    width, height = value.get("Width"), value.get("Height")
    if not (isinstance(width, int) and isinstance(height, int)):
        return None
    return (width, height) if 0 < width < 65536 and 0 < height < 65536 else None
