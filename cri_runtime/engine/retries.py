"""Retries a container's cleanup after one of its steps has failed in the runtime or the kernel."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.tasks import TaskSet
from knarr.cri_runtime.engine.errors import EXPECTED_ERRORS
from knarr.cri_runtime.engine.model.record import Container

log = logging.getLogger(__name__)

BACKOFF = Backoff(0.5, 60)


class Retries:
    """Retries the idempotent function ``catch_up`` until it succeeds, holding the container's lock during each call."""

    def __init__(self, catch_up: Callable[[Container], Awaitable[None]], tasks: TaskSet) -> None:
        self._catch_up = catch_up
        self._tasks = tasks
        self._waiting: set[Container] = set()

    @contextmanager
    def after_failure(self, container: Container) -> Iterator[None]:
        """Begin the retries if the block raises an expected error. The error is still raised."""
        try:
            yield
        except EXPECTED_ERRORS:
            if container not in self._waiting:
                self._waiting.add(container)
                self._tasks.start(self._retry(container))
            raise

    async def _retry(self, container: Container) -> None:
        for delay_s in BACKOFF.delays():
            await asyncio.sleep(delay_s)
            try:
                with keep_cancellation():
                    async with container.lock:
                        await self._catch_up(container)
                        self._waiting.remove(container)
                return
            except EXPECTED_ERRORS as err:
                log.warning("cannot clean up a container", extra={"container": container.name, "cause": str(err)})
