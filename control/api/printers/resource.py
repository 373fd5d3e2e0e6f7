"""Table cells of ``resource.k8s.io``."""

from __future__ import annotations

from typing import TYPE_CHECKING

from knarr.control.api.printers.common import UNSET, age

if TYPE_CHECKING:
    from knarr.protos.k8s.resource_v1_pb2 import DeviceTaintRule, ResourceClaim, ResourceSlice


def claim_cells(claim: ResourceClaim, now_s: float) -> dict[str, str]:
    """Compute the STATE column for a ResourceClaim."""
    states = ["deleted"] if claim.metadata.HasField("deletionTimestamp") else []
    if claim.status.HasField("allocation"):
        states += ["allocated", "reserved"] if claim.status.reservedFor else ["allocated"]
    return {"STATE": ",".join(states or ["pending"])}


def slice_cells(resource_slice: ResourceSlice, now_s: float) -> dict[str, str]:
    """Compute the NODE column for a ResourceSlice."""
    return {"NODE": resource_slice.spec.nodeName or ("<all>" if resource_slice.spec.allNodes else UNSET)}


def taint_rule_cells(rule: DeviceTaintRule, now_s: float) -> dict[str, str]:
    """Compute the TIMEADDED column for a DeviceTaintRule."""
    return {"TIMEADDED": age(rule.spec.taint.timeAdded, now_s)}
