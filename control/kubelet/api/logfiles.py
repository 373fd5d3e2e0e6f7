"""``/logs/``: read access to the files under /var/log. Symbolic links cannot escape that directory."""

import asyncio
import html
import os
import stat
from collections.abc import AsyncGenerator, Iterable
from pathlib import Path
from typing import BinaryIO
from urllib.parse import quote

from knarr.linux.constants import O_PATH
from knarr.linux.paths import openat2

ROOT = Path("/var/log")
CHUNK_BYTES = 256 << 10


def open_log(path: str, root: Path = ROOT) -> BinaryIO | str:
    """Open the log file at ``path``, or return an HTML listing if the path is a directory. Raises OSError."""
    top = os.open(root, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        # Without O_NONBLOCK, opening a pipe would wait for its writer.
        fd = openat2(top, path.lstrip("/") or ".", os.O_RDONLY | os.O_NONBLOCK)
    finally:
        os.close(top)
    mode = os.fstat(fd).st_mode
    if stat.S_ISREG(mode):
        return os.fdopen(fd, "rb")
    try:
        if not stat.S_ISDIR(mode):
            raise FileNotFoundError(f"{path} is neither a file nor a directory")
        return listing(entry.name + ("/" if entry.is_dir() else "") for entry in os.scandir(fd))
    finally:
        os.close(fd)


def listing(names: Iterable[str]) -> str:
    """Return an HTML directory listing with a link for each name."""
    links = [f'<a href="{quote(name)}">{html.escape(name)}</a>\n' for name in sorted(names)]
    return f"<pre>\n{''.join(links)}</pre>\n"


async def chunks(file: BinaryIO) -> AsyncGenerator[bytes]:
    """Yield a file's content in chunks, and then close the file."""
    with file:
        while data := await asyncio.to_thread(file.read, CHUNK_BYTES):
            yield data
