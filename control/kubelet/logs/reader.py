"""Reads container logs: all retained files, including rotated ones, and new lines as they are written.

Following polls the file ten times a second instead of using inotify: a host has few inotify instances, and there are
even fewer readers.
"""

import asyncio
from collections.abc import AsyncGenerator, Callable
from pathlib import Path

from control.kubelet.logs.logchain import LogChain
from control.kubelet.logs.logformat import Assembler, Position, Query, stamp_ns

FOLLOW_S = 0.1
"""Polling interval of a followed file, seconds."""


def last_output(path: Path, lines: int, size: int) -> str:
    """The end of a log: at most ``lines`` lines and ``size`` bytes. Raises OSError."""
    assembler, chain, text = Assembler(Query()), LogChain(path, lines), b""
    try:
        while (chunk := chain.read()) is not None:
            text = (text + b"".join(map(assembler.text, chunk)))[-size:]
    finally:
        chain.close()
    return text.decode(errors="replace")


async def read_log(
    path: Path, query: Query, alive: Callable[[], bool], position: Position | None = None
) -> AsyncGenerator[bytes, None]:
    """The text of a log, in chunks; with ``query.follow`` also what is written later, as long as ``alive()``.

    ``position`` is updated before each chunk. Raises FileNotFoundError.
    """
    assembler = Assembler(query)
    chain = await asyncio.to_thread(LogChain, path, query.tail_lines, query.since_ns)
    try:
        while True:
            # Check both before reading, so that everything written up to the check is read before acting on it.
            exited, rotated = not alive(), chain.is_rotated()
            while (lines := await asyncio.to_thread(chain.read)) is not None:
                text = b"".join(assembler.text(line) for line in lines)
                if text:
                    if position is not None:
                        position.time_ns = stamp_ns(assembler.stamp)
                    yield text
                if assembler.done:
                    return
            if not query.follow or (exited and not rotated):
                return
            if rotated:
                await asyncio.to_thread(chain.advance)
            else:
                await asyncio.sleep(FOLLOW_S)
    finally:
        chain.close()
