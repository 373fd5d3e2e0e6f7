"""Table cells of ``apiregistration.k8s.io``."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from knarr.protos.k8s.apiregistration_v1_pb2 import APIService


def api_service_cells(service: APIService, now_s: float) -> dict[str, str]:
    """Compute the SERVICE and AVAILABLE columns for an APIService."""
    reference = service.spec.service
    service_name = f"{reference.namespace}/{reference.name}" if service.spec.HasField("service") else "Local"
    condition = next((candidate for candidate in service.status.conditions if candidate.type == "Available"), None)
    available = "Unknown" if condition is None else condition.status
    if condition is not None and condition.status != "True":
        available = f"{condition.status} ({condition.reason})"
    return {"SERVICE": service_name, "AVAILABLE": available}
