"""The runtime's clients for the per-pod supervisor processes, and for the fork server that starts them."""

import asyncio
import logging
import os
import secrets
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

from knarr.cri_runtime.linux.sockets import bind_unix, connect_unix
from knarr.cri_runtime.pod import interpreter
from knarr.cri_runtime.pod.errors import ShimFailed, SupervisorExited
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.shim import messages
from knarr.cri_runtime.shim.pod_setup import name_of
from knarr.cri_runtime.shim.supervisor import SOCKET, SPARE
from knarr.installation.portable import has_peer_closed
from knarr.linux import compat, procfs
from knarr.linux.privileges import NO_CONTAINERS
from knarr.processes.child import Child
from knarr.processes.subprocesses import describe_failure, memory_file, wait_readable

log = logging.getLogger(__name__)

Response = tuple[dict[str, Any], list[int]]
Kind = dict[str, Any]
KIND = ("network", "uts", "join", "ipc", "pid", "userns")
"""The fields of a pod that its supervisor needs to create the namespaces."""

STDERR_FD = 2
SEND_RETRY_S = 0.01
STOP_TIMEOUT_S = 30.0
"""How many seconds to wait for a pod's supervisor to kill its containers."""
RECONNECT_TIMEOUT_S = 30.0
"""How many seconds a restarted runtime waits for a pod's supervisor to respond before killing it."""
PID = "supervisor.pid"
"""The name of the supervisor's PID file, which is used to kill an unresponsive supervisor."""
QUIT_TIMEOUT_S = 10.0
"""How many seconds to wait for a pod's supervisor to clean up and exit before killing it."""


class Connection:
    """A request/response connection to a pod's supervisor process.

    ``on_event`` is called for each event from the supervisor, and ``on_end`` is called if the connection is lost.
    """

    def __init__(
        self, sock: socket.socket, on_event: Callable[[dict[str, Any]], None], on_end: Callable[[], None]
    ) -> None:
        sock.setblocking(False)
        self._socket = sock
        self._on_event = on_event
        self._on_end = on_end
        self._reader = messages.Reader(sock)
        self._waiting: dict[int, asyncio.Future[Response]] = {}
        self._sequence = secrets.randbits(48)  # random, so that responses to an earlier daemon match no request
        self._sending = asyncio.Lock()
        self._loop = asyncio.get_running_loop()
        self._loop.add_reader(sock.fileno(), self._readable)

    async def request(self, op: str, fds: Sequence[int] = (), **fields: object) -> Response:
        """Send a request and wait for its response. The caller keeps ``fds``. Raises ShimFailed, SupervisorExited."""
        self._sequence += 1
        sequence = self._sequence  # concurrent requests change self._sequence
        response: asyncio.Future[Response] = self._loop.create_future()
        self._waiting[sequence] = response
        try:
            await self._send({"op": op, "seq": sequence, **fields}, fds)
            return await response
        finally:
            self._waiting.pop(sequence, None)

    async def notify(self, op: str, fds: Sequence[int] = (), **fields: object) -> None:
        """Send a request that has no response. The caller keeps ``fds``. Raises SupervisorExited."""
        await self._send({"op": op, "seq": 0, **fields}, fds)

    async def _send(self, message: dict[str, Any], fds: Sequence[int]) -> None:
        data = messages.encode({**message, "fds": len(fds)} if fds else message)
        async with self._sending:
            try:
                sent = await self._begin_send(data, fds)
                if sent < len(data):
                    await self._loop.sock_sendall(self._socket, data[sent:])
            except OSError as err:
                self._end()
                raise SupervisorExited from err

    async def _begin_send(self, data: bytes, fds: Sequence[int]) -> int:
        """Send ``fds`` with as much of ``data`` as fits, and return the number of bytes sent. Raises OSError."""
        while True:
            try:
                return socket.send_fds(self._socket, [data], list(fds)) if fds else self._socket.send(data)
            except BlockingIOError:
                # Poll, because a wait for writability would never end if another task closed the socket.
                await asyncio.sleep(SEND_RETRY_S)

    @property
    def closed(self) -> bool:
        """True once either side has closed the connection."""
        return self._socket.fileno() < 0

    def close(self) -> None:
        """Close the connection. Pending requests raise SupervisorExited. Idempotent."""
        if self.closed:
            return
        self._loop.remove_reader(self._socket.fileno())
        self._socket.close()
        self._reader.close()
        for future in self._waiting.values():
            if not future.done():
                future.set_exception(SupervisorExited())
                future.exception()  # mark as retrieved: a canceled request never does

    def _end(self) -> None:
        """Close a lost connection and call ``on_end``. Later calls do nothing."""
        if not self.closed:
            self.close()
            self._on_end()

    def _readable(self) -> None:
        try:
            received = self._reader.receive()
        except BlockingIOError:
            return
        except EOFError, OSError, ValueError, messages.ProtocolError:
            self._end()
            return
        for message, fds in received:
            self._dispatch(message, fds)

    def _dispatch(self, message: dict[str, Any], fds: list[int]) -> None:
        if "event" in message:
            self._on_event(message)
            return
        future = self._waiting.get(message["seq"])
        if future is None or future.done():
            for fd in fds:
                os.close(fd)
        elif "error" in message:
            future.set_exception(ShimFailed(**message["error"]))
        else:
            future.set_result((message["ok"], fds))


