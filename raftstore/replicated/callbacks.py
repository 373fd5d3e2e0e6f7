"""Notify the embedding program when its node becomes leader or follower."""

import asyncio
import logging
from collections.abc import Callable
from typing import Any

from knarr.concurrency.tasks import TaskSet
from knarr.raftstore.replicated.config import Configuration

log = logging.getLogger(__name__)


class Callbacks:
    """Calls the ``on_leader`` or ``on_follower`` callback whenever the node's role changes."""

    def __init__(self, settings: Configuration, address: str) -> None:
        self._settings = settings
        self._address = address
        self._reported: bool | None = None
        self._tasks = TaskSet(self._report)
        """The running callbacks. They outlive the node, because a callback may stop the node and then keep running."""

    def announce(self, leads: bool, known: bool) -> None:
        """Schedule a callback if this node's role has changed. ``known`` tells whether any leader is known."""
        if leads == self._reported or (not known and not self._reported):
            return
        self._reported = leads
        log.info("became leader" if leads else "became follower", extra={"node": self._address})
        callback = self._settings.on_leader if leads else self._settings.on_follower
        asyncio.get_running_loop().call_soon(self._call, callback)

    def _call(self, callback: Callable[[], Any]) -> None:
        """Run a callback. If it fails, the event loop's exception handler is called."""
        result = callback()
        if asyncio.iscoroutine(result):
            self._tasks.start(result)

    def _report(self, error: BaseException) -> None:
        text = f"on_leader or on_follower of {self._address} failed"
        asyncio.get_running_loop().call_exception_handler({"message": text, "exception": error})
