"""Connects the terminal's streams to those of a container.

There are two connections, either of which may be absent. One carries the container's output, all of it when it is
opened before the start, and ends with the exit code. The other carries our input and the size of our terminal.
"""

import asyncio
import contextlib
import json
import signal
from collections.abc import Awaitable, Callable, Coroutine, Iterator
from typing import Any, TypeVar

from ctl.console.terminal import raw_terminal, read_input, window_size, window_sizes, write_all
from ctl.container.containers import Container
from ctl.container.errors import DaemonError
from ctl.container.node import Node
from ctl.container.state import shown_code
from ctl.cri.stream_client import CLOSE_STDIN, StreamTLS, connected, exit_code_of
from ctl.errors import CtlError
from ctl.parsing import cli
from knarr.rpc.calls import CallFailed
from knarr.streams.channels import ERROR, RESIZE, STDERR, STDIN, STDOUT, V4, V5
from knarr.streams.websocket.connection import WebSocket

T = TypeVar("T")
PROXIED = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
FORCED_AFTER = 3
"""After so many SIGINTs or SIGTERMs we detach from the container."""


class Detached(Exception):
    """The user pressed the detach keys, or sent FORCED_AFTER signals."""


def size_metadata(tty: bool) -> list[tuple[str, str]]:
    """The metadata with which a program starts in a terminal of our size (cri_runtime/pod/extensions.py)."""
    size = window_size(1) if tty else None
    return [("knarr-terminal-size", f"{size.width}x{size.height}")] if size else []


async def output_url(node: Node, container: Container) -> str:
    """The URL of the container's output. For a CREATED container that is complete. Raises the runtime's error."""
    from protos.cri import runtime_pb2 as pb

    tty = container.spec.tty
    request = pb.AttachRequest(container_id=container.cri_id, stdout=True, stderr=not tty, tty=tty)
    return (await node.cri.Attach(request)).url


async def input_url(node: Node, container: Container) -> str:
    """The URL for the container's input and the size of its terminal."""
    from protos.cri import runtime_pb2 as pb

    request = pb.AttachRequest(container_id=container.cri_id, stdin=True, tty=container.spec.tty)
    return (await node.cri.Attach(request)).url


async def carry_output(url: str) -> int:
    """Copy the container's output to our stdout and stderr; the exit code at its end. Raises CtlError."""
    async with connected(url, (V5, V4), StreamTLS()) as ws:
        return await receive(ws)


async def receive(ws: WebSocket, write: Callable[[int, bytes], None] = write_all) -> int:
    """As :func:`carry_output`, on an open connection."""
    status: dict[str, Any] | None = None
    async for message in ws:
        channel, payload = message[:1], message[1:]
        if channel in (bytes([STDOUT]), bytes([STDERR])):
            write(channel[0], payload)
        elif channel == bytes([ERROR]) and payload:
            status = json.loads(payload)
    return exit_code_of(status)


async def exit_code(node: Node, container: Container) -> int:
    """Wait for the end of the newest attempt; its exit code, or 0 if it was never started.

    An attached stream ends with the container and its exit code, so there is no need to poll.
    """
    from protos.cri import runtime_pb2 as pb

    if not container.is_running:
        return await _code_now(node, container)
    silent = container.spec.tty or not container.spec.stdin  # then attaching to the input takes it from nobody
    request = pb.AttachRequest(container_id=container.cri_id, stdin=silent, stdout=not silent, tty=container.spec.tty)
    try:
        async with connected((await node.cri.Attach(request)).url, (V5, V4), StreamTLS()) as ws:
            return await receive(ws, write=lambda fd, data: None)
    except (CallFailed, CtlError):
        if (await node.find(container.spec.id)).is_running:
            raise
        return await _code_now(node, container)  # it has ended meanwhile


async def _code_now(node: Node, container: Container) -> int:
    return shown_code((await node.status(container))[0]) if container.cri_id else 0


async def carry_input(url: str, stdin: bool, tty: bool, keys: bytes) -> None:
    """Send our input and our terminal's sizes until the container ends. Raises Detached."""
    async with connected(url, (V5, V4), StreamTLS()) as ws:
        senders = [send_input(ws, keys if tty else b"")] if stdin else []
        senders += [send_sizes(ws)] if tty else []
        await until(_drained(ws), *senders)


