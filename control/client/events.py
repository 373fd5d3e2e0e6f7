"""Record Kubernetes events in the background, without blocking or raising errors.

A repeated event increments the stored event's count, as in Kubernetes. If the queue is full, new events are dropped,
because the earliest events show how a problem began.
"""

import asyncio
import copy
import logging
import time
from collections import OrderedDict, deque
from dataclasses import dataclass
from typing import TYPE_CHECKING, NamedTuple

from knarr.concurrency.backoff import Backoff
from knarr.concurrency.tasks import race
from knarr.containers import leniencies
from knarr.control.api import errors
from knarr.control.api.cluster.events import new_event, reference_to
from knarr.control.api.formats import times
from knarr.control.client.client import Client
from knarr.formats.redaction import redact
from knarr.protos.k8s import core_v1_pb2 as core

if TYPE_CHECKING:
    from knarr.control.api.meta import ApiObject

log = logging.getLogger(__name__)

QUEUE_MAX = 2000
CACHE_MAX = 4096
ATTEMPTS = 12
"""The maximum number of attempts to send an event while the API server is unavailable, as in Kubernetes."""
RETRIES = Backoff(0.2, 2.0)
TEMPORARY = (errors.Unavailable, errors.Timeout, errors.TooManyRequests)
NORMAL = "Normal"
WARNING = "Warning"
MESSAGE_MAX = 11 << 10
"""The maximum length of an event message. It leaves room for 10 KiB of probe output."""

Identity = tuple[str, str, str, str]
"""The key for detecting repeated events, which consists of the object, type, reason and message."""


@dataclass(frozen=True)
class _QueuedEvent:
    reference: core.ObjectReference
    type: str
    reason: str
    message: str
    at: float
    component: str

    @property
    def identity(self) -> Identity:
        """The key by which repetitions of this event are detected."""
        subject = self.reference.uid or f"{self.reference.kind}/{self.reference.namespace}/{self.reference.name}"
        return (f"{subject}#{self.reference.fieldPath}", self.type, self.reason, self.message)


class _StoredEvent(NamedTuple):
    """The fields needed to update a stored event's count. Keeping the whole Event would take ten times the memory."""

    namespace: str
    name: str
    times: int


class EventRecorder:
    """Queues a component's events, which ``run`` sends to the API server. ``host`` is the component's node, if any."""

    def __init__(self, client: Client, component: str, host: str = "") -> None:
        self._client = client
        self._component = component
        self._host = host
        self._queue: deque[_QueuedEvent] = deque()
        self._wake = asyncio.Event()
        self._sent: OrderedDict[Identity, _StoredEvent] = OrderedDict()
        self.dropped = 0

    def named(self, component: str) -> EventRecorder:
        """Return a recorder that shares this recorder's queue, but reports ``component`` as the source of events."""
        other = copy.copy(self)
        other._component = component
        return other

    def normal(self, obj: ApiObject, reason: str, message: str, field_path: str = "") -> None:
        """Record an event of type Normal, for an operation that succeeded."""
        self.record(reference_to(obj, field_path), NORMAL, reason, message)

    def warning(self, obj: ApiObject, reason: str, message: str, field_path: str = "") -> None:
        """Record an event of type Warning, for an operation that failed."""
        self.record(reference_to(obj, field_path), WARNING, reason, message)

    def not_portable(self, obj: ApiObject, leniency: leniencies.Leniency, subject: str) -> None:
        """Record a warning that ``subject`` relies on knarr behavior that other clusters may not support."""
        self.warning(obj, leniencies.REASON, leniency.describe(subject))

    def record(self, reference: core.ObjectReference, type_: str, reason: str, message: str) -> None:
        """Queue an event."""
        if len(self._queue) >= QUEUE_MAX:
            self.dropped += 1
            return
        self._queue.append(
            _QueuedEvent(reference, type_, reason, redact(message)[:MESSAGE_MAX], time.time(), self._component)
        )
        self._wake.set()

    async def run(self) -> None:
        """Send events until canceled. After cancellation, spend up to a second sending any queued events."""
        try:
            while True:
                await self._wake.wait()
                self._wake.clear()
                await self._send_queue(ATTEMPTS)
        finally:
            if self._queue:
                await race(self._send_queue(attempts=1), asyncio.sleep(1.0))

    async def _send_queue(self, attempts: int) -> None:
        """Send the queued events in order. An event stays queued while it is sent, so cancellation cannot lose it."""
        failures = 0
        while self._queue:
            recorded = self._queue[0]
            try:
                await self._send(recorded)
            except errors.ApiError as err:
                failures += 1
                if isinstance(err, TEMPORARY) and failures < attempts:
                    await asyncio.sleep(RETRIES.delay_s(failures))
                    continue
                self._sent.pop(recorded.identity, None)
                log.debug("event not recorded", extra={"reason": recorded.reason, "cause": err.message})
            failures = 0
            self._queue.popleft()

    async def _send(self, recorded: _QueuedEvent) -> None:
        known = self._sent.get(recorded.identity)
        event = await (self._increment(known, recorded) if known is not None else self._create(recorded))
        self._sent[recorded.identity] = _StoredEvent(event.metadata.namespace, event.metadata.name, event.count)
        self._sent.move_to_end(recorded.identity)
        while len(self._sent) > CACHE_MAX:
            self._sent.popitem(last=False)

    async def _create(self, recorded: _QueuedEvent) -> core.Event:
        fields = (recorded.type, recorded.reason, recorded.message, recorded.at, recorded.component)
        event = new_event(recorded.reference, *fields)
        if self._host:
            event.source.host = event.reportingInstance = self._host
        try:
            return await self._client.create(event)
        except errors.AlreadyExists:  # an earlier attempt has stored it, but its reply was lost
            return event

    async def _increment(self, known: _StoredEvent, recorded: _QueuedEvent) -> core.Event:
        patch = {"count": known.times + 1, "lastTimestamp": times.format_seconds(int(recorded.at))}
        try:
            return await self._client.patch(
                core.Event, known.name, patch, namespace=known.namespace, patch_type="merge"
            )
        except errors.NotFound:
            return await self._create(recorded)
