"""When a container that has ended is restarted: docker's restart policies. Pure."""

from dataclasses import dataclass

from ctl.container.errors import DaemonError
from ctl.errors import fail

POLICIES = ("no", "on-failure", "always", "unless-stopped")
DELAY_MIN_MS, DELAY_MAX_MS = 100, 60_000
"""The delay of the first restart, and the maximum. Each further restart waits twice as long as the last."""
RAN_WELL_S = 10
"""After a run of so many seconds the delay starts from the beginning."""
NEVER = 1 << 62
"""As the time at which a container was stopped: only its user starts it again."""


@dataclass(frozen=True)
class Marks:
    """The facts that restarts depend on and that the runtime does not know."""

    stopped_at: int = 0
    """When its user stopped it, in nanoseconds; 0 once the user has started it again."""
    restarts: int = 0
    delay_ms: int = 0
    """The delay of the last restart."""


@dataclass(frozen=True)
class End:
    """How a container ended; times in nanoseconds."""

    started_at: int
    finished_at: int
    exit_code: int


def parse_policy(text: str) -> str:
    """The policy of ``--restart`` as it is stored: its name, and for ``on-failure:3`` the retries. Raises CtlError,
    DaemonError in docker's words."""
    name, colon, number = text.partition(":")
    if colon and not number.removeprefix("-").isdecimal():
        fail("invalid restart policy format: maximum retry count must be an integer")
    if name not in ("", *POLICIES):
        raise DaemonError(f"invalid restart policy '{name}': it is one of {', '.join(POLICIES)}")
    if colon and name != "on-failure":
        raise DaemonError(f"invalid restart policy: maximum retry count cannot be used with restart policy '{name}'")
    if number.startswith("-"):
        raise DaemonError("invalid restart policy: maximum retry count cannot be negative")
    return name + (f":{int(number)}" if int(number or 0) else "") if name != "no" else ""


def policy_of(text: str) -> tuple[str, int]:
    """(name, maximum of retries) of a stored policy; 0: no maximum."""
    name, _, number = text.partition(":")
    return name or "no", int(number or 0)


def next_start(policy: str, marks: Marks, end: End, runtime_started_at: int = 0) -> int | None:
    """When a container that has ended is to be restarted, in nanoseconds; None: not automatically.

    A restart of the runtime counts as a restart of docker's daemon: it restarts what was running, and with ``always``
    also what the user had stopped.
    """
    name, retries_max = policy_of(policy)
    if marks.stopped_at and (marks.stopped_at >= runtime_started_at or name == "unless-stopped"):
        return None
    if name == "no" or (name == "on-failure" and (not end.exit_code or 0 < retries_max <= marks.restarts)):
        return None
    return 0 if end.finished_at < runtime_started_at else end.finished_at + delay_ms(marks, end) * 1_000_000


def delay_ms(marks: Marks, end: End) -> int:
    """How long after the container's end the next restart waits."""
    ran_ns = end.finished_at - end.started_at if end.started_at else 0
    if not marks.delay_ms or ran_ns >= RAN_WELL_S * 1_000_000_000:
        return DELAY_MIN_MS
    return min(2 * marks.delay_ms, DELAY_MAX_MS)


def marks_after(marks: Marks, end: End, runtime_started_at: int) -> Marks:
    """The marks of a container that is restarted automatically."""
    if end.finished_at < runtime_started_at:
        return Marks()
    return Marks(restarts=marks.restarts + 1, delay_ms=delay_ms(marks, end))
