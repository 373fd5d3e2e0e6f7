"""The field managers under which commands write.

They are kubectl's, so that users can alternate between the two, and so that tools that look for these names in
``managedFields`` treat both alike.
"""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

SERVER_SIDE_MANAGER = "kubectl"
MANAGERS = {
    **{verb: f"kubectl-{verb}" for verb in ("annotate", "autoscale", "create", "edit", "expose", "label")},
    **{verb: f"kubectl-{verb}" for verb in ("patch", "replace", "rollout", "run", "set", "taint")},
    **dict.fromkeys(("apply", "diff"), "kubectl-client-side-apply"),
    **dict.fromkeys(("certificate", "cordon", "debug", "drain", "scale", "uncordon"), "kubectl"),
    **dict.fromkeys(("apply set-last-applied", "rollout undo"), "kubectl"),
}


def manager_of(command_path: Sequence[str]) -> str:
    """The field manager of a command such as ``["set", "image"]``; ``ctl`` if kubectl has no such command."""
    return MANAGERS.get(" ".join(command_path[:2])) or MANAGERS.get("".join(command_path[:1]), "ctl")