class Zygote:
    """The fork server that creates pod supervisor processes. It is restarted automatically if it dies.

    Start the server before creating any threads.
    """

    def __init__(self, launcher: str = "") -> None:
        """``launcher`` is a program that executes its arguments. Containers inherit its AppArmor profile."""
        self._launcher = launcher
        self._process: Child | None = None
        self._socket: socket.socket | None = None
        self._output: IO[bytes] | None = None
        """The fork server's stderr output during startup, used to explain a failure."""

    def start(self) -> None:
        """Start the fork server, unless it would not be allowed to create namespaces. Raises OSError."""
        if not isolation().is_permitted():
            return
        self._socket, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        with child_end:
            executable, command = interpreter.command()
            if self._launcher:
                executable, command = self._launcher, [self._launcher, executable, *command[1:]]
            self._output = memory_file()
            self._process = Child(
                command,
                executable=executable,
                stdin=child_end.fileno(),
                stdout=STDERR_FD,
                stderr=self._output,
                cwd="/",
                env={},
            )

    def failure(self) -> str:
        """Return an error message if the fork server has failed, and otherwise an empty string."""
        if self._socket is None or self._process is None or self._output is None:
            return ""
        if not has_peer_closed(self._socket.fileno()):
            return ""
        code = self._process.wait()
        if code == -signal.SIGKILL:  # the next request starts another one
            return ""
        return f"the process that starts pods ({sys.executable}) {describe_failure(code, self._output)}"

    def supervisor(self, kind: Kind) -> socket.socket:
        """Fork a new supervisor process, and return a socket connected to it. The caller closes it. Raises OSError."""
        if self._socket is None and not isolation().is_permitted():
            raise PermissionError(NO_CONTAINERS)
        daemon_end, child_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_STREAM)
        with child_end:
            try:
                self._request_fork(kind, child_end)
            except OSError:  # the zygote has died
                self.close()
                self.start()
                with suppress(ConnectionError):  # it has died again; the caller notices that, and asks for the cause
                    self._request_fork(kind, child_end)
        return daemon_end

    def _request_fork(self, kind: Kind, connection: socket.socket) -> None:
        if self._socket is None:
            raise BrokenPipeError
        messages.send(self._socket, {"op": "fork", "kind": kind}, (connection.fileno(),))

    def close(self) -> None:
        """Stop the fork server. Supervisors keep running."""
        if self._socket:
            self._socket.close()
            self._socket = None
        if self._process:
            self._process.wait()
            self._process = None
        if self._output:
            self._output.close()
            self._output = None


