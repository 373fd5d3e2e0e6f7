"""Report when a pod has got its first connection, by an event about it: the time line of ``ctl trace`` ends with it.

The data plane and the ingress notice the first connection of each backend. A pod may have several services, and gets
connections from many nodes, but has one event, whose name follows from the pod. Pods that were there before this proxy
may have had connections before, and get none.
"""

import asyncio
import logging
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from typing import Any

from control.api import errors
from control.api.events import FIRST_CONNECTION
from control.client import Client
from protos.k8s import core_v1_pb2 as core
from protos.k8s.discovery_v1_pb2 import EndpointSlice

log = logging.getLogger(__name__)

REPORTED_MAX = 4096
QUEUE_MAX = 100
PAUSE_S = 0.2
"""Between two events, seconds. Where many pods start at once, most get none: nobody follows them one by one."""

LATER_S = 1.0
"""Pause before an unknown address is looked up again, seconds."""


class FirstConnections:
    """Queues first connections; ``run`` reports them. ``slices_at`` looks up the endpoints of an address."""

    def __init__(self, client: Client, node: str, slices_at: Callable[[str], Iterable[EndpointSlice]]) -> None:
        self._client, self._node, self._slices_at = client, node, slices_at
        self._old: frozenset[str] | None = None
        self._reported: OrderedDict[str, None] = OrderedDict()
        self._queue: deque[core.Event] = deque()
        self._wake = asyncio.Event()

    def begin(self, slices: Iterable[EndpointSlice]) -> None:
        """Report no connections to the pods of these, which were there before."""
        self._old = frozenset(end.targetRef.uid for each in slices for end in each.endpoints)

    def note(self, address: str, time_s: float = 0) -> None:
        """A connection to the pod at ``address`` was made just now, or at ``time_s``; perhaps its first."""
        if self._old is None:
            return
        targets = (
            end.targetRef for each in self._slices_at(address) for end in each.endpoints if address in end.addresses
        )
        pod = next((each for each in targets if each.kind == "Pod" and each.uid), None)
        if pod is None and not time_s:  # the backend is known from Endpoints, which may come before the slices
            asyncio.get_running_loop().call_later(LATER_S, self.note, address, time.time())
        if pod is None or pod.uid in self._old or pod.uid in self._reported or len(self._queue) >= QUEUE_MAX:
            return
        self._reported[pod.uid] = None
        if len(self._reported) > REPORTED_MAX:
            self._reported.popitem(last=False)
        self._queue.append(_event(pod, self._node, time_s or time.time()))
        self._wake.set()

    async def run(self) -> None:
        """Run until cancelled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while self._queue:
                try:
                    await self._client.create(self._queue.popleft())
                except errors.ApiError as err:  # most likely another node was first
                    log.debug("first connection is not reported", extra={"cause": err.message})
                await asyncio.sleep(PAUSE_S)


def _event(pod: Any, node: str, time_s: float) -> core.Event:
    event = core.Event(type="Normal", reason=FIRST_CONNECTION, action="Connect", count=1)
    event.message = f"The proxy of node {node} has made the first connection to it"
    event.metadata.namespace, event.metadata.name = pod.namespace, f"{pod.name}.{pod.uid}"
    event.involvedObject.CopyFrom(pod)
    event.involvedObject.apiVersion = "v1"
    event.source.component = event.reportingComponent = "proxy"
    event.source.host = event.reportingInstance = node
    event.firstTimestamp.seconds = event.lastTimestamp.seconds = event.eventTime.seconds = int(time_s)
    event.eventTime.nanos = int(time_s % 1 * 1e6) * 1000
    return event
