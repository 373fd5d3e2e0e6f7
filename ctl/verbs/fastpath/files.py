"""Reads manifests for the server, which parses them."""

from __future__ import annotations

import sys

from knarr.text import decode_text

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

BYTES_MAX = 1 << 16
"""The maximum size of the manifests that the server parses for a command."""
DEFINITION = "CustomResourceDefinition"
"""Kinds that a manifest defines may also be used in it. Only ctl can do that."""


def manifests_of(files: Sequence[str]) -> list[str] | None:
    """The texts of ``-f``. None if there is a directory, a URL or something else that only ``verbs`` reads."""
    if any("://" in name for name in files):
        return None
    try:
        texts = [decode_text(_bytes_of(name)) for name in files]
    except (OSError, ValueError):
        return None
    total = sum(map(len, texts))
    return texts if total <= BYTES_MAX and not any(DEFINITION in text for text in texts) else None


def _bytes_of(name: str) -> bytes:
    if name != "-":
        with open(name, "rb") as file:  # noqa: PTH123 - pathlib takes longer to load
            return file.read(BYTES_MAX + 1)
    data = sys.stdin.buffer.read()
    import io

    sys.stdin = io.TextIOWrapper(io.BytesIO(data))  # so that it can be read again
    return data
