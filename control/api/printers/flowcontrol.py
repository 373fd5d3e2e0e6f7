"""Table cells of ``flowcontrol.apiserver.k8s.io``."""

from typing import TYPE_CHECKING

from knarr.control.api.printers.common import NONE

if TYPE_CHECKING:
    from knarr.protos.k8s.flowcontrol_v1_pb2 import FlowSchema, PriorityLevelConfiguration


def flow_schema_cells(schema: FlowSchema, now_s: float) -> dict[str, str]:
    """Compute the MISSINGPL column, which shows whether a FlowSchema's priority level is missing."""
    return {
        "MISSINGPL": next(
            (condition.status for condition in schema.status.conditions if condition.type == "Dangling"), "?"
        )
    }


def priority_level_cells(level: PriorityLevelConfiguration, now_s: float) -> dict[str, str]:
    """Compute the concurrency and queuing columns for a PriorityLevelConfiguration."""
    spec = level.spec
    response = level.spec.limited.limitResponse
    share = spec.limited if spec.HasField("limited") else spec.exempt
    shares = str(share.nominalConcurrencyShares) if share.HasField("nominalConcurrencyShares") else NONE
    return {"NOMINALCONCURRENCYSHARES": shares} | {
        name.upper(): str(getattr(response.queuing, name)) if response.HasField("queuing") else NONE
        for name in ("queues", "handSize", "queueLengthLimit")
    }
