"""Changes the status of containers, and wakes the clients that wait for those changes."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Protocol

from knarr.cri_runtime.engine.model.record import Container


class Observer(Protocol):
    """An engine component that is notified of container transitions. The container's lock is held during each call."""

    async def before_start(self, container: Container) -> None:
        """Called just before the container starts."""

    def started(self, container: Container) -> None:
        """Called when the container has started, or a new engine has found it running."""

    async def ended(self, container: Container) -> None:
        """Called when the container has exited or failed to start, before its sandbox is stopped."""

    def removed(self, container: Container) -> None:
        """Called when the container has been removed."""


class Transitions:
    """The only code that assigns ``container.state.status``. ``table`` holds the existing containers by ID."""

    def __init__(self, table: dict[str, Container]) -> None:
        self._table = table
        self._waiters: dict[asyncio.Future[None], tuple[Container, str]] = {}

    @contextmanager
    def change(self, container: Container, status: str) -> Iterator[None]:
        """Set a container's status, and wake the waiting clients when the block exits. Hold the container's lock.

        The block must complete the change. For example, a client that waits for an exit expects the ports to be free.
        """
        container.state.status = status
        if container.is_paused and container.state.health:  # Docker reports a paused container as unhealthy
            container.state.health["Status"] = "unhealthy"
        try:
            yield
        finally:
            if not container.is_running:
                self._wake(container, "next-exit", "not-running")

    @contextmanager
    def removal(self, container: Container) -> Iterator[None]:
        """Remove a container from the table, and wake the waiting clients once the block has deleted its files."""
        self._table.pop(container.id, None)
        try:
            yield
        finally:
            self._wake(container, "removed", "next-exit", "not-running")

    def wait(self, container: Container, condition: str) -> asyncio.Future[None]:
        """Return a future that completes when the container meets ``condition``.

        The condition is ``not-running``, ``next-exit`` or ``removed``. Removing the container satisfies any of them.
        """
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._waiters[future] = container, condition
        future.add_done_callback(self._waiters.pop)
        is_stopped = not (container.is_running or container.is_restarting)
        if container.id not in self._table or (condition == "not-running" and is_stopped):
            future.set_result(None)
        return future

    def _wake(self, container: Container, *conditions: str) -> None:
        for future, (awaited, condition) in self._waiters.items():
            if awaited is container and condition in conditions and not future.done():
                future.set_result(None)
