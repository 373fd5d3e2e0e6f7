"""A simulated process, which has its own event loop, and which can stall, stop or crash."""

import asyncio
import contextvars
import math
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from sim.world.loop import Loop

from knarr.concurrency import cancellation, progress

if TYPE_CHECKING:
    from sim.world.world import World

Main = Callable[[], Coroutine[Any, Any, object]]

ITERATION_S = 0.00002
PREEMPTION_CHANCE = 0.1
"""How often a process loses the CPU between two iterations, so that I/O events arrive amid a chain of callbacks."""
PRIVATE_GLOBALS = [(cancellation, "_protected_steps", set), (progress, "_open", dict)]
"""The global variables of which each process needs its own copy."""


class Process:
    """Runs ``main``. An error from it fails the run, unless it is one of ``exits_with``."""

    def __init__(self, world: World, name: str, main: Main, exits_with: tuple[type[Exception], ...] = ()) -> None:
        self.name = name
        self.is_alive = True
        self.stalled_until = 0.0
        self.on_exit: list[Callable[[], object]] = []
        self.latest_jobs: dict[object, Any] = {}
        """The latest job of each executor that has a single thread."""
        self._world = world
        self._exits_with = exits_with
        self._globals = [(module, variable, new()) for module, variable, new in PRIVATE_GLOBALS]
        self._wakes_at = math.inf
        self._steps = 0
        self._actions: dict[int, list[Callable[[], object]]] = {}
        self._is_terminating = False
        self.loop = Loop(name, world.network, self.wake)
        self._main = self.loop.create_task(main(), name=name, context=contextvars.Context())
        self._main.add_done_callback(self._on_return)

    def tasks(self) -> list[asyncio.Task[Any]]:
        """Return the unfinished tasks, ordered by their functions' names."""
        return sorted(asyncio.all_tasks(self.loop), key=lambda task: getattr(task.get_coro(), "__qualname__", ""))

    def stall(self, seconds: float) -> None:
        """Stop the process and its threads for a while, as SIGSTOP does."""
        self._world.note(f"{self.name} stalls for {seconds:.2f} s")
        self.stalled_until = max(self.stalled_until, self._world.now + seconds)

    def terminate(self) -> None:
        """Cancel the main task, as a component does when it gets SIGTERM."""
        if self.is_alive and not self._is_terminating:
            self._is_terminating = True
            self._world.note(f"{self.name} gets SIGTERM")
            self.loop.deliver(self._main.cancel)

    def kill(self) -> None:
        """End the process without running any of its cleanup, as SIGKILL does."""
        self._exit("is killed")

    def disconnect(self) -> None:
        """Reset all connections of the process."""
        self._world.note(f"{self.name} loses its connections")
        self._world.network.disconnect(self.loop)

    def after_steps(self, steps: int, action: Callable[[], object]) -> None:
        """Call ``action`` after some more iterations. Unlike a timer, this hits the process while it is at work."""
        self._actions.setdefault(self._steps + max(steps, 1), []).append(action)

    def wake(self) -> None:
        """Let the loop run soon, unless it is running now."""
        if self._world.running is not self:
            self._run_at(self._world.now)

    def _on_return(self, task: asyncio.Task[Any]) -> None:
        if task.cancelled():
            self._world.check(self._is_terminating, f"{self.name} raised CancelledError, but nobody canceled it")
        elif (error := task.exception()) is not None:
            _, unexpected = BaseExceptionGroup("", [error]).split(self._exits_with)
            if unexpected is not None:
                self._world.fail(f"{self.name} raised an error", error)
            self._world.note(f"error: {error}")
        self._exit("exits")

    def _exit(self, how: str) -> None:
        if not self.is_alive:
            return
        self.is_alive = False
        self._world.note(f"{self.name} {how}")
        self._remains = self.tasks()  # collecting a task would run its ``finally`` blocks
        self._world.network.release(self.loop)
        for callback in self.on_exit:
            callback()

    def _run_at(self, when: float) -> None:
        if when < self._wakes_at:
            self._wakes_at = when
            # Waking takes a moment, during which more events can arrive for the same iteration.
            self._world.timeline.at(when + self._world.faults.latency() / 4, self._run, when)

    def _run(self, planned_at: float) -> None:
        if planned_at != self._wakes_at or not self.is_alive:
            return
        self._wakes_at = math.inf
        if self._world.now >= self.stalled_until:
            for module, variable, value in self._globals:
                setattr(module, variable, value)
            self._world.running = self
            self.loop.iterate(self._finish_step)
            self._world.running = None
        self._run_at(max(self.loop.next_due(), self.stalled_until))

    def _finish_step(self) -> bool:
        """Count an iteration, and return whether the process keeps the CPU."""
        timeline = self._world.timeline
        timeline.now += ITERATION_S
        self._steps += 1
        for action in self._actions.pop(self._steps, ()):
            action()
        return self.is_alive and timeline.now >= self.stalled_until and self._world.random.random() > PREEMPTION_CHANCE


class Supervised:
    """Starts a process again whenever it has ended, as the cluster's supervisor does. ``process`` is the latest one."""

    def __init__(self, world: World, start: Callable[[], Process]) -> None:
        self._world = world
        self._start = start
        self.restarts = True
        self._restart()

    def _restart(self) -> None:
        if self.restarts:
            self.process = self._start()
            self.process.on_exit.append(self._restart_later)

    def _restart_later(self) -> None:
        self._world.timeline.after(self._world.random.uniform(0.1, 2), self._restart)
