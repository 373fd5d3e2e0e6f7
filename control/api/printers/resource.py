"""Table cells of ``resource.k8s.io``."""

from typing import TYPE_CHECKING

from knarr.control.api.printers.common import age

if TYPE_CHECKING:
    from knarr.protos.k8s.resource_v1_pb2 import DeviceTaintRule, ResourceClaim


def claim_cells(claim: ResourceClaim, now_s: float) -> dict[str, str]:
    """Compute the STATE column for a ResourceClaim."""
    states = ["deleted"] if claim.metadata.HasField("deletionTimestamp") else []
    if claim.status.HasField("allocation"):
        states += ["allocated", "reserved"] if claim.status.reservedFor else ["allocated"]
    return {"STATE": ",".join(states or ["pending"])}


def taint_rule_cells(rule: DeviceTaintRule, now_s: float) -> dict[str, str]:
    """Compute the TIMEADDED column for a DeviceTaintRule."""
    return {"TIMEADDED": age(rule.spec.taint.timeAdded, now_s)}
