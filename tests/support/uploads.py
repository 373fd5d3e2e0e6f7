"""Feeds a file to code that expects a client's upload."""

from collections.abc import AsyncIterator
from pathlib import Path


async def uploaded(path: Path, chunk_bytes: int = 1000) -> AsyncIterator[bytes]:
    """Yield the content of a file in chunks, which by default do not line up with the blocks of a tar archive."""
    data = path.read_bytes()
    for start in range(0, len(data), chunk_bytes):
        yield data[start : start + chunk_bytes]
