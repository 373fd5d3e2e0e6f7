"""Table cells of ``apiregistration.k8s.io``."""

from typing import Any


def api_service_cells(service: Any, now_s: float) -> dict[str, str]:
    """The cells of an API service."""
    behind = service.spec.service
    served = f"{behind.namespace}/{behind.name}" if service.spec.HasField("service") else "Local"
    condition = next((each for each in service.status.conditions if each.type == "Available"), None)
    available = "Unknown" if condition is None else condition.status
    if condition is not None and condition.status != "True":
        available = f"{condition.status} ({condition.reason})"
    return {"SERVICE": served, "AVAILABLE": available}
