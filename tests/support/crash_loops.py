"""Container statuses and whether each is a crash loop."""

import time
from typing import Any, NamedTuple

NOW = 1_800_000_000


class Case(NamedTuple):
    pod: dict[str, Any]
    is_crash_looping: bool
    is_failing: bool


def pod(state: dict[str, Any], policy: str = "Always", spec: dict[str, Any] | None = None, **status: Any) -> Any:
    """A running pod whose container main has this state."""
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {},
        "spec": {"nodeName": "a", "restartPolicy": policy, "containers": [{"name": "main", **(spec or {})}]},
        "status": {"phase": "Running", "containerStatuses": [{"name": "main", "state": state, **status}]},
    }


def restarted(restarts: int, last_run_s: int, uptime_s: int, **last: Any) -> Any:
    def ago(seconds: int) -> str:
        return time.strftime("%FT%TZ", time.gmtime(NOW - seconds))

    terminated = {"exitCode": 1, "startedAt": ago(uptime_s + last_run_s), "finishedAt": ago(uptime_s), **last}
    state = {"running": {"startedAt": ago(uptime_s)}}
    return pod(state, ready=True, restartCount=restarts, lastState={"terminated": terminated})


COMPLETED = {"terminated": {"exitCode": 0}}
RESTART_RULE = {"restartPolicyRules": [{"action": "Restart", "exitCodes": {"operator": "In", "values": [0]}}]}
CASES = {
    "backing off": Case(pod({"waiting": {"reason": "CrashLoopBackOff"}}, restartCount=1), True, True),
    "being created": Case(pod({"waiting": {"reason": "ContainerCreating"}}), False, False),
    "has just failed": Case(pod({"terminated": {"exitCode": 3}}), True, True),
    "exited, but must run": Case(pod(COMPLETED), True, True),
    "exited, and a rule restarts it": Case(pod(COMPLETED, "Never", RESTART_RULE), True, True),
    "completed": Case(pod(COMPLETED, "OnFailure"), False, False),
    "completed, by its own policy": Case(pod(COMPLETED, spec={"restartPolicy": "Never"}), False, False),
    "between crashes": Case(restarted(2, last_run_s=20, uptime_s=39), True, True),
    "outlived its last run": Case(restarted(2, last_run_s=20, uptime_s=40), False, False),
    "between successful exits": Case(restarted(3, last_run_s=120, uptime_s=100, exitCode=0), True, True),
    "crashed before the back-off was reset": Case(restarted(9, last_run_s=599, uptime_s=1), True, True),
    "crashed after the back-off was reset": Case(restarted(9, last_run_s=600, uptime_s=1), False, False),
    "one early crash": Case(restarted(1, last_run_s=59, uptime_s=1), False, True),
    "one late crash": Case(restarted(1, last_run_s=60, uptime_s=1), False, False),
    "stopped once": Case(restarted(1, last_run_s=5, uptime_s=1, exitCode=143), False, False),
    "out of memory once": Case(restarted(1, last_run_s=5, uptime_s=1, exitCode=137, reason="OOMKilled"), False, True),
    "never started before": Case(restarted(2, last_run_s=0, uptime_s=1, startedAt=None), False, False),
    "its node was restarted": Case(
        restarted(2, last_run_s=5, uptime_s=1, reason="ContainerStatusUnknown"), False, False
    ),
}
