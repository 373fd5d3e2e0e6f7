"""Turn the ``matchLabelKeys`` and ``mismatchLabelKeys`` of a new pod into requirements of its selectors.

This module is pure (it does no I/O).
"""

from collections.abc import Iterable, Mapping

from knarr.protos.k8s import core_v1_pb2 as core


def merge_label_keys(pod: core.Pod) -> None:
    """Expand matchLabelKeys and mismatchLabelKeys into selector requirements, using the pod's own label values."""
    labels = pod.metadata.labels
    affinity = pod.spec.affinity
    for constraint in pod.spec.topologySpreadConstraints:
        _require(constraint, constraint.matchLabelKeys, "In", labels)
    for rules in (affinity.podAffinity, affinity.podAntiAffinity) if pod.spec.HasField("affinity") else ():
        preferred = (weighted.podAffinityTerm for weighted in rules.preferredDuringSchedulingIgnoredDuringExecution)
        for term in (*rules.requiredDuringSchedulingIgnoredDuringExecution, *preferred):
            _require(term, term.matchLabelKeys, "In", labels)
            _require(term, term.mismatchLabelKeys, "NotIn", labels)


def _require(
    term: core.TopologySpreadConstraint | core.PodAffinityTerm,
    keys: Iterable[str],
    operator: str,
    labels: Mapping[str, str],
) -> None:
    for key in keys:
        if key in labels and term.HasField("labelSelector"):
            term.labelSelector.matchExpressions.add(key=key, operator=operator, values=[labels[key]])
