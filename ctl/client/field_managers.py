"""The field manager names that ctl's commands use.

They match kubectl's names, so that users can alternate between ctl and kubectl, and tools that read ``managedFields``
treat both alike.
"""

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
    """Return kubectl's field manager for a command such as ``["set", "image"]``, or ``ctl`` for other commands."""
    return MANAGERS.get(" ".join(command_path[:2])) or MANAGERS.get("".join(command_path[:1]), "ctl")
