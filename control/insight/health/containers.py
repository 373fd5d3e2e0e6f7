"""Judges the health of a Docker container. This module is pure (it does no I/O)."""

from typing import TYPE_CHECKING

from knarr.control.insight.health.states import CRASH_LOOP, CRASHED, NOT_READY, Health, State

if TYPE_CHECKING:
    from knarr.containers.docker_responses import ContainerState

STOPPED_CODES = (130, 137, 143)
"""The exit codes of a program that the user has stopped."""
STABLE_S = 10
"""How long a restarted container must run to no longer count as crash-looping, in seconds."""

START_ERROR = "StartError"
OUT_OF_MEMORY = "OOMKilled"


def judge_container(state: ContainerState, restarts: int = 0, uptime_s: float = 0, was_stopped: bool = False) -> Health:
    """Return a container's health, given the ``State``, ``RestartCount`` and ``WasStopped`` that the engine reports."""
    status = state["Status"]
    if status == "running":
        return _judge_running(state, restarts, uptime_s)
    if error := state.get("Error"):
        return Health(State.FAILING, START_ERROR, error)
    if status == "removing":
        return Health(State.TERMINATING)
    if status in ("created", "paused"):
        return Health(State.STOPPED, status.title())
    code = state["ExitCode"]
    if code and state.get("OOMKilled"):
        return Health(State.FAILING, OUT_OF_MEMORY, "it ran out of memory")
    message = f"it exited with code {code}"
    if status == "restarting":
        return Health(State.FAILING, CRASH_LOOP, message)
    if was_stopped or code in STOPPED_CODES:
        return Health(State.STOPPED, "Stopped", message)
    return Health(State.FAILING, CRASHED, message) if code else Health(State.COMPLETED)


def _judge_running(state: ContainerState, restarts: int, uptime_s: float) -> Health:
    if restarts > 1 and uptime_s < STABLE_S:
        return Health(State.FAILING, CRASH_LOOP, f"it has restarted {restarts} times")
    check = state.get("Health")
    if check and check["Status"] == "unhealthy":
        return Health(State.FAILING, NOT_READY, "its health check fails")
    if check and check["Status"] == "starting":
        return Health(State.STARTING, NOT_READY, "its health check has not passed yet")
    return Health(State.READY)
