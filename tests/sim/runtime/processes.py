"""The first processes of containers, which react to time and to signals as their programs say."""

import asyncio
import signal
import time
from collections.abc import Callable
from itertools import count

from sim.runtime.programs import FOREVER, Program

from knarr.cri_runtime.pod.hooks import Hooks
from knarr.cri_runtime.pod.records import ContainerRecord

KILLED = 128 + signal.SIGKILL
FIRST_PID = 5_000_000
"""This is above the kernel's limit, so a simulated PID never belongs to a real process."""


class Observer(Hooks):
    """Lets invariants see what happens in a runtime. The inherited hooks report creations and removals."""

    def spawned(self, process: Process) -> None:
        """Called when a container's program starts."""

    def signaled(self, process: Process, number: int) -> None:
        """Called before a signal, which may be SIGKILL, reaches a living process."""

    def exited(self, process: Process) -> None:
        """Called when a process has exited, before the runtime learns of it."""

    def executing(self, process: Process, command: list[str]) -> list[str]:
        """Called for each exec in a container. Return the command to run, which lets a test decide the result."""
        return command


class Process:
    """The first process of a container. ``exit_code`` is None while it runs."""

    def __init__(self, kernel: Kernel, pid: int, record: ContainerRecord, program: Program, is_init: bool) -> None:
        self.pid = pid
        self.record = record
        self.config = record.message
        self.program = program
        self.started_at = time.time_ns()
        self.finished_at = 0
        self.exit_code: int | None = None
        self.gone = asyncio.Event()
        self.on_exit: list[Callable[[], None]] = []
        self._kernel = kernel
        self._is_init = is_init
        self._loop = asyncio.get_running_loop()
        self._timer: asyncio.TimerHandle | None = None
        self._is_stopping = False
        self._is_dying = False
        self._is_frozen = False
        self._after_thaw: list[Callable[[], None]] = []
        if program.runs_s != FOREVER:
            self._exit_after(program.runs_s, program.code)

    def signal(self, number: int) -> None:
        """Send a signal. Any simulated process may call this."""
        if self.exit_code is None:
            self._kernel.observer.signaled(self, number)
            self._deliver(number)

    def crash(self, code: int) -> None:
        """Make the process exit with ``code``, whatever its program says."""
        if self.exit_code is None and not self._is_dying:
            self._is_dying = True
            self._exit_after(0, code)

    def freeze(self) -> None:
        """Pause the process. Until it is thawed, only SIGKILL can end it."""
        self._is_frozen = True

    def thaw(self) -> None:
        """Let the process continue, and handle the signals that it got while it was frozen."""
        self._is_frozen = False
        while self._after_thaw:
            self._loop.call_soon(self._after_thaw.pop(0))

    def _deliver(self, number: int) -> None:
        if number == signal.SIGKILL:
            self.crash(KILLED)
        elif self._is_frozen:
            self._after_thaw.append(lambda: self._deliver(number))
        elif number == signal.SIGTERM and self.program.stops_s is not None:
            if not (self._is_stopping or self._is_dying):
                self._is_stopping = True
                self._exit_after(self.program.stops_s, self.program.stop_code)
        elif not self._is_init:  # the kernel drops a signal for which PID 1 has no handler
            self.crash(128 + number)

    def _exit_after(self, seconds: float, code: int) -> None:
        if self._timer:
            self._timer.cancel()
        self._timer = self._loop.call_later(seconds + self._kernel.delay(), self._exit, code)

    def _exit(self, code: int) -> None:
        if self._is_frozen and not self._is_dying:
            self._after_thaw.append(lambda: self._exit(code))
        elif self.exit_code is None:
            self.exit_code = code
            self.finished_at = time.time_ns()
            del self._kernel.processes[self.pid]
            self._kernel.observer.exited(self)
            for callback in self.on_exit:
                callback()
            self.gone.set()


class Kernel:
    """The living processes of a node, by PID. ``delay`` returns how many seconds the next piece of work takes."""

    def __init__(self, observer: Observer, delay: Callable[[], float]) -> None:
        self.observer = observer
        self.delay = delay
        self.processes: dict[int, Process] = {}
        self.pids = count(FIRST_PID)

    async def work(self) -> None:
        """Take the time that a system call, a disk or another process needs."""
        await asyncio.sleep(self.delay())

    def spawn(self, record: ContainerRecord, program: Program, is_init: bool) -> Process:
        """Start a container's program. ``is_init`` says whether it is the first process of its PID namespace."""
        process = Process(self, next(self.pids), record, program, is_init)
        self.processes[process.pid] = process
        self.observer.spawned(process)
        return process

    def of_container(self, container_id: str) -> Process | None:
        """Return the process of a container, or None if the container is not running."""
        return next((process for process in self.processes.values() if process.record.id == container_id), None)
