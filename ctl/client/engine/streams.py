"""Connects ctl's streams, terminal and signals to a container, or to a process that is executed in one."""

import _socket
import os
import signal
import threading
from collections.abc import Callable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from knarr.ctl.client.engine.api import Client, Response, path_of
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.client.images.docker_config import preference
from knarr.ctl.lib.console.terminal import CHUNK_BYTES, raw_terminal, window_size, write_all
from knarr.ctl.lib.errors import CtlError, fail
from knarr.ctl.lib.parsing import cli
lazy from knarr.containers import single_id
lazy from knarr.containers.single_id import SECURITY_OPTION

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.containers.docker_responses import Exit

DETACH_KEYS = "ctrl-p,ctrl-q"
PROXIED = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
INTERRUPTS = (signal.SIGINT, signal.SIGTERM)
TAIL_BYTES = 2048
FORCED_AFTER = 3
"""The number of SIGINTs or SIGTERMs after which ctl detaches from the container."""
Hint = Callable[[str], str]
"""A function that returns advice about an error or the output of a failed program, or an empty string."""


class Detached(Exception):
    """The user detached from the container with the detach keys or with repeated interrupts."""


def require_terminal(stdin: bool, tty: bool) -> None:
    """Raise CtlError if stdin is to be attached to the container's TTY but is not a terminal."""
    if stdin and tty and not os.isatty(0):
        fail("the input device is not a TTY")


def detach_keys(flag: str = "") -> str:
    """Return the detach keys from ``--detach-keys``, Docker's config file, or the default. Raises CtlError."""
    keys = flag or preference("detachKeys") or DETACH_KEYS
    parse_detach_keys(keys)
    return keys


def console_size() -> list[int] | None:
    """Return the terminal size as ``[height, width]``, or None if stdout is not a terminal."""
    size = window_size(1)
    return [size.height, size.width] if size else None


def attach(
    client: Client,
    name: str,
    stdin: bool = False,
    keys: str = "",
    proxy: bool = True,
    start: bool = False,
    hint: Hint | None = None,
) -> int | None:
    """Attach to a container until it exits. Return its exit code, or None if the user detached.

    ``start`` starts the container after attaching, so that no output is lost. ``proxy`` forwards signals to the
    container. Raises DaemonError if the container cannot start.
    """
    keys = detach_keys(keys)
    container = client.inspect_container(path_of(name))
    path = f"/containers/{container['Id']}"
    tty = container["Config"]["Tty"]
    stdin = stdin and container["Config"]["OpenStdin"]
    start = start and not container["State"]["Running"]
    is_removed = container["HostConfig"]["AutoRemove"]
    if is_removed:
        condition = "removed"
    elif start:
        condition = "next-exit"
    else:
        condition = "not-running"
    with (
        client.upgrade(f"{path}/attach", stream=True, stdin=stdin, stdout=True, stderr=True, detachKeys=keys) as stream,
        client.open("POST", f"{path}/wait", condition=condition) as wait,
    ):
        try:
            forwarder = _Forwarder(client, path)
            with _signal_handlers(dict.fromkeys(PROXIED, forwarder.handle) if proxy and not (tty and stdin) else {}):
                if start:
                    start_container(client, container["Id"], wait if is_removed else None, hint)
                forwarder.release()
                output = b""
                if (
                    start or client.inspect_container(path)["State"]["Running"]
                ):  # else the stream waits for the next start
                    output = _copy_streams(client, path, stream, stdin, tty, keys)
                result: Exit = wait.json()
                return _explain_exit(client, result["StatusCode"], output, hint)
        except Detached:
            return None


@contextmanager
def removed_if_interrupted(client: Client, is_temporary: bool) -> Iterator[Callable[[Callable[[], str]], str]]:
    """Remove a ``--rm`` container if the block that creates and starts it is interrupted.

    The engine itself only removes containers that have run. The block must create the container through the yielded
    function, which defers SIGINT and SIGTERM until the container's ID is known.
    """
    created: list[str] = []

    def create(request: Callable[[], str]) -> str:
        interrupts: list[int] = []
        with _signal_handlers(dict.fromkeys(INTERRUPTS, lambda number, _: interrupts.append(number))):
            created.append(request())
        if interrupts:
            raise KeyboardInterrupt
        return created[-1]

    try:
        with _signal_handlers({signal.SIGTERM: signal.default_int_handler}):
            yield create
    except KeyboardInterrupt:
        if created and is_temporary:
            with suppress(DaemonError):  # it has run, and the engine removes it
                client.delete(f"/containers/{created[-1]}", force=True, v=True)
        raise


def start_container(client: Client, name: str, removal: Response | None = None, hint: Hint | None = None) -> None:
    """Start a container, or raise DaemonError with the exit code that Docker would use.

    ``removal`` is an optional pending request that waits for the container's removal. It is awaited before raising.
    """
    try:
        client.post(f"{path_of(name)}/start")
    except DaemonError as err:
        if removal:
            removal.read()
        err.code = code_of_failed_start(str(err))
        if hint and (advice := hint(str(err))):
            err.args = (f"{err}\n{advice}",)
        raise


def code_of_failed_start(text: str) -> int | None:
    """Return exit code 127 if the error says that the command is missing, 126 if it cannot run, or else None.

    The Engine API reports the cause only as text, so the Docker CLI also matches on the message.
    """
    text = text.lower()
    if "working directory" in text:
        return 126
    if any(words in text for words in ("no such file or directory", "executable file not found", "no such program")):
        return 127
    return 126 if any(words in text for words in ("permission denied", "exec format error", "is a directory")) else None


