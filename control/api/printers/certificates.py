"""Table cells of ``certificates.k8s.io``."""

from typing import TYPE_CHECKING

from knarr.control.api.formats.times import human_duration
from knarr.control.api.printers.common import NONE

if TYPE_CHECKING:
    from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest, PodCertificateRequest


def request_cells(request: CertificateSigningRequest, now_s: float) -> dict[str, str]:
    """Compute the duration and condition columns for a CertificateSigningRequest."""
    duration = human_duration(request.spec.expirationSeconds) if request.spec.HasField("expirationSeconds") else NONE
    return {"REQUESTEDDURATION": duration, "CONDITION": _state(request)}


def pod_request_cells(request: PodCertificateRequest, now_s: float) -> dict[str, str]:
    """Compute the state column for a PodCertificateRequest."""
    return {"STATE": next((condition.type for condition in request.status.conditions), "Pending")}


def _state(request: CertificateSigningRequest) -> str:
    """Summarize the request's state, such as ``Pending`` or ``Approved,Issued``."""
    types = {condition.type for condition in request.status.conditions}
    decision = next((type_ for type_ in ("Denied", "Approved") if type_ in types), "Pending")
    failed = "Failed" in types
    issued = bool(request.status.certificate)
    return ",".join([decision, *(["Failed"] if failed else []), *(["Issued"] if issued else [])])
