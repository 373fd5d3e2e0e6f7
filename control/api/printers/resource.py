"""Table cells of ``resource.k8s.io``."""

from typing import Any

from control.api.printers.parts import UNSET


def claim_cells(claim: Any, now_s: float) -> dict[str, str]:
    """The cells of a claim of devices."""
    states = ["deleted"] if claim.metadata.HasField("deletionTimestamp") else []
    if claim.status.HasField("allocation"):
        states += ["allocated", "reserved"] if claim.status.reservedFor else ["allocated"]
    return {"STATE": ",".join(states or ["pending"])}


def slice_cells(piece: Any, now_s: float) -> dict[str, str]:
    """The cells of a driver's offer of devices."""
    return {"NODE": piece.spec.nodeName or ("<all>" if piece.spec.allNodes else UNSET)}
