"""One run of a scenario: its processes, its trace and its verdict."""

import gc
import logging
import random
import re
import traceback
from collections import Counter
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, chdir, contextmanager
from pathlib import Path
from typing import Any
from unittest import mock

from sim.world import directories, edges
from sim.world.faults import Faults
from sim.world.process import Main, Process, Supervised
from sim.world.sockets import Network
from sim.world.timeline import START_S, Timeline

from knarr.concurrency.stacks import format_tasks
from knarr.processes.process import _fields as log_fields

Scenario = Callable[["World"], Coroutine[Any, Any, None]]

DEADLINE_S = 3 * 3600
"""The virtual time after which a scenario counts as stuck."""


class World:
    """Everything that a seed determines."""

    directory = Path("/proc/self/cwd")
    """An empty directory for the run's files. This name for it is the same in every run, and so are hashes of it."""

    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.random = random.Random(str(seed))
        self.counts: Counter[str] = Counter()
        self.timeline = Timeline()
        self.faults = Faults(self.random, self.counts)
        self.network = Network(self.timeline, self.faults)
        self.processes: list[Process] = []
        self.running: Process | None = None
        self.crashes: dict[str, Callable[[Process], object]] = {}
        """The function that kills a process after a call, by the name of each process that may crash."""
        self.trace: list[str] = []
        self.failure = ""
        self.cleanups = ExitStack()
        self._allowed_logs: list[str] = []

    @property
    def now(self) -> float:
        """The monotonic time."""
        return self.timeline.now

    def run(self, scenario: Scenario) -> None:
        """Run a scenario until it returns, or until the first failure."""
        edges.world = self
        random.seed(self.random.random())
        with self.cleanups:
            self._real_directory = self.cleanups.enter_context(directories.create())
            self.cleanups.enter_context(chdir(self._real_directory))
            logging.basicConfig(handlers=[_Log(self._on_log)], force=True)
            logging.getLogger("knarr").setLevel(logging.INFO)
            main = self.spawn("scenario", lambda: scenario(self))
            self.timeline.after(DEADLINE_S, lambda: self.fail(f"the scenario is stuck\n{format_tasks(main.tasks())}"))
            try:
                while main.is_alive and not self.failure:
                    self.timeline.run_next()
            except (Exception, SystemExit) as err:
                self.fail("an error ended the run", err)
            self._remains = [process.tasks() for process in self.processes]
            gc.collect()  # asyncio logs an error that nobody has read only when its task is collected

    def spawn(self, name: str, main: Main, exits_with: tuple[type[Exception], ...] = ()) -> Process:
        """Start a process. An error from ``main`` fails the run, unless it is one of ``exits_with``."""
        self.note(f"{name} starts")
        self.processes.append(Process(self, name, main, exits_with))
        return self.processes[-1]

    def supervise(self, name: str, main: Main, exits_with: tuple[type[Exception], ...] = ()) -> Supervised:
        """Like :meth:`spawn`, but start the process again within two seconds whenever it has ended."""
        return Supervised(self, lambda: self.spawn(name, main, exits_with))

    @contextmanager
    def acting_as(self, process: Process) -> Iterator[None]:
        """Attribute the block to a process, although it runs outside that process's loop."""
        outer = self.running
        self.running = process
        try:
            yield
        finally:
            self.running = outer
            process.wake()

    def after_call(self, name: str, call: str, share: float) -> None:
        """Report that a call of the named process has taken effect. In ``share`` of the runs, the process may crash.

        The crash comes either before the process learns the result, or within its next few steps.
        """
        if name not in self.crashes or not self.faults.is_aimed_at("crash after a call", call, share):
            return
        process = next(process for process in reversed(self.processes) if process.name == name)

        def crash() -> None:
            if process.is_alive and not self.faults.have_ended:
                self.note(f"{name} crashes after {call}")
                self.crashes[name](process)

        if steps := self.random.choice([0, 0, 0, 0, 2, 4]):
            process.after_steps(steps, crash)
        else:
            self.timeline.after(0, crash)

    def patch(self, owner: object, name: str, value: object) -> None:
        """Replace an attribute until the run ends."""
        self.cleanups.enter_context(mock.patch.object(owner, name, value))

    def jump_clock(self, seconds: float) -> None:
        """Set the wall clock forward or back. The monotonic clock does not change."""
        self.note(f"the clock jumps by {seconds:.0f} s")
        self.timeline.wall_offset_s += seconds

    def note(self, text: str) -> None:
        """Add a line to the trace, which ends at the first failure."""
        if not self.failure:
            actor = self.running.name if self.running else "-"
            self.trace.append(f"{self.now - START_S:9.4f}  {actor:<14} {text.replace(self._real_directory, '.')}")

    def count(self, kind: str) -> None:
        """Count an event, so that a test can check that the runs have included it."""
        self.counts[kind] += 1

    def check(self, condition: object, message: str) -> None:
        """Fail the run unless ``condition`` holds."""
        if not condition:
            self.fail(message)

    def fail(self, message: str, error: BaseException | None = None) -> None:
        """Fail the run. This raises nothing, because the code under test could catch it. Only the first call counts."""
        if error is not None:
            message += "\n" + "".join(traceback.format_exception(error))
        self.failure = self.failure or message

    def allow_log(self, pattern: str) -> None:
        """Accept the logged errors whose line in the trace matches a regular expression. All others fail the run."""
        self._allowed_logs.append(pattern)

    def _on_log(self, record: logging.LogRecord) -> None:
        error = record.exc_info[1] if record.exc_info else None
        fields = log_fields(record) | ({"exception": repr(error)} if error else {})
        line = f"{record.levelname} {record.getMessage()}" + "".join(f" {key}={value}" for key, value in fields.items())
        is_error = record.levelno >= logging.ERROR or error is not None
        if is_error and not any(re.search(pattern, line) for pattern in self._allowed_logs):
            self.fail(f"{self.running.name if self.running else record.name} logged: {line}", error)
        self.note(line)


class _Log(logging.Handler):
    def __init__(self, emit: Callable[[logging.LogRecord], None]) -> None:
        super().__init__()
        self.emit = emit
