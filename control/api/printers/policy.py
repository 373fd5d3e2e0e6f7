"""Table cells of RBAC, disruption budgets and autoscalers."""

from typing import TYPE_CHECKING, Any

from knarr.control.api.meta import copy_of
from knarr.control.api.printers.common import NONE, UNKNOWN, UNSET, int_or_string

if TYPE_CHECKING:
    from knarr.protos.k8s.autoscaling_v2_pb2 import HorizontalPodAutoscaler, MetricSpec, MetricStatus
    from knarr.protos.k8s.policy_v1_pb2 import PodDisruptionBudget
    from knarr.protos.k8s.rbac_v1_pb2 import ClusterRoleBinding, RoleBinding

TARGETS_MAX = 2


def budget_cells(budget: PodDisruptionBudget, now_s: float) -> dict[str, str]:
    """Compute the MIN AVAILABLE and MAX UNAVAILABLE columns for a PodDisruptionBudget."""
    spec = budget.spec
    return {
        "MIN AVAILABLE": int_or_string(spec.minAvailable) if spec.HasField("minAvailable") else "N/A",
        "MAX UNAVAILABLE": int_or_string(spec.maxUnavailable) if spec.HasField("maxUnavailable") else "N/A",
    }


def binding_cells(binding: RoleBinding | ClusterRoleBinding, now_s: float) -> dict[str, str]:
    """Compute the role and subject columns for a RoleBinding or ClusterRoleBinding."""

    def subjects(kind: str) -> str:
        matching = (subject for subject in binding.subjects if subject.kind == kind)
        return ", ".join(
            f"{subject.namespace}/{subject.name}" if kind == "ServiceAccount" else subject.name for subject in matching
        )

    return {
        "ROLE": f"{binding.roleRef.kind}/{binding.roleRef.name}",
        "USERS": subjects("User"),
        "GROUPS": subjects("Group"),
        "SERVICEACCOUNTS": subjects("ServiceAccount"),
    }


def autoscaler_cells(scaler: HorizontalPodAutoscaler, now_s: float) -> dict[str, str]:
    """Compute the REFERENCE, TARGETS and MINPODS columns for a HorizontalPodAutoscaler."""
    target = scaler.spec.scaleTargetRef
    min_replicas = str(scaler.spec.minReplicas) if scaler.spec.HasField("minReplicas") else UNSET
    return {"REFERENCE": f"{target.kind}/{target.name}", "TARGETS": _targets(scaler), "MINPODS": min_replicas}


def autoscaler_v1_cells(scaler: HorizontalPodAutoscaler, now_s: float) -> dict[str, str]:
    """Compute the columns for an autoscaler that was converted from autoscaling/v1.

    The conversion puts the CPU target last, but keeps the order of the current metrics. Move the target back to the
    first visible position at which every metric lines up with its current value.
    """
    metrics = [*scaler.spec.metrics]
    orders = ([*metrics[:at], metrics[-1], *metrics[at:-1]] for at in range(TARGETS_MAX))
    if len(metrics) > 1 and metrics[-1].resource.name == "cpu":
        scaler = copy_of(scaler)
        fitting = (
            order for order in orders if all(map(_is_measured_by, order, scaler.status.currentMetrics, strict=False))
        )
        del scaler.spec.metrics[:]
        scaler.spec.metrics.extend(next(fitting, metrics))
    return autoscaler_cells(scaler, now_s)


def _is_measured_by(spec: MetricSpec, current: MetricStatus) -> bool:
    return not current.type or (spec.type, spec.resource.name) == (current.type, current.resource.name)


def _targets(scaler: HorizontalPodAutoscaler) -> str:
    current = list(scaler.status.currentMetrics)
    targets = [_target(spec, current[at] if at < len(current) else None) for at, spec in enumerate(scaler.spec.metrics)]
    if not targets:
        return NONE
    more = f" + {len(targets) - TARGETS_MAX} more..." if len(targets) > TARGETS_MAX else ""
    return ", ".join(targets[:TARGETS_MAX]) + more


def _target(spec: MetricSpec, current: MetricStatus | None) -> str:
    source, measured = measurement(spec, current)
    target = source.target
    title = f"{source.name}: " if spec.type in ("Resource", "ContainerResource") else ""
    if target.HasField("averageUtilization"):
        has_value = measured is not None and measured.HasField("averageUtilization")
        current_text = f"{measured.averageUtilization}%" if has_value else UNKNOWN
        return f"{title}{current_text}/{target.averageUtilization}%"
    field = "averageValue" if target.HasField("averageValue") else "value"
    current_text = getattr(measured, field).string if measured is not None else UNKNOWN
    average = " (avg)" if field == "averageValue" and spec.type in ("Object", "External") else ""
    return f"{title}{current_text}/{getattr(target, field).string}{average}"


def measurement(spec: MetricSpec, current: MetricStatus | None) -> tuple[Any, Any]:
    """Return an autoscaler metric's source and its current value. The value is None if nothing has been measured."""
    name = spec.type[:1].lower() + spec.type[1:]
    has_value = current is not None and current.HasField(name)
    return getattr(spec, name), getattr(current, name).current if has_value else None
