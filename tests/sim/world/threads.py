"""Runs the work of threads without threads. Each function runs in one piece, at a time that the seed chooses."""

import asyncio
import contextvars
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Any

if TYPE_CHECKING:
    from sim.world.world import World


class Job(Future[Any]):
    """A call in a thread. It takes effect after one delay, and its caller learns of that after another."""

    def __init__(self, world: World, function: Callable[[], Any], previous: Job | None = None) -> None:
        super().__init__()
        self._world = world
        self._process = world.running
        self._previous = previous
        self._name = _name_of(function)
        self._stages = [self._begin, lambda: self._call(function), self._report]
        if previous is None or previous.done():
            self._advance()  # a thread is free, so it is already too late to cancel the job
        else:
            previous.add_done_callback(lambda _: self._advance_later())

    def result(self, timeout: float | None = None) -> Any:
        """Block the caller's loop until the job is done, which means running the job now."""
        self._finish()
        return super().result()

    def _finish(self) -> None:
        while self._stages and not self.done():
            self._stages.pop(0)()

    def _advance_later(self) -> None:
        faults = self._world.faults
        self._world.timeline.after(faults.delay("slow thread") + faults.slowness(self._name), self._advance)

    def _advance(self) -> None:
        if not self._stages or self.done() or not self._process.is_alive:
            return
        if self._world.now < self._process.stalled_until:
            self._world.timeline.at(self._process.stalled_until, self._advance_later)
            return
        self._stages.pop(0)()
        if self._stages:
            self._advance_later()

    def _begin(self) -> None:
        earlier = self._previous
        while earlier is not None and earlier.cancelled():
            earlier = earlier._previous
        if earlier is not None:
            earlier._finish()
        self.set_running_or_notify_cancel()

    def _call(self, function: Callable[[], Any]) -> None:
        loop = asyncio._get_running_loop()
        asyncio._set_running_loop(None)
        try:
            with self._world.acting_as(self._process):
                self._outcome = self.set_result, contextvars.Context().run(function)
        except Exception as err:
            self._outcome = self.set_exception, err
        finally:
            asyncio._set_running_loop(loop)
        self._world.after_call(self._process.name, self._name, share=0.04)

    def _report(self) -> None:
        report, value = self._outcome
        report(value)


def _name_of(function: Any) -> str:
    """Return the name of the function that a thread runs, without the wrappers that pass its arguments and context."""
    while isinstance(function, partial):
        sets_context = isinstance(getattr(function.func, "__self__", None), contextvars.Context)
        function = function.args[0] if sets_context else function.func
    return getattr(function, "__qualname__", "")


def submit(world: World, executor: ThreadPoolExecutor, function: Callable[[], Any]) -> Job:
    """Start a job. The jobs of an executor with a single thread keep their order."""
    if executor._max_workers > 1:
        return Job(world, function)
    latest = world.running.latest_jobs
    latest[executor] = Job(world, function, latest.get(executor))
    return latest[executor]
