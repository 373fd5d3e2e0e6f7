"""The priority of a pod, from its priority class or the cluster's default class.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable

from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.scheduling_v1_pb2 import PriorityClass

USER_MAX = 1_000_000_000
"""The highest value of a priority class that users create."""

SYSTEM = {"system-cluster-critical": 2 * USER_MAX, "system-node-critical": 2 * USER_MAX + 1000}
"""The built-in PriorityClasses and their priority values."""


def default_class(classes: Iterable[PriorityClass]) -> PriorityClass | None:
    """Return the default PriorityClass, or None. If several classes are marked as default, the lowest value wins."""
    return min((class_ for class_ in classes if class_.globalDefault), key=lambda class_: class_.value, default=None)


def assign(spec: core.PodSpec, priority_class: PriorityClass | None) -> None:
    """Set a pod's priority and preemption policy from its PriorityClass.

    Without a class, the priority is 0. Raises ValueError if the spec already has different values.
    """
    value = priority_class.value if priority_class is not None else 0
    if spec.HasField("priority") and spec.priority != value:
        raise ValueError(
            f"the integer value of priority ({spec.priority}) must not be provided in pod spec; priority admission "
            f"controller computed {value} from the given PriorityClass name"
        )
    spec.priority = value
    if priority_class is not None:
        spec.priorityClassName = priority_class.metadata.name
    policy = (priority_class.preemptionPolicy if priority_class is not None else "") or "PreemptLowerPriority"
    if spec.HasField("preemptionPolicy") and spec.preemptionPolicy != policy:
        raise ValueError(
            f"the string value of PreemptionPolicy ({spec.preemptionPolicy}) must not be provided in pod spec; "
            f"priority admission controller computed {policy} from the given PriorityClass name"
        )
    spec.preemptionPolicy = policy
