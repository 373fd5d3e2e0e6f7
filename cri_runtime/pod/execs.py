"""Runs commands in containers, attaches to containers, and connects to ports of pods."""

import asyncio
import errno
import os
import secrets
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from pathlib import Path
from typing import Any

from knarr.cri_runtime.pod import lifecycle
from knarr.cri_runtime.pod.errors import (
    ExecTimeout,
    InvalidConfig,
    WrongState,
)
from knarr.cri_runtime.pod.exec_output import Collector, Result, truncate_output
from knarr.cri_runtime.pod.extensions import ExecOptions
from knarr.cri_runtime.pod.keep_id import accounts
from knarr.cri_runtime.pod.sessions import (
    AttachSession,
    Command,
    ExecSession,
    Process,
    close_all,
    open_output_pipes,
    open_pipes,
)
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox
from knarr.cri_runtime.pod.users import UserRequest, read_tables, resolve
from knarr.cri_runtime.shim.supervisor import NETNS
from knarr.network.cluster_addresses import addresses

DEFAULT_OPTIONS = ExecOptions()
"""The options for a plain CRI exec, which runs with the same settings as the container's main process."""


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
        daemon_ends, process_ends = open_pipes((stdin, stdout, stderr))
        try:
            await process.start(container, prepared, process_ends)
        except BaseException:
            close_all(fd for fd in daemon_ends if fd is not None)
            process.forget()
            raise
        finally:
            close_all(process_ends)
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
        reads, writes = open_output_pipes(requested)
        want_input = tty or (stdin and container.record.stdin)  # a resize needs the terminal
        fields = {"stdout": requested[0], "stderr": requested[1], "stdin": want_input, "patient": patient}
        try:
            ok, fds = await sandbox.require_supervisor().request(
                "attach", writes, container=container.record.id, **fields
            )
        except BaseException:
            close_all(fd for fd in reads if fd is not None)
            raise
        finally:
            close_all(writes)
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
        reads, writes = open_output_pipes(requested)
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
