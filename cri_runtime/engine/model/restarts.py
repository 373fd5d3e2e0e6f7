"""Docker's restart policies: whether and when an exited container is restarted.

This module is pure (it does no I/O).
"""

from knarr.concurrency.backoff import Backoff
from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.model.docker_types import (
    HostConfig,
    RestartPolicy,
)
from knarr.cri_runtime.engine.model.record import State

POLICIES = ("no", "always", "on-failure", "unless-stopped")
BACKOFF = Backoff(0.1, 60)
"""The delays between the automatic restarts of a container."""
BACKOFF_RESET_S = 10
"""The restart backoff is reset after a container has run for this many seconds."""
NEVER = 1 << 62
"""A value of ``stopped_at`` that prevents all automatic restarts."""


def check_policy(policy: RestartPolicy) -> None:
    """Raises BadRequest for an invalid RestartPolicy."""
    name = policy["Name"]
    retries = policy["MaximumRetryCount"]
    if name not in ("", *POLICIES):
        known = "'no', 'always', 'on-failure', or 'unless-stopped'"
        raise BadRequest(f"invalid restart policy: unknown policy '{name}'; use one of {known}")
    if retries and name not in ("", "on-failure"):
        raise BadRequest("invalid restart policy: maximum retry count can only be used with 'on-failure'")
    if retries < 0:
        raise BadRequest("invalid restart policy: maximum retry count cannot be negative")


def has_policy(host: HostConfig) -> bool:
    """Whether a HostConfig requests automatic restarts."""
    return host["RestartPolicy"]["Name"] not in ("", "no")


def next_start(policy: RestartPolicy, state: State, runtime_started_at: int) -> int | None:
    """Return the time in nanoseconds at which to restart an exited container, or None for no automatic restart.

    Restarting the runtime has the same effect as restarting dockerd. For example, a container with the policy
    ``always`` then starts even if the user had stopped it.
    """
    name = policy["Name"]
    if name in ("", "no") or not state.finished_at:
        return None
    if state.stopped_at and (state.stopped_at >= runtime_started_at or name == "unless-stopped"):
        return None
    if name == "on-failure" and (not state.exit_code or 0 < policy["MaximumRetryCount"] <= state.restarts):
        return None
    return 0 if state.finished_at < runtime_started_at else state.finished_at + delay_ms(state) * 1_000_000


def delay_ms(state: State) -> int:
    """Return the delay between the container's exit and its next restart."""
    ran_ns = state.finished_at - state.started_at if state.started_at and not state.error else 0
    previous_ms = 0 if ran_ns >= BACKOFF_RESET_S * 1_000_000_000 else state.delay_ms
    return round(BACKOFF.after(previous_ms / 1000) * 1000)


def count_restart(state: State, runtime_started_at: int) -> tuple[int, int]:
    """Return the restart count and the last delay after one more automatic restart."""
    return (0, 0) if state.finished_at < runtime_started_at else (state.restarts + 1, delay_ms(state))
