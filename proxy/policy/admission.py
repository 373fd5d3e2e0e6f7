"""Tells kubelets when the network policies are in force for a new pod, so that they can start its containers."""

import asyncio
from collections.abc import Callable, Iterator

from knarr.control.api.networking.isolation import Evaluation
from knarr.control.api.networking.pod_index import uid_of
from knarr.network import ranges
from knarr.protos.knarr.proxy_pb2 import AwaitPoliciesRequest


def is_covered(request: AwaitPoliciesRequest, evaluation: Evaluation | None) -> bool:
    """Return whether the evaluation includes the request's policies, and gives the request's address to its pod.

    None means that the proxy knows of no policies.
    """
    if evaluation is None:
        return not request.policies
    holder = evaluation.index.pods.get(ranges.number(request.address))
    if holder is None or uid_of(holder) != request.uid:
        return False
    versions = {policy.metadata.uid: int(policy.metadata.resourceVersion) for policy in evaluation.policies}
    return all(versions.get(uid, 0) >= version for uid, version in request.policies.items())


class Admissions:
    """The pods that wait. ``wake`` is called for each new one, and must lead to a call of :meth:`release`."""

    def __init__(self) -> None:
        self.wake: Callable[[], None] = lambda: None
        self._waiting: dict[asyncio.Event, AwaitPoliciesRequest] = {}

    def __iter__(self) -> Iterator[AwaitPoliciesRequest]:
        return iter(self._waiting.values())

    async def wait(self, request: AwaitPoliciesRequest) -> None:
        """Wait until the pod is released."""
        released = asyncio.Event()
        self._waiting[released] = request
        self.wake()
        try:
            await released.wait()
        finally:
            self._waiting.pop(released, None)

    def release(self, may_start: Callable[[AwaitPoliciesRequest], bool]) -> None:
        """Release the pods for which ``may_start`` returns True."""
        for released, request in list(self._waiting.items()):
            if may_start(request):
                del self._waiting[released]
                released.set()
