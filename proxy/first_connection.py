"""Records an event when a pod receives its first connection. The timeline of ``ctl trace`` ends with this event.

The data plane and the ingress detect the first connection to each backend. A pod may have several services and receive
connections from many nodes, but it has only one event, whose name is derived from the pod. Pods that predate this proxy
may have had earlier connections, so they get no event.
"""

import asyncio
import logging
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable

from knarr.control.api import errors
from knarr.control.api.cluster.events import FIRST_CONNECTION
from knarr.control.client import Client
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice

log = logging.getLogger(__name__)

REPORTED_MAX = 4096
QUEUE_MAX = 100
PAUSE_S = 0.2
"""The delay between creating two events, in seconds. It limits the API load when many pods start at once."""

LOOKUP_RETRY_S = 1.0
"""The delay before an unknown address is looked up again, in seconds."""


class FirstConnections:
    """Creates a Kubernetes event when a pod receives its first connection.

    ``note`` queues the events and ``run`` sends them. ``slices_at`` returns the EndpointSlices that contain an address.
    """

    def __init__(self, client: Client, node: str, slices_at: Callable[[str], Iterable[EndpointSlice]]) -> None:
        self._client = client
        self._node = node
        self._slices_at = slices_at
        self._existing_uids: frozenset[str] | None = None
        self._reported: OrderedDict[str, None] = OrderedDict()
        self._queue: deque[core.Event] = deque()
        self._wake = asyncio.Event()

    def begin(self, slices: Iterable[EndpointSlice]) -> None:
        """Start tracking connections. The pods in ``slices`` are ignored, because they are older than this proxy."""
        self._existing_uids = frozenset(endpoint.targetRef.uid for item in slices for endpoint in item.endpoints)

    def note(self, address: str, time_s: float = 0) -> None:
        """Record a connection, possibly the first, to the pod at ``address``. ``time_s`` defaults to now."""
        if self._existing_uids is None:
            return
        targets = (
            endpoint.targetRef
            for item in self._slices_at(address)
            for endpoint in item.endpoints
            if address in endpoint.addresses
        )
        pod = next((target for target in targets if target.kind == "Pod" and target.uid), None)
        if pod is None and not time_s:  # the backend is known from Endpoints, which may come before the slices
            asyncio.get_running_loop().call_later(LOOKUP_RETRY_S, self.note, address, time.time())
        if pod is None or pod.uid in self._existing_uids or pod.uid in self._reported or len(self._queue) >= QUEUE_MAX:
            return
        self._reported[pod.uid] = None
        if len(self._reported) > REPORTED_MAX:
            self._reported.popitem(last=False)
        self._queue.append(_event(pod, self._node, time_s or time.time()))
        self._wake.set()

    async def run(self) -> None:
        """Send the queued events to the API server, until canceled."""
        while True:
            await self._wake.wait()
            self._wake.clear()
            while self._queue:
                try:
                    await self._client.create(self._queue.popleft())
                except errors.ApiError as err:  # most likely another node was first
                    log.debug("first connection is not reported", extra={"cause": err.message})
                await asyncio.sleep(PAUSE_S)


def _event(pod: core.ObjectReference, node: str, time_s: float) -> core.Event:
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
