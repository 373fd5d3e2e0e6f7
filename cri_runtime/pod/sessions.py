"""The processes that an exec starts, and the standard streams of an exec or of an attached container."""

import asyncio
import os
import signal
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from knarr.concurrency.tasks import background
from knarr.cri_runtime.pod.errors import (
    ShimFailed,
    StartFailed,
    SupervisorExited,
)
from knarr.cri_runtime.pod.shim_client import Supervisor
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox
from knarr.cri_runtime.session import discard
from knarr.cri_runtime.shim.spawn import set_size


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
        close_all({fd for fd in (self.stdin, self.stdout, self.stderr, self._terminal) if fd is not None and fd >= 0})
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


def open_pipes(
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


def open_output_pipes(requested: tuple[bool, bool]) -> tuple[tuple[int | None, int | None], list[int]]:
    """Create the requested pipes for stdout and stderr, and return (the reading ends, the writing ends)."""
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


def close_all(fds: Iterable[int]) -> None:
    for fd in list(fds):
        os.close(fd)
