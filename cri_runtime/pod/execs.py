"""Runs commands in containers, attaches to containers, and connects to ports of pods."""

import asyncio
import errno
import fcntl
import os
import secrets
import signal
import socket
from collections.abc import Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from knarr.concurrency.tasks import background
from knarr.cri_runtime.pod import lifecycle
from knarr.cri_runtime.pod.errors import (
    ExecTimeout,
    InvalidConfig,
    ShimFailed,
    StartFailed,
    SupervisorExited,
    WrongState,
)
from knarr.cri_runtime.pod.extensions import ExecOptions
from knarr.cri_runtime.pod.keep_id import accounts
from knarr.cri_runtime.pod.shim_client import Supervisor
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox
from knarr.cri_runtime.pod.users import UserRequest, read_tables, resolve
from knarr.cri_runtime.session import discard
from knarr.cri_runtime.shim.spawn import set_size
from knarr.cri_runtime.shim.supervisor import NETNS
from knarr.linux.constants import F_GETPIPE_SZ
from knarr.network.cluster_addresses import addresses

OUTPUT_MAX = 16 << 20
"""The maximum number of bytes that ExecSync keeps from each output stream. The rest is discarded."""
RESPONSE_MAX = OUTPUT_MAX - 4096
"""The maximum combined size of stdout and stderr in a response. CRI clients reject messages above 16 MiB."""
CHUNK_BYTES = 64 << 10
KILLED = 128 + signal.SIGKILL
DEFAULT_OPTIONS = ExecOptions()
"""The options for a plain CRI exec, which runs with the same settings as the container's main process."""


@dataclass(frozen=True)
class Result:
    """The output and exit code of a command."""

    stdout: bytes
    stderr: bytes
    exit_code: int


@dataclass(frozen=True)
class Command:
    """A command that is ready to run in a container."""

    directory: str
    """The container's directory."""
    process: dict[str, Any]
    """Overrides for the settings of the container's main process. ``env`` extends the existing environment."""
    size: tuple[int, ...]
    """The terminal's (width, height), or an empty tuple if unknown."""
    stays: bool
    """Whether the command keeps running when the runtime daemon exits."""


class Collector:
    """Reads a pipe until EOF, keeping the first 16 MiB."""

    def __init__(self, fd: int) -> None:
        os.set_blocking(fd, False)
        self._fd = fd
        self._loop = asyncio.get_running_loop()
        self._buffered = bytearray()
        self._loop.add_reader(fd, self._read)

    def _read(self) -> int:
        try:
            data = os.read(self._fd, CHUNK_BYTES)
        except BlockingIOError:
            return 0
        if not data:
            self._loop.remove_reader(self._fd)
        self._buffered += data[: OUTPUT_MAX - len(self._buffered)]
        return len(data)

    def finish(self) -> bytes:
        """Read any pending data, close the pipe, and return the collected output."""
        # A background process may keep writing, so read at most the pipe's capacity and do not wait for EOF.
        remaining = fcntl.fcntl(self._fd, F_GETPIPE_SZ)
        while remaining > 0 and (taken := self._read()):
            remaining -= taken
        self._loop.remove_reader(self._fd)
        os.close(self._fd)
        return bytes(self._buffered)


