"""Track the requests of ``ctl intercept`` to replace containers with a program on the host.

A request also applies to matching containers that start later. Requests are kept only in memory, so clients must repeat
them. See ``shim/interception.py``.
"""

from collections.abc import Iterable

from knarr.cri_runtime.pod.records import ContainerRecord, SandboxRecord
from knarr.linux import procfs
from knarr.protos.knarr.pods_pb2 import InterceptRequest


class Claims:
    """The active ``ctl intercept`` requests, one for each client process."""

    def __init__(self) -> None:
        self._requests: dict[int, InterceptRequest] = {}

    def add(self, request: InterceptRequest) -> None:
        """Store an intercept request, replacing any earlier request from the same client process."""
        self._requests[request.holder.pid] = request

    def find(self, record: ContainerRecord) -> InterceptRequest | None:
        """Return the oldest active intercept request that selects the container, if any."""
        self._requests = {pid: request for pid, request in self._requests.items() if _is_alive(request.holder)}
        return next((request for request in self._requests.values() if is_selected(record, request)), None)

    def hides_port(self, records: Iterable[ContainerRecord], port: int) -> bool:
        """Return whether to block port forwarding to a port of an intercepted pod.

        Only the ports listed in the intercept request are allowed. Another port could belong to a debugger, which would
        let an API client run code on the host.
        """
        claims = [self.find(record) for record in records if record.status.holder_pid]
        return any(claim is None or port not in claim.ports for claim in claims)


def is_selected(record: ContainerRecord, request: InterceptRequest) -> bool:
    """Return whether a container matches any of the request's label selectors. Empty selectors match nothing."""
    labels = record.message.labels
    selectors = (dict(selector.labels) for selector in request.selectors if selector.labels)

    def has_labels(selector: dict[str, str]) -> bool:
        return all(labels.get(key) == value for key, value in selector.items())

    return any(has_labels(selector) for selector in selectors)


def lease_terms(request: InterceptRequest, sandbox: SandboxRecord) -> dict[str, object]:
    """Convert an intercept request to the parameters that the pod's supervisor needs (see ``shim/lease.py``)."""
    return {
        "holder": (request.holder.pid, request.holder.started_ticks),
        "program": (request.program.pid, request.program.started_ticks),
        "description": request.description,
        "host_network": sandbox.host_network,
    }


def _is_alive(process: InterceptRequest.Process) -> bool:
    try:
        stat = procfs.Stat(process.pid)
    except OSError:
        return False
    return stat.started_ticks == process.started_ticks and not stat.has_exited
