"""Proportional scaling: how a Deployment that is resized during a rollout divides the change.

This module is pure (it does no I/O).
"""

from collections.abc import Sequence

from knarr.control.api.formats.selectors import number
from knarr.protos.k8s import apps_v1_pb2 as apps

MAX_REPLICAS = "deployment.kubernetes.io/max-replicas"
"""The ReplicaSet annotation that records its Deployment's ``replicas + maxSurge`` when it was last scaled."""


def proportional_sizes(active: Sequence[apps.ReplicaSet], size: int) -> list[int]:
    """Divide ``size`` replicas proportionally among the ``active`` ReplicaSets, which are given oldest first.

    The largest ReplicaSet gets any rounding remainder. Ties go to the newest when scaling up, and to the oldest when
    scaling down.
    """
    sizes = [rs.spec.replicas for rs in active]
    total = sum(sizes)
    remaining = size - total
    is_growing = size > total
    order = sorted(range(len(active)), key=lambda index: (-sizes[index], -index if is_growing else index))
    for index in order:
        if not remaining:
            break
        previous_size = number(active[index].metadata.annotations.get(MAX_REPLICAS, "")) or total
        # Kubernetes rounds a half up, whereas round() would choose the even number.
        change = max(0, int(sizes[index] * size / previous_size + 0.5)) - sizes[index]
        change = min(change, remaining) if is_growing else max(change, remaining)
        sizes[index] += change
        remaining -= change
    sizes[order[0]] = max(0, sizes[order[0]] + remaining)
    return sizes
