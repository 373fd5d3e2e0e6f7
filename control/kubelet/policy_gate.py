"""Holds back a pod's first container until the node's proxy enforces the NetworkPolicies for the pod.

A pod waits if a policy selects it, or if the proxy's rules still attribute its address to another pod. Any other pod
starts without the proxy. The policies are listed for each pod, because a watch may not yet have delivered a policy that
was created just before the pod.
"""

import asyncio
from collections.abc import Callable
from pathlib import Path
from typing import Any

import grpc

from knarr.concurrency.backoff import Backoff
from knarr.control.api.formats.selectors import from_message
from knarr.control.api.pods.staticpods import is_static
from knarr.control.client import Client, errors
from knarr.network.policy_holders import holder_of
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.protos.knarr.proxy_pb2 import AwaitPoliciesRequest
from knarr.protos.knarr.proxy_pb2_grpc import ProxyStub
from knarr.rpc.http2.channel import Channel

WAITING = "WaitingForNetworkPolicy"
"""The reason of the event that a waiting pod gets."""
CALL_S = 2.0
"""How many seconds to wait for the proxy before the pod gets an event, and its policies are listed again."""
RETRIES = Backoff(0.1, 2.0)


class PolicyGate:
    """Asks the proxy at ``address``. ``knarr/network/policy_holders.py`` describes the directory ``holders``."""

    def __init__(self, client: Client, address: str, holders: Path) -> None:
        self._client = client
        self._channel: Any = Channel(address)
        self._proxy = ProxyStub(self._channel)
        self._holders = holders

    async def aclose(self) -> None:
        """Close the connection to the proxy."""
        await self._channel.close()

    async def wait(self, address: str, current: Callable[[], core.Pod | None], report: Callable[[str], None]) -> bool:
        """Wait until the pod with this address may start, and pass each new reason for the delay to ``report``.

        ``current`` returns the pod, or None if it should no longer start. In that case, the result is False.
        """
        reported = ""
        delay_s = 0.0
        while (pod := current()) is not None:
            obstacle = await self._find_obstacle(pod, address)
            if not obstacle:
                return True
            if obstacle != reported:
                report(obstacle)
                reported = obstacle
            delay_s = RETRIES.after(delay_s)
            await asyncio.sleep(delay_s)
        return False

    async def _find_obstacle(self, pod: core.Pod, address: str) -> str:
        try:
            policies = (await self._client.list(NetworkPolicy, namespace=pod.metadata.namespace)).items
        except errors.ApiError as err:
            if not is_static(pod):  # a static pod must run without an API server
                return f"Cannot find out whether a NetworkPolicy selects the pod: {err.message}"
            policies = []
        selecting = [p.metadata for p in policies if from_message(p.spec.podSelector).matches(pod.metadata.labels)]
        if selecting:
            task = f"enforce NetworkPolicy {', '.join(policy.name for policy in selecting)} for the pod"
        elif holder_of(self._holders, address) not in ("", pod.metadata.uid):
            task = f"remove the previous pod with the address {address} from the rules of NetworkPolicies"
        else:
            return ""
        versions = {policy.uid: int(policy.resourceVersion) for policy in selecting}
        request = AwaitPoliciesRequest(uid=pod.metadata.uid, address=address, node=pod.spec.nodeName, policies=versions)
        try:
            await self._proxy.AwaitPolicies(request, timeout=CALL_S, wait_for_ready=False)
        except grpc.aio.AioRpcError:
            return f"Waiting for the node's proxy to {task}"
        return ""
