"""Match taints against tolerations, for the scheduler and the node controller. This module is pure (it does no I/O)."""

from collections.abc import Iterable

from knarr.protos.k8s import core_v1_pb2 as core

NOT_READY = "node.kubernetes.io/not-ready"
UNREACHABLE = "node.kubernetes.io/unreachable"
UNSCHEDULABLE = "node.kubernetes.io/unschedulable"
MEMORY_PRESSURE = "node.kubernetes.io/memory-pressure"
DISK_PRESSURE = "node.kubernetes.io/disk-pressure"
PID_PRESSURE = "node.kubernetes.io/pid-pressure"


def tolerates(toleration: core.Toleration, taint: core.Taint) -> bool:
    """Return whether ``toleration`` matches ``taint``.

    An empty effect matches all effects. An empty key with the operator Exists matches all keys.
    """
    if toleration.effect and toleration.effect != taint.effect:
        return False
    if toleration.key and toleration.key != taint.key:
        return False
    if toleration.operator == "Exists":
        return True
    return bool(toleration.key) and toleration.value == taint.value


def tolerated(taint: core.Taint, tolerations: Iterable[core.Toleration]) -> bool:
    """True if any toleration matches."""
    return any(tolerates(toleration, taint) for toleration in tolerations)


def untolerated(
    taints: Iterable[core.Taint], tolerations: Iterable[core.Toleration], effects: Iterable[str]
) -> list[core.Taint]:
    """The taints with one of ``effects`` that no toleration matches."""
    selected = set(effects)
    known = list(tolerations)
    return [taint for taint in taints if taint.effect in selected and not tolerated(taint, known)]
