"""Table cells of ``apps/v1``."""

from typing import TYPE_CHECKING

from knarr.control.api.printers.common import NONE

if TYPE_CHECKING:
    from knarr.protos.k8s.apps_v1_pb2 import ControllerRevision, Deployment, StatefulSet


def ready_cells(workload: Deployment | StatefulSet, now_s: float) -> dict[str, str]:
    """Compute the READY column for a Deployment or StatefulSet."""
    return {"READY": f"{workload.status.readyReplicas}/{workload.spec.replicas}"}


def revision_cells(revision: ControllerRevision, now_s: float) -> dict[str, str]:
    """Compute the CONTROLLER column for a ControllerRevision."""
    owner = next((reference for reference in revision.metadata.ownerReferences if reference.controller), None)
    return {"CONTROLLER": f"{owner.kind.lower()}.{owner.apiVersion.partition('/')[0]}/{owner.name}" if owner else NONE}
