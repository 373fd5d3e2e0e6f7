"""Table cells of ``apps/v1``."""

from typing import Any

from control.api.printers.common import NONE


def ready_cells(workload: Any, now_s: float) -> dict[str, str]:
    """The cells of a deployment or stateful set."""
    return {"READY": f"{workload.status.readyReplicas}/{workload.spec.replicas}"}


def revision_cells(revision: Any, now_s: float) -> dict[str, str]:
    """The cells of a revision."""
    owner = next((reference for reference in revision.metadata.ownerReferences if reference.controller), None)
    return {"CONTROLLER": f"{owner.kind.lower()}.{owner.apiVersion.partition('/')[0]}/{owner.name}" if owner else NONE}
