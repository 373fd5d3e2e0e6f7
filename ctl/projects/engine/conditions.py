"""Evaluates ``depends_on`` and ``--wait`` conditions for containers. This module is pure (it does no I/O)."""

from typing import TYPE_CHECKING

from knarr.control.insight.health.containers import judge_container
from knarr.control.insight.health.states import State
from knarr.ctl.lib.errors import fail

if TYPE_CHECKING:
    from knarr.containers.docker_responses import ContainerState

STARTED = "service_started"
COMPLETED = "service_completed_successfully"
RUNNING_OR_HEALTHY = "running_or_healthy"
"""The condition that ``--wait`` uses. A container must be running, and healthy if it has a health check."""
STABLE_S = 0.5
"""How long a container must stay running to satisfy ``--wait``. Docker Compose first checks after this delay."""


class Wait:
    """Tracks whether one container has met a condition, such as being healthy."""

    def __init__(self, name: str, condition: str) -> None:
        self._name = name
        self._condition = condition
        self._runs: dict[str, float] = {}
        """Maps each of the container's start times to the time at which that start was first observed."""
        self._was_met = False

    def is_over(self, state: ContainerState, now: float) -> bool:
        """Whether the container meets the condition at the time ``now``. Raises CtlError if it never will.

        A caller that waits for several containers keeps checking all of them, and so notices a later crash.
        """
        if state["Status"] in ("exited", "dead"):
            # A container that was ready may finish its work while the caller still waits for slower ones.
            if state["ExitCode"] or not (self._was_met or self._condition == COMPLETED):
                fail(f"container {self._name} exited ({state['ExitCode']})")
            return True
        if self._condition == COMPLETED:
            return False
        age = now - self._runs.setdefault(state["StartedAt"], now)
        is_stable = age >= STABLE_S or self._condition != RUNNING_OR_HEALTHY
        self._was_met = self._is_ready(state) and is_stable
        return self._was_met

    def _is_ready(self, state: ContainerState) -> bool:
        health = state.get("Health")
        if not health and self._condition != RUNNING_OR_HEALTHY:
            fail(f"container {self._name} has no healthcheck configured")
        # Like Docker Compose, this gives up on an unhealthy container even if it is being restarted.
        if health and health["Status"] == "unhealthy":
            output = "".join(result["Output"] for result in (health.get("Log") or [])[-1:]).strip()
            fail(f"container {self._name} is unhealthy" + (f": {output}" if output else ""))
        return judge_container(state).state is State.READY