def truncate_output(stdout: bytes, stderr: bytes) -> tuple[bytes, bytes]:
    """Truncate stdout and stderr to fit in one response. stderr is cut first, but may use up to half the space."""
    stderr = stderr[: max(RESPONSE_MAX - len(stdout), RESPONSE_MAX // 2)]
    return stdout[: RESPONSE_MAX - len(stderr)], stderr


class Execs:
    """Operations on running containers: exec, attach and port-forward."""

    def __init__(self, runtime: RuntimeState) -> None:
        self._runtime = runtime
        self._null = os.open("/dev/null", os.O_RDONLY | os.O_CLOEXEC)
        self._namespaces = ThreadPoolExecutor(1, thread_name_prefix="port-forward")

    def close(self) -> None:
        """Close the descriptor and the thread that this object owns."""
        os.close(self._null)
        self._namespaces.shutdown()

    async def sync(
        self, name: str, command: list[str], timeout_s: float, options: ExecOptions = DEFAULT_OPTIONS
    ) -> Result:
        """Run a command in a container and wait for its result. A ``timeout_s`` of 0 means no limit.

        Raises NotFound, WrongState, InvalidConfig, StartFailed, ExecTimeout.
        """
        container, sandbox = self._require_running(name, command)
        prepared = await self._prepare(container, command, False, options)
        stdout_read, stdout_write = os.pipe2(os.O_CLOEXEC)
        stderr_read, stderr_write = os.pipe2(os.O_CLOEXEC)
        outputs = Collector(stdout_read), Collector(stderr_read)
        process = Process(sandbox, secrets.token_hex(8))
        try:
            try:
                await process.start(container, prepared, (self._null, stdout_write, stderr_write))
            finally:
                os.close(stdout_write)
                os.close(stderr_write)
            async with asyncio.timeout(timeout_s or None):
                code = await process.wait()
        except TimeoutError:
            await self._runtime.operations.run(process.kill())
            raise ExecTimeout(f"command {command[0]!r} timed out after {timeout_s:g} s and was killed") from None
        except asyncio.CancelledError:
            await self._runtime.operations.run(process.kill())
            raise
        finally:
            process.forget()
            stdout, stderr = (output.finish() for output in outputs)
        return Result(*truncate_output(stdout, stderr), code)

    def require_running(self, name: str) -> Container:
        """Look up a running container by ID or ID prefix. Raises NotFound, WrongState."""
        container = self._runtime.container(name)
        lifecycle.require_running(container.record)
        return container

    def _require_running(self, name: str, command: list[str]) -> tuple[Container, Sandbox]:
        if not command:
            raise InvalidConfig("cmd", "must name a program")
        container = self.require_running(name)
        return container, self._runtime.sandbox(container.record.sandbox_id)

    async def _prepare(self, container: Container, command: list[str], tty: bool, options: ExecOptions) -> Command:
        """Prepare ``command`` to run like the container's first process, except for ``options``. Raises
        InvalidConfig for an unknown user."""
        home = self._runtime.container_home(container.record.id)
        env = ["TERM=xterm"] if tty and not container.record.tty else []
        added = [*options.env, *command[: options.env_words]]
        command = command[options.env_words :]
        if not command:
            raise InvalidConfig("cmd", "must name a program")
        process: dict[str, Any] = {"args": command}
        if options.user:
            lower = await self._runtime.images.lower_dirs(container.record.image_id)
            if (home / accounts.LAYER).exists():
                lower = [home / accounts.LAYER, *lower]
            name, _, group = options.user.partition(":")
            passwd, groups = read_tables([home / "upper", *lower])
            user = resolve(UserRequest(name, group, merge=not group), passwd, groups)
            env.append(f"HOME={user.home}")
            process |= {"uid": user.uid, "gid": user.gid, "groups": [*user.groups]}
        if options.cwd:
            process |= {"cwd": options.cwd, "stays_out": True}  # unlike the first process, do not create it
        if options.privileged:
            process |= dict.fromkeys(("bounding", "effective", "permitted"), self._runtime.available_capabilities)
            process["apparmor"] = ""
        return Command(str(home), {**process, "env": [*env, *added]}, options.size, options.stays)

    async def open(
        self,
        name: str,
        command: list[str],
        *,
        tty: bool,
        stdin: bool,
        stdout: bool,
        stderr: bool,
        options: ExecOptions = DEFAULT_OPTIONS,
    ) -> ExecSession:
        """Start a command in a container, and return a session for its standard streams.

        Raises NotFound, WrongState, InvalidConfig, StartFailed.
        """
        container, sandbox = self._require_running(name, command)
        prepared = await self._prepare(container, command, tty, options)
        process = Process(sandbox, secrets.token_hex(8))
        if tty:
            master = await process.start(container, prepared, ())
            os.set_blocking(master, False)
            ends = (master if stdin else None, master if stdout else None, None)
            return ExecSession(self._runtime, process, ends, master, options.ends_with_client)
        daemon_ends, process_ends = _pipes((stdin, stdout, stderr))
        try:
            await process.start(container, prepared, process_ends)
        except BaseException:
            _close_all(fd for fd in daemon_ends if fd is not None)
            process.forget()
            raise
        finally:
            _close_all(process_ends)
        return ExecSession(self._runtime, process, daemon_ends, -1, options.ends_with_client)

    async def attach(
        self, name: str, *, stdin: bool, stdout: bool, stderr: bool, patient: bool = False
    ) -> AttachSession:
        """Attach to a running container's streams, without replaying earlier output.

        If ``patient`` is true, the container's writes block when the client is slow. Raises NotFound, WrongState,
        ShimFailed.
        """
        container = self.require_running(name)
        sandbox = self._runtime.sandbox(container.record.sandbox_id)
        tty = container.record.tty
        requested = (stdout, stderr and not tty)
        reads, writes = _output_pipes(requested)
        want_input = tty or (stdin and container.record.stdin)  # a resize needs the terminal
        fields = {"stdout": requested[0], "stderr": requested[1], "stdin": want_input, "patient": patient}
        try:
            ok, fds = await sandbox.require_supervisor().request(
                "attach", writes, container=container.record.id, **fields
            )
        except BaseException:
            _close_all(fd for fd in reads if fd is not None)
            raise
        finally:
            _close_all(writes)
        control = fds[0] if fds else -1
        if control >= 0:
            os.set_blocking(control, False)
        ends = (control if stdin and control >= 0 else None, *reads)
        return AttachSession(container, ends, control if control >= 0 else -1, bool(ok["terminal"]))

    def attach_early(self, container: Container, *, stdout: bool, stderr: bool) -> AttachSession:
        """Attach to a container's output before the container starts, so that no output is lost.

        The container's writes block when the client is slow, so the caller must close a session that no client uses.
        """
        if container.early_pipes:
            raise WrongState(f'container "{container.record.id[:13]}" already has a client waiting for its start')
        requested = (stdout, stderr and not container.record.tty)
        reads, writes = _output_pipes(requested)
        names = [name for name, want in zip(("stdout", "stderr"), requested, strict=True) if want]
        container.early_pipes = dict(zip(names, writes, strict=True))
        return AttachSession(container, (None, *reads), -1, False)

    async def dial(self, sandbox_name: str, port: int) -> socket.socket:
        """Connect to a port inside the pod, trying 127.0.0.1 and then ::1. Raises NotFound, WrongState, OSError."""
        sandbox = self._runtime.sandbox(sandbox_name)
        lifecycle.require_ready(sandbox.record)
        records = (container.record for container in self._runtime.containers_of(sandbox.record.id))
        if self._runtime.claims.hides_port(records, port):
            raise OSError(errno.EACCES, f"the pod is intercepted, and port {port} is not one of its workload's ports")
        netns = self._runtime.sandbox_state(sandbox.record.id) / NETNS
        is_on_host = sandbox.record.host_network and self._runtime.host_network is None
        path = None if is_on_host else netns
        loop = asyncio.get_running_loop()
        failure: OSError | None = None
        for family, address in ((socket.AF_INET, "127.0.0.1"), (socket.AF_INET6, "::1")):
            try:
                with ExitStack() as on_error:
                    connection, server = await loop.run_in_executor(
                        self._namespaces, _socket_in, path, family, address, port
                    )
                    on_error.enter_context(connection)
                    await loop.sock_connect(connection, server)
                    on_error.pop_all()
                return connection
            except OSError as err:
                failure = failure or err
        raise OSError(
            failure.errno if failure else errno.ECONNREFUSED,
            f"cannot reach port {port} in pod sandbox {sandbox.record.id[:13]}: {failure}",
        )


class Process:
    """A process that the pod's supervisor runs in a container for an exec."""

    def __init__(self, sandbox: Sandbox, name: str) -> None:
        self._sandbox = sandbox
        self._name = name
        self.pid = 0
        self._supervisor: Supervisor | None = None
        self._exit: asyncio.Future[int] = asyncio.get_running_loop().create_future()
        sandbox.execs[name] = self._exit

    async def start(self, container: Container, command: Command, streams: tuple[int, ...]) -> int:
        """Start the command with the given stdio descriptors, or with a terminal if ``streams`` is empty.

        Return the terminal's master descriptor, or -1 if there is no terminal. Raises StartFailed.
        """
        self._supervisor = self._sandbox.require_supervisor()
        fields: dict[str, Any] = {"tty": not streams, **vars(command)}
        try:
            ok, received = await self._supervisor.request(
                "exec", streams, exec=self._name, container=container.record.id, **fields
            )
        except ShimFailed as err:
            self.forget()
            text = f"cannot run {command.process['args'][0]!r} in the container: {err}"
            raise StartFailed(text, err.step, err.errno) from err
        self.pid = ok["pid"]
        return received[0] if received else -1

    async def wait(self) -> int:
        """Wait for the process to exit, and return its exit code. If the pod dies, the process counts as killed."""
        assert self._supervisor is not None
        return await asyncio.shield(self._exit)

    @property
    def ended(self) -> bool:
        """True once the process has exited."""
        return self._exit.done()

    async def kill(self) -> None:
        """Kill the process and wait for it to exit. Idempotent."""
        if self._exit.done() or self._supervisor is None:
            return
        try:
            await self._supervisor.request("signal", target=self._name, signal=int(signal.SIGKILL))
            await self._exit
        except SupervisorExited, ShimFailed:
            pass

    def forget(self) -> None:
        """Ignore the exit of the process from now on. Idempotent."""
        self._sandbox.execs.pop(self._name, None)


class Session:
    """The streams of a process, as non-blocking descriptors that the session owns."""

    def __init__(self, ends: tuple[int | None, int | None, int | None], terminal: int) -> None:
        self.stdin: int | None = ends[0]
        self.stdout: int | None = ends[1]
        self.stderr: int | None = ends[2]
        self.tty: bool = terminal >= 0
        self.detaches_at_eof = False
        self._terminal = terminal

    def resize(self, width: int, height: int) -> None:
        """Set the terminal's size, in characters."""
        set_size(self._terminal, (width, height))

    def close_stdin(self) -> None:
        """Close stdin. Does nothing for a terminal, whose one descriptor also carries the output."""
        if self.stdin is not None and self.stdin != self._terminal:
            os.close(self.stdin)
            self.stdin = None

    def close(self) -> None:
        """Close the descriptors that are still open. Idempotent."""
        _close_all({fd for fd in (self.stdin, self.stdout, self.stderr, self._terminal) if fd is not None and fd >= 0})
        self.stdin = self.stdout = self.stderr = None
        self._terminal = -1

    def hang_up(self) -> None:
        """Close the session. The container's terminal stays open, because the pod's supervisor also has it open."""
        self.close()


class ExecSession(Session):
    """The standard streams of an exec command.

    As in containerd and Docker, the command keeps running after the session is closed, unless ``kills`` is true. Its
    further output is discarded, and its terminal stays open until it exits.
    """

    def __init__(
        self,
        runtime: RuntimeState,
        process: Process,
        ends: tuple[int | None, int | None, int | None],
        terminal: int,
        kills: bool = False,
    ) -> None:
        super().__init__(ends, terminal)
        self._runtime = runtime
        self._process = process
        self._kills = kills
        self.pid = process.pid
        self._closed = False

    async def wait(self) -> int:
        """Wait for the command to exit, and return its exit code."""
        return await self._process.wait()

    def close(self) -> None:
        """Close stdin now, and close the other streams once the command has exited."""
        if not self._closed:
            self._closed = True
            self.close_stdin()
            if self._process.ended or self._runtime.spawn(self._finish()) is None:
                self._release()

    def hang_up(self) -> None:
        """Close the command's terminal now, and send SIGHUP to its processes."""
        if self.tty and not self._closed:
            self._closed = True
            if not self._process.ended:
                _hang_up_jobs(self.pid)
            self._release()
        self.close()

    async def _finish(self) -> None:
        outputs = {fd for fd in (self.stdout, self.stderr, self._terminal) if fd is not None and fd >= 0}
        try:
            async with background(*map(discard, outputs)):
                await (self._process.kill() if self._kills else self._process.wait())
        finally:
            self._release()

    def _release(self) -> None:
        super().close()
        self._process.forget()


def _hang_up_jobs(leader: int) -> None:
    """Send SIGHUP to the other processes in a command's session. Shells such as dash do not pass the signal on."""
    for pid in (int(path.name) for path in Path("/proc").iterdir() if path.name.isdigit()):
        with suppress(ProcessLookupError, PermissionError):
            if pid != leader and os.getsid(pid) == leader:
                os.kill(pid, signal.SIGHUP)


class AttachSession(Session):
    """The standard streams of an attached container."""

    def __init__(
        self, container: Container, ends: tuple[int | None, int | None, int | None], control: int, tty: bool
    ) -> None:
        super().__init__(ends, control if tty else -1)
        self.tty = tty
        self.detaches_at_eof = self.stdin is not None and (tty or not container.record.message.stdin_once)
        self._container = container

    def close(self) -> None:
        """Detach from the container without stopping it."""
        super().close()
        self._container.close_early()

    async def wait(self) -> int:
        """Wait for the container to exit, and return its exit code."""
        await self._container.exited.wait()
        return self._container.record.status.exit_code


def _pipes(
    requested: tuple[bool, bool, bool],
) -> tuple[tuple[int | None, int | None, int | None], tuple[int, int, int]]:
    """Create pipes for stdin, stdout and stderr, and return (the runtime's ends, the process's ends).

    For a stream that is not requested, the runtime gets None and the process gets /dev/null.
    """
    daemon_ends: list[int | None] = []
    process_ends: list[int] = []
    for index, want in enumerate(requested):
        if not want:
            daemon_ends.append(None)
            process_ends.append(os.open("/dev/null", os.O_RDWR | os.O_CLOEXEC))
            continue
        read, write = os.pipe2(os.O_CLOEXEC)
        daemon_end, process_end = (write, read) if index == 0 else (read, write)
        os.set_blocking(daemon_end, False)
        daemon_ends.append(daemon_end)
        process_ends.append(process_end)
    return (daemon_ends[0], daemon_ends[1], daemon_ends[2]), (process_ends[0], process_ends[1], process_ends[2])


def _output_pipes(requested: tuple[bool, bool]) -> tuple[tuple[int | None, int | None], list[int]]:
    reads: list[int | None] = []
    writes: list[int] = []
    for want in requested:
        if not want:
            reads.append(None)
            continue
        read, write = os.pipe2(os.O_CLOEXEC)
        os.set_blocking(read, False)
        reads.append(read)
        writes.append(write)
    return (reads[0], reads[1]), writes


def _close_all(fds: Iterable[int]) -> None:
    for fd in list(fds):
        os.close(fd)


def _socket_in(netns: Path | None, family: int, ip: str, port: int) -> tuple[socket.socket, tuple[str, int]]:
    """Create a socket in a pod's network or else in the host's, and return it with the address to connect it to.

    Call this in a dedicated thread, as it may switch namespaces.
    """
    with addresses().entered(netns) if netns else nullcontext(), ExitStack() as on_error:
        sock = on_error.enter_context(socket.socket(family, socket.SOCK_STREAM))
        sock.setblocking(False)
        server = addresses().route(sock, ip, port)
        on_error.pop_all()
    return sock, server
