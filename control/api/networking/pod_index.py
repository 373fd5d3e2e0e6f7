"""Finds the pods that the selectors of NetworkPolicies match, and keeps the results up to date as pods change.

Each IPv4 address belongs to one pod. Finished pods, host-network pods and pods without such an address are left out.
This module is pure (it does no I/O).
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence

from knarr.control.api import meta
from knarr.control.api.formats.selectors import Selector, from_message
from knarr.control.api.networking import builtin_peers
from knarr.control.api.pods.staticpods import MIRROR
from knarr.network import ranges
from knarr.network.ranges import EVERYWHERE, Ranges
from knarr.protos.k8s.core_v1_pb2 import Namespace, Pod
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicyPeer


def address_of(pod: Pod) -> str:
    """Return the address under which policies apply to a pod, or "" if there is none."""
    is_finished = pod.status.phase in ("Succeeded", "Failed")
    return "" if pod.spec.hostNetwork or is_finished or ":" in pod.status.podIP else pod.status.podIP


def uid_of(pod: Pod) -> str:
    """Return the UID under which a pod's kubelet knows it. For a mirror pod, that is the UID of the static pod."""
    return pod.metadata.annotations.get(MIRROR) or pod.metadata.uid


def claim_rank(pod: Pod) -> tuple[bool, int, int]:
    """Rank a pod among those that report the same address. The pod with the newest sandbox has the highest rank.

    A pod's status can still show an address that its node has already given to another pod.
    """
    sandbox = meta.find_condition(pod.status.conditions, "PodReadyToStartContainers")
    if sandbox is None:
        return True, 0, pod.metadata.creationTimestamp.seconds
    return sandbox.status == "True", sandbox.lastTransitionTime.seconds, pod.metadata.creationTimestamp.seconds


class Selection:
    """The pods that match a selector in some namespaces, by address. None stands for all namespaces."""

    def __init__(self, namespaces: frozenset[str] | None, selector: Selector) -> None:
        self._namespaces = namespaces
        self._selector = selector
        self.pods: dict[int, Pod] = {}

    def update(self, address: int, pod: Pod | None) -> bool:
        """Record which pod has an address now. Return whether the selection is affected."""
        was_selected = self.pods.pop(address, None) is not None
        if pod is None or not (self._namespaces is None or pod.metadata.namespace in self._namespaces):
            return was_selected
        if self._selector.matches(pod.metadata.labels):
            self.pods[address] = pod
        return was_selected or address in self.pods


class PodIndex:
    """Looks up pods by label or address. Each lookup adds its selection to ``consulted``."""

    def __init__(self, pods: Iterable[Pod], namespaces: Iterable[Namespace]) -> None:
        self._namespaces = list(namespaces)
        self._selections: dict[tuple[frozenset[str] | None, bytes], Selection] = {}
        self.consulted: set[Selection] = set()
        claims = defaultdict(list)
        for pod in pods:
            if address := address_of(pod):
                claims[ranges.number(address)].append(pod)
        self.pods = {address: max(claimants, key=claim_rank) for address, claimants in claims.items()}

    def update(self, address: int, pod: Pod | None) -> set[Selection]:
        """Record which pod has an address now, and return the selections that this affects."""
        self.pods.pop(address, None)
        if pod is not None:
            self.pods[address] = pod
        return {selection for selection in self._selections.values() if selection.update(address, pod)}

    def selected(self) -> set[int]:
        """Return the addresses that are in any selection."""
        return set().union(*(selection.pods for selection in self._selections.values()))

    def select(self, namespaces: frozenset[str] | None, selector: LabelSelector) -> dict[int, Pod]:
        """Return the pods that match a selector, by address."""
        key = (namespaces, selector.SerializeToString(deterministic=True))
        if key not in self._selections:
            self._selections[key] = Selection(namespaces, from_message(selector))
            for address, pod in self.pods.items():
                self._selections[key].update(address, pod)
        self.consulted.add(self._selections[key])
        return self._selections[key].pods

    def peers(self, peers: Sequence[NetworkPolicyPeer], namespace: str) -> Ranges:
        """Return the addresses of a rule's peers. A rule without peers means every address."""
        if not peers:
            return EVERYWHERE
        spans: list[tuple[int, int]] = []
        for peer in peers:
            if peer.HasField("ipBlock"):
                spans += builtin_peers.addresses_of(peer.ipBlock)
            else:
                pods = self.select(self._peer_namespaces(peer, namespace), peer.podSelector)
                spans += zip(pods, pods, strict=True)
        return ranges.union(spans)

    def within(self, addresses: Ranges) -> list[tuple[int, Pod]]:
        """Return the pods that have one of these addresses."""
        pods = self.select(None, LabelSelector())
        return [(address, pod) for address, pod in pods.items() if ranges.contains(addresses, address)]

    def _peer_namespaces(self, peer: NetworkPolicyPeer, namespace: str) -> frozenset[str]:
        if not peer.HasField("namespaceSelector"):
            return frozenset([namespace])
        selector = from_message(peer.namespaceSelector)
        return frozenset(item.metadata.name for item in self._namespaces if selector.matches(item.metadata.labels))
