"""Table cells of ``flowcontrol.apiserver.k8s.io``."""

from typing import Any

from control.api.printers.common import NONE


def flow_schema_cells(schema: Any, now_s: float) -> dict[str, str]:
    """The cells of a flow schema."""
    return {
        "MISSINGPL": next(
            (condition.status for condition in schema.status.conditions if condition.type == "Dangling"), "?"
        )
    }


def priority_level_cells(level: Any, now_s: float) -> dict[str, str]:
    """The cells of a priority level."""
    spec, response = level.spec, level.spec.limited.limitResponse
    share = spec.limited if spec.HasField("limited") else spec.exempt
    shares = str(share.nominalConcurrencyShares) if share.HasField("nominalConcurrencyShares") else NONE
    return {"NOMINALCONCURRENCYSHARES": shares} | {
        name.upper(): str(getattr(response.queuing, name)) if response.HasField("queuing") else NONE
        for name in ("queues", "handSize", "queueLengthLimit")
    }
