"""Reads manifests for the server, which parses them."""

import os
import sys
lazy import io

from knarr.formats.text import decode_text
from knarr.storage.user_files import read_file, read_stream

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

BYTES_MAX = 1 << 16
"""The maximum size of the manifests that the server parses for a command."""
DEFINITION = "CustomResourceDefinition"
"""Manifests that mention this kind skip the fast path, because they may use a custom kind that they define."""


def manifests_of(files: Sequence[str]) -> list[str] | None:
    """Read the ``-f`` files.

    Return None if the fast path cannot handle them, as with directories, URLs or large files.
    """
    # The full path could not read a pipe again.
    if not all(sys.stdin if name == "-" else os.path.isfile(name) for name in files):  # noqa: PTH113 - avoids pathlib
        return None
    stdin = _peek_stdin() if "-" in files else b""
    try:
        texts = [decode_text(stdin if name == "-" else read_file(name, BYTES_MAX)) for name in files]
    except OSError, ValueError:
        return None
    total = sum(map(len, texts))
    return texts if total <= BYTES_MAX and not any(DEFINITION in text for text in texts) else None


def _peek_stdin() -> bytes:
    data = read_stream(sys.stdin.buffer, "standard input")
    sys.stdin = io.TextIOWrapper(io.BytesIO(data))  # so that it can be read again
    return data