def execute(
    client: Client, name: str, config: Mapping[str, Any], detach: bool = False, hint: Hint | None = None
) -> int:
    """Run a command in a running container. Return its exit code, or 0 if it keeps running detached.

    ``config`` is the Docker API's ExecConfig, in which only ``Cmd`` is required.
    """
    tty = bool(config.get("Tty"))
    stdin = bool(config.get("AttachStdin")) and not detach
    keys = detach_keys(config.get("DetachKeys", "")) if tty and stdin else DETACH_KEYS
    terminal = {"Tty": tty, "ConsoleSize": console_size() if tty else None}
    streams = {"AttachStdin": stdin, "AttachStdout": not detach, "AttachStderr": not detach}
    created = client.create(f"{path_of(name)}/exec", {**config, **terminal, **streams, "DetachKeys": keys})
    path = f"/exec/{created['Id']}"
    if detach:
        client.post(f"{path}/start", {**terminal, "Detach": True})
        return 0
    output = b""
    with client.upgrade(f"{path}/start", terminal) as stream, suppress(Detached):
        output = _copy_streams(client, path, stream, stdin, tty, keys)
    return _explain_exit(client, client.inspect_exec(path)["ExitCode"] or 0, output, hint)


def _explain_exit(client: Client, code: int, output: bytes, hint: Hint | None) -> int:
    """Return ``code``, after printing a hint if the output shows why the command failed."""
    if code and hint and (advice := hint(output.decode(errors="replace"))):
        cli.echo(advice, err=True)
    if code and single_id.has_id_failure(output.decode(errors="replace").splitlines()) and has_single_id(client):
        cli.echo(f"note: {single_id.EXPLANATION}.", err=True)
    return code


def has_single_id(client: Client) -> bool:
    """Return whether the engine reports that its user namespace maps only one UID."""
    with suppress(CtlError):
        return SECURITY_OPTION in (client.info().get("SecurityOptions") or ())
    return False


def _copy_streams(client: Client, path: str, stream: Response, stdin: bool, tty: bool, keys: str) -> bytes:
    """Relay stdin, stdout and stderr until the output ends, and return the tail of the output. Raises Detached."""

    def resize(*_: object) -> None:
        if size := window_size(1):
            with suppress(CtlError):  # it has already exited
                client.post(f"{path}/resize", h=size.height, w=size.width)

    detached = threading.Event()
    tail = b""
    with raw_terminal(0 if tty and stdin else -1), _signal_handlers({signal.SIGWINCH: resize} if tty else {}):
        if tty:
            resize()
        if stdin:
            arguments = (stream.socket, parse_detach_keys(keys) if tty else b"", detached)
            threading.Thread(target=_send_input, args=arguments, daemon=True).start()
        for fd, data in stream.frames(tty):
            write_all(fd, data)
            tail = (tail + data[-TAIL_BYTES:])[-TAIL_BYTES:]
    if detached.is_set():
        raise Detached
    return tail


def _send_input(connection: _socket.socket, keys: bytes, detached: threading.Event) -> None:
    """Forward stdin to the connection until EOF, and set ``detached`` if the user types the detach keys."""
    signal.pthread_sigmask(signal.SIG_BLOCK, signal.valid_signals() - {signal.SIGTTIN})  # the main thread handles them
    typed = b""
    with suppress(OSError):  # the terminal was closed, or the process has exited
        while data := os.read(0, CHUNK_BYTES):
            typed = typed[-len(keys) :] + data if keys else b""
            if keys and keys in typed:
                detached.set()
            connection.sendall(data)
    with suppress(OSError):
        connection.shutdown(_socket.SHUT_WR)


class _Forwarder:
    """Forwards signals to a container, queuing them until ``release`` is called.

    Without the queue, the engine would reject a signal while the container is starting, and the container would keep
    running.
    """

    def __init__(self, client: Client, path: str) -> None:
        self._client = client
        self._path = path
        self._held: list[int] = []
        self._is_released = False
        self._interrupts = 0

    def handle(self, number: int, _frame: object) -> None:
        """The signal handler. Raises Detached at the third SIGINT or SIGTERM."""
        self._interrupts += number in INTERRUPTS
        if self._is_released:
            self._send(number)
        else:
            self._held.append(number)
        if self._interrupts == FORCED_AFTER:
            cli.echo(f"got {FORCED_AFTER} SIGTERM/SIGINTs, detaching from the container", err=True)
            raise Detached

    def release(self) -> None:
        """Send the signals that arrived before the container ran."""
        self._is_released = True
        for number in self._held:
            self._send(number)

    def _send(self, number: int) -> None:
        with suppress(CtlError):  # it has already exited
            self._client.post(f"{self._path}/kill", signal=number)


@contextmanager
def _signal_handlers(handlers: Mapping[int, Callable[..., None]]) -> Iterator[None]:
    with ExitStack() as restoring:
        for number, handler in handlers.items():
            restoring.callback(signal.signal, number, signal.signal(number, handler))
        yield


def parse_detach_keys(text: str) -> bytes:
    """Convert a key sequence such as ``ctrl-p,ctrl-q`` to the bytes that a terminal sends."""
    if not text:
        return b""
    sequence = b""
    for key in text.split(","):
        if len(key) == 1:
            sequence += key.encode()
        elif key[:-1] == "ctrl-" and key[-1] in "abcdefghijklmnopqrstuvwxyz@[\\]^_":
            sequence += bytes([ord(key[-1].upper()) & 0x1F])
        else:
            fail(f"invalid detach keys: {key!r} is neither a character nor ctrl- and one of a-z @ [ \\ ] ^ _")
    return sequence
