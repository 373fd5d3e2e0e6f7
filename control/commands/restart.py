"""The patch that restarts a workload, for ``ctl rollout restart`` and the web UI.

This module is pure (it does no I/O).
"""

from datetime import UTC, datetime
from typing import Any

from knarr.control.commands.messages import Refusal

RESTARTED_AT = "kubectl.kubernetes.io/restartedAt"


def restart_patch(name: str, is_paused: bool, now: float) -> dict[str, Any]:
    """Return the merge patch that restarts the pods of the workload ``name``. Raises Refusal if it is paused."""
    if is_paused:
        raise Refusal(f'deployments.apps "{name}" can\'t restart paused deployment (run rollout resume first)')
    stamp = datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return {"spec": {"template": {"metadata": {"annotations": {RESTARTED_AT: stamp}}}}}
