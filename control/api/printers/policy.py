"""Table cells of RBAC, disruption budgets and autoscalers."""

from typing import Any

from control.api.printers.parts import NONE, UNKNOWN, UNSET, int_or_string

TARGETS_MAX = 2


def budget_cells(budget: Any, now_s: float) -> dict[str, str]:
    """The cells of a budget."""
    spec = budget.spec
    return {
        "MIN AVAILABLE": int_or_string(spec.minAvailable) if spec.HasField("minAvailable") else "N/A",
        "MAX UNAVAILABLE": int_or_string(spec.maxUnavailable) if spec.HasField("maxUnavailable") else "N/A",
    }


def binding_cells(binding: Any, now_s: float) -> dict[str, str]:
    """The cells of a binding."""

    def subjects(kind: str) -> str:
        chosen = (each for each in binding.subjects if each.kind == kind)
        return ", ".join(f"{each.namespace}/{each.name}" if kind == "ServiceAccount" else each.name for each in chosen)

    return {
        "ROLE": f"{binding.roleRef.kind}/{binding.roleRef.name}",
        "USERS": subjects("User"),
        "GROUPS": subjects("Group"),
        "SERVICEACCOUNTS": subjects("ServiceAccount"),
    }


def autoscaler_cells(scaler: Any, now_s: float) -> dict[str, str]:
    """The cells of an autoscaler."""
    target = scaler.spec.scaleTargetRef
    least = str(scaler.spec.minReplicas) if scaler.spec.HasField("minReplicas") else UNSET
    return {"REFERENCE": f"{target.kind}/{target.name}", "TARGETS": _targets(scaler), "MINPODS": least}


def _targets(scaler: Any) -> str:
    current = list(scaler.status.currentMetrics)
    shown = [_target(spec, current[at] if at < len(current) else None) for at, spec in enumerate(scaler.spec.metrics)]
    if not shown:
        return NONE
    more = f" + {len(shown) - TARGETS_MAX} more..." if len(shown) > TARGETS_MAX else ""
    return ", ".join(shown[:TARGETS_MAX]) + more


def _target(spec: Any, current: Any) -> str:
    source, measured = measurement(spec, current)
    wanted, title = source.target, f"{source.name}: " if spec.type in ("Resource", "ContainerResource") else ""
    if wanted.HasField("averageUtilization"):
        has = measured is not None and measured.HasField("averageUtilization")
        now = f"{measured.averageUtilization}%" if has else UNKNOWN
        return f"{title}{now}/{wanted.averageUtilization}%"
    field = "averageValue" if wanted.HasField("averageValue") else "value"
    now = getattr(measured, field).string if measured is not None else UNKNOWN
    average = " (avg)" if field == "averageValue" and spec.type in ("Object", "External") else ""
    return f"{title}{now}/{getattr(wanted, field).string}{average}"


def measurement(spec: Any, current: Any) -> tuple[Any, Any]:
    """The source of an autoscaler's metric, and what was measured for it; None if there is nothing."""
    name = spec.type[:1].lower() + spec.type[1:]
    has = current is not None and current.HasField(name)
    return getattr(spec, name), getattr(current, name).current if has else None
