"""Recognizes settings that work on knarr's nodes, and fail on many other clusters.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable

from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s import networking_v1_pb2 as networking


def user_without_volume_access(pod: core.Pod) -> int:
    """Return a UID in the pod that could not write to a root-owned volume, or 0 if there is no such user."""
    context = pod.spec.securityContext
    # An init container might change the volume's owner.
    if context.HasField("fsGroup") or pod.spec.initContainers:
        return 0
    return max((spec.securityContext.runAsUser or context.runAsUser for spec in pod.spec.containers), default=0)


def admits_other_namespaces(policies: Iterable[networking.NetworkPolicy]) -> bool:
    """Whether an ingress rule may admit a client from another namespace, such as an ingress controller."""
    sources = (getattr(rule, "from") for policy in policies for rule in policy.spec.ingress)
    return any(
        not peers or any(peer.HasField("namespaceSelector") or peer.HasField("ipBlock") for peer in peers)
        for peers in sources
    )
