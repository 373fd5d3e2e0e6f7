"""Publishes lifecycle events to all subscribers, without waiting for slow ones."""

import asyncio
import time
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from enum import IntEnum

QUEUE_MAX = 4096
"""The maximum number of unread events per subscriber. A subscriber that falls further behind is disconnected."""


class Kind(IntEnum):
    """CRI's ContainerEventType."""

    CREATED = 0
    STARTED = 1
    STOPPED = 2
    DELETED = 3


@dataclass(frozen=True)
class Event:
    """An event of container ``id`` in sandbox ``sandbox_id``, or of the sandbox itself if both ids are equal."""

    id: str
    sandbox_id: str
    kind: Kind
    at: int = field(default_factory=time.time_ns)


class Lagging(Exception):
    """The subscriber fell too far behind and has missed events."""


class Events:
    """Publishes events to the current subscribers."""

    def __init__(self) -> None:
        self._queues: set[asyncio.Queue[Event | None]] = set()
        self._is_closed = False

    def close(self) -> None:
        """End all subscriptions."""
        self._is_closed = True
        for queue in self._queues:
            queue.put_nowait(None)

    def publish(self, id: str, sandbox_id: str, kind: Kind) -> None:
        """Send an event to all subscribers."""
        event = Event(id, sandbox_id, kind)
        for queue in list(self._queues):
            if queue.qsize() >= QUEUE_MAX:
                self._queues.discard(queue)
                queue.put_nowait(None)
            else:
                queue.put_nowait(event)

    async def subscribe(self) -> AsyncIterator[Event]:
        """Yield new events until the runtime stops. Raises Lagging if the subscriber falls too far behind."""
        queue: asyncio.Queue[Event | None] = asyncio.Queue()
        self._queues.add(queue)
        try:
            while (event := await queue.get()) is not None:
                yield event
            if not self._is_closed:
                raise Lagging("more than 4096 events were pending: list again, and resubscribe")
        finally:
            self._queues.discard(queue)
