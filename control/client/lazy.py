"""Informers that start on first use, to avoid watching kinds that few clusters use."""

from typing import Any

from knarr.concurrency.tasks import TaskGroup
from knarr.control.client.informer import Informer


class LazyInformers:
    """Starts a group of informers together."""

    def __init__(self, *informers: Informer[Any]) -> None:
        self._informers = informers
        self._is_running = False

    async def ready(self, tasks: TaskGroup) -> None:
        """Start the informers if they are not running, and wait until they have synced."""
        if not self._is_running:
            self._is_running = True
            for informer in self._informers:
                tasks.create_task(informer.run(), name="informer-late")
        for informer in self._informers:
            await informer.synced()
