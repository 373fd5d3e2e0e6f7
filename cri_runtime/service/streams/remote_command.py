"""Exec and attach: relays the streams of one process over one connection, until either side closes.

``Channels`` is the connection (WebSocket or SPDY), ``Session`` the process. Nothing is buffered: the next chunk is read
from one side only after the last one was sent on the other.
"""

import asyncio
from dataclasses import dataclass
from typing import Protocol

from knarr.concurrency.tasks import TaskSet, race
from knarr.cri_runtime.service.streams.descriptors import BULK_PIPE_BYTES, read_some, write_all
from knarr.cri_runtime.session import Session, discard
from knarr.streams import status
from knarr.streams.channels import RESIZE, STDERR, STDIN, STDOUT, Input
from knarr.streams.resize import SizeReader

LINGER_S = 0.5
"""How many seconds to wait for more output after a command exits.

The wait is limited because a background child process may keep the pipe open forever.
"""


class Channels(Protocol):
    """A connection that carries the channels of one exec or attach."""

    async def receive(self) -> Input | None:
        """Return the client's next input, or None if the client has disconnected. Raises ConnectionError."""

    async def send(self, channel: int, data: bytes) -> None:
        """Send output, waiting while the client is slow. Raises ConnectionError."""

    async def finish(self, outcome: dict[str, object]) -> None:
        """Send the outcome on the error channel, then close all channels and the connection."""


@dataclass
class Output:
    """Copies one of the process's outputs (stdout or stderr) to the client."""

    fd: int
    channel: int
    moved: int = 0
    reading: bool = False  # waiting for the process, not for the client
    at_eof: bool = False

    async def copy(self, channels: Channels) -> None:
        """Copy the process's output to the client until EOF.

        If the client disconnects, further output is discarded, because the process may still be reading its input.
        """
        while data := await self._read():
            try:
                await channels.send(self.channel, data)
            except ConnectionError:
                self.reading = True
                return await discard(self.fd)
            self.moved += len(data)
        self.at_eof = True
        return None

    async def _read(self) -> bytes:
        self.reading = True
        try:
            return await read_some(self.fd, is_bulk=self.moved > BULK_PIPE_BYTES)
        finally:
            self.reading = False


async def serve_session(session: Session, channels: Channels) -> None:
    """Relay a process's streams to and from a client, and send the exit code when the process exits.

    If the client disconnects, relaying ends once the process has received all of the client's input. The session is
    closed afterwards. Raises ConnectionError if the connection to the client is lost.
    """
    sizes = SizeReader()
    try:
        code = await race(_relay_output(session, channels), _relay_input(session, channels, sizes))
    finally:
        if sizes.wants_hangup:
            session.hang_up()
        else:
            session.close()
    if code is not None:
        await channels.finish(status.exited(code))


async def _relay_input(session: Session, channels: Channels, sizes: SizeReader) -> int | None:
    """Relay the client's input. Return exit code 0 if it detaches by closing stdin, or None if it disconnects."""
    while (message := await channels.receive()) is not None:
        if message.channel == STDIN:
            await _feed(session, message)
            if message.end and session.detaches_at_eof:
                return 0
        elif message.channel == RESIZE:
            for width, height in sizes.feed(message.data):
                session.resize(width, height)
    return None


async def _feed(session: Session, message: Input) -> None:
    if session.stdin is None:
        return
    try:
        await write_all(session.stdin, message.data)
    except OSError:  # the process closed its input, or exited
        session.close_stdin()
    if message.end:
        session.close_stdin()


async def _relay_output(session: Session, channels: Channels) -> int:
    pairs = ((session.stdout, STDOUT), (None if session.tty else session.stderr, STDERR))
    outputs = [Output(fd, channel) for fd, channel in pairs if fd is not None]
    async with TaskSet() as tasks:
        copies = {tasks.submit(output.copy(channels), name=f"stream-{output.channel}") for output in outputs}
        exited = tasks.submit(session.wait(), name="stream-wait")
        pending = {exited, *copies}
        while not exited.done():
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()  # raises the error of a failed copy
        await _drain(outputs, copies)
        return exited.result()


async def _drain(outputs: list[Output], copies: set[asyncio.Task[None]]) -> None:
    """Wait until the process's outputs reach EOF or have been silent for a short time."""
    while copies:
        before = sum(output.moved for output in outputs)
        done, copies = await asyncio.wait(copies, timeout=LINGER_S)
        for task in done:
            task.result()
        is_idle = all(output.reading or output.at_eof for output in outputs)
        silent = is_idle and sum(output.moved for output in outputs) == before
        if not done and silent:
            return