async def _drained(ws: WebSocket) -> None:
    async for _ in ws:
        pass


async def until(main: Coroutine[Any, Any, T], *others: Awaitable[None]) -> T:
    """The result of ``main``. The others are cancelled when it ends. When one of them fails before, so does this."""
    leading = asyncio.ensure_future(main)
    pending: set[asyncio.Future[Any]] = {leading, *map(asyncio.ensure_future, others)}
    every = set(pending)
    try:
        while not leading.done():
            done, pending = await asyncio.wait(pending, return_when=asyncio.FIRST_COMPLETED)
            for task in done if not leading.done() else ():
                task.result()
        return leading.result()
    finally:
        for task in every:
            task.cancel()
        await asyncio.gather(*every, return_exceptions=True)


async def send_input(ws: WebSocket, keys: bytes) -> None:
    """Send our stdin until its end. Raises Detached when it contains ``keys``."""
    watcher = DetachKeys(keys)
    async for chunk in read_input(0):
        passed, detached = watcher.feed(chunk)
        if passed:
            await ws.send(bytes([STDIN]) + passed)
        if detached:
            raise Detached
    if ws.protocol == V5:  # v4 cannot say that the input has ended
        await ws.send(CLOSE_STDIN)


async def send_sizes(ws: WebSocket) -> None:
    """Send the size of our terminal, now and after each change."""
    async for size in window_sizes(1):
        await ws.send(bytes([RESIZE]) + json.dumps({"Width": size.width, "Height": size.height}).encode())


class DetachKeys:
    """Finds the detach keys in what is typed. It holds back what may be the beginning of them. Pure."""

    def __init__(self, keys: bytes) -> None:
        self._keys, self._matched = keys, 0

    def feed(self, data: bytes) -> tuple[bytes, bool]:
        """(what to pass on, whether the sequence is complete)."""
        if not self._keys:
            return data, False
        passed = bytearray()
        for byte in data:
            if byte != self._keys[self._matched]:
                passed += self._keys[: self._matched]
                self._matched = 0
            if byte == self._keys[self._matched]:
                self._matched += 1
                if self._matched == len(self._keys):
                    return bytes(passed), True
            else:
                passed.append(byte)
        return bytes(passed), False


async def foreground(node: Node, container: Container, url: str, stdin: bool, keys: bytes, proxy: bool) -> int:
    """Stay attached to a running container, whose output is at ``url``, until it ends; its exit code. Raises
    Detached."""
    tty = container.spec.tty
    left: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    inputs = [_input(node, container, stdin, keys)] if stdin or tty else []
    raw = tty and stdin
    with raw_terminal(0 if raw else -1), _signals(node, container, left, proxy and not raw):
        return await until(carry_output(url), left, *inputs)


async def _input(node: Node, container: Container, stdin: bool, keys: bytes) -> None:
    """As :func:`carry_input`, without errors: the output's connection reports that the container has ended."""
    try:
        await carry_input(await input_url(node, container), stdin, container.spec.tty, keys)
    except (CallFailed, CtlError, ConnectionError):
        return


@contextlib.contextmanager
def _signals(node: Node, container: Container, left: "asyncio.Future[None]", proxy: bool) -> Iterator[None]:
    """Pass signals on to the container; when the third SIGINT or SIGTERM comes, ``left`` raises Detached."""
    loop, tasks, insisted = asyncio.get_running_loop(), set[asyncio.Task[None]](), [0]

    def handle(number: signal.Signals) -> None:
        tasks.add(loop.create_task(_pass_on(node, container, number)))
        insisted[0] += number in (signal.SIGINT, signal.SIGTERM)
        if insisted[0] == FORCED_AFTER and not left.done():
            cli.echo(f"got {FORCED_AFTER} SIGTERM/SIGINTs, leaving the container to itself", err=True)
            left.set_exception(Detached())

    numbers = PROXIED if proxy else ()
    for number in numbers:
        loop.add_signal_handler(number, handle, number)
    try:
        yield
    finally:
        for number in numbers:
            loop.remove_signal_handler(number)


async def _pass_on(node: Node, container: Container, number: int) -> None:
    try:
        await node.signal(container, number)
    except (DaemonError, CallFailed):
        return  # it has ended meanwhile
