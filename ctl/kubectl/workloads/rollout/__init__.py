"""``ctl rollout``: shows, restarts, pauses and undoes rollouts of a workload."""

from knarr.ctl.lib.parsing import cli

rollout = cli.Group(
    "Watch, restart, pause and undo rollouts.",
    {
        "status": "knarr.ctl.kubectl.workloads.rollout.status:status",
        "restart": "knarr.ctl.kubectl.workloads.rollout.restart:restart",
        "pause": "knarr.ctl.kubectl.workloads.rollout.restart:pause",
        "resume": "knarr.ctl.kubectl.workloads.rollout.restart:resume",
        "history": "knarr.ctl.kubectl.workloads.rollout.history:history",
        "undo": "knarr.ctl.kubectl.workloads.rollout.history:undo",
    },
)