class Supervisor:
    """A handle for the process that supervises one pod's containers."""

    def __init__(self, connection: Connection, state: Path, pid: int = 0) -> None:
        self.connection = connection
        self.pid = pid
        self._state = state

    @staticmethod
    async def start(
        zygote: Zygote,
        pod: dict[str, Any],
        state: Path,
        on_event: Callable[[dict[str, Any]], None],
        on_end: Callable[[], None],
    ) -> Supervisor:
        """Start a pod's supervisor, and wait until the pod's namespaces exist. Raises ShimFailed, OSError."""
        kind = {name: pod.get(name) or None for name in KIND}
        with bind_unix(str(state), SOCKET) as listener:
            connection = Connection(zygote.supervisor(kind), on_event, on_end)
            try:
                ok, _ = await connection.request("pod", (listener.fileno(),), pod=pod)
                (state / PID).write_text(str(ok["pid"]))
            except BaseException as err:
                connection.close()
                if isinstance(err, SupervisorExited) and (failure := zygote.failure()):
                    raise ShimFailed("start the supervisor", 0, "", failure) from err
                raise
        return Supervisor(connection, state, int(ok["pid"]))

    @staticmethod
    async def find(
        state: Path, on_event: Callable[[dict[str, Any]], None], on_end: Callable[[], None]
    ) -> tuple[Supervisor, dict[str, Any]] | None:
        """Reconnect to a running supervisor, and return it with the status of its containers.

        Return None if the supervisor is dead. An unresponsive supervisor is killed and counts as dead.
        """
        try:
            sock = connect_unix(str(state), SOCKET)
        except OSError:
            return None
        supervisor = Supervisor(Connection(sock, on_event, on_end), state)
        try:
            async with asyncio.timeout(RECONNECT_TIMEOUT_S):
                ok, _ = await supervisor.connection.request("state")
        except ShimFailed:
            return None
        except TimeoutError:
            log.error("supervisor is not responding; killing it", extra={"state": str(state)})
            supervisor.connection.close()
            await _kill_hung(state)
            return None
        supervisor.pid = int(ok["pid"])
        return supervisor, ok["containers"]

    async def request(self, op: str, fds: Sequence[int] = (), **fields: object) -> Response:
        """Send a request to the supervisor, and return the response. Raises ShimFailed."""
        return await self.connection.request(op, fds, **fields)

    async def kill_containers(self) -> None:
        """Ask the supervisor to kill all its containers, and wait for them to exit. A failure or timeout is logged."""
        try:
            async with asyncio.timeout(STOP_TIMEOUT_S):
                await self.request("stop")
        except (ShimFailed, TimeoutError) as err:
            log.warning("supervisor did not stop its containers", extra={"pid": self.pid, "cause": str(err)})

    async def quit(self) -> None:
        """Ask the supervisor to exit, kill it if necessary, and wait until it is gone."""
        try:
            pidfd = compat.pidfd_open(self.pid)
        except ProcessLookupError:
            self.connection.close()
            return
        try:
            try:
                async with asyncio.timeout(QUIT_TIMEOUT_S):
                    await self.request("quit")
            except ShimFailed, TimeoutError:
                if not _is_supervisor(self.pid, self._state):
                    return  # it was dead already, and another process has its pid
                _kill(pidfd)
            finally:
                self.connection.close()
            await wait_readable(pidfd)
        finally:
            os.close(pidfd)


def _is_supervisor(pid: int, state: Path) -> bool:
    """True if the process is the pod's supervisor, and not a later process with the same pid."""
    try:
        return procfs.name(pid) in (name_of(state.name), SPARE)
    except OSError:
        return False


async def _kill_hung(state: Path) -> None:
    """Kill the supervisor with this state directory, and wait for it to exit."""
    try:
        pid = int((state / PID).read_text())
        pidfd = compat.pidfd_open(pid)
    except OSError, ValueError:
        return
    try:
        if _is_supervisor(pid, state):
            _kill(pidfd)
            await wait_readable(pidfd)
    except OSError:
        pass
    finally:
        os.close(pidfd)


def _kill(pidfd: int) -> None:
    try:
        compat.pidfd_send_signal(pidfd, signal.SIGKILL)
    except ProcessLookupError:
        pass
