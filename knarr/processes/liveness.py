"""Decides whether a process that does not respond is hung or only slow, and asks it for its stacks.

The supervisor uses this for the components, and the runtime uses it for the container engine. It imports little, so
that the supervisor stays small.
"""

import os
import signal
import time
from contextlib import suppress

from knarr.linux import procfs

CHECK_INTERVAL_S = 5.0
"""How often to check on a process that has not responded to a liveness probe."""
LIVENESS_TIMEOUT_S = 90.0
"""How long a component may ignore a liveness probe before it is restarted, not counting CPU or disk waits."""
STARTUP_TIMEOUT_S = 300.0
"""How long a newly started component may take to answer its first liveness probe."""

STACKS_SIGNAL = signal.SIGUSR2
STACKS_END = "End of the stacks."
"""The last line that a process writes in response to STACKS_SIGNAL."""


class Silence:
    """Measures how long a process has left a probe unanswered."""

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._cpu_s, _ = activity(pid)
        self._began_at = self._checked_at = time.monotonic()
        self._has_requested_stacks = False
        self.effective_s = 0.0
        """How long the probe has gone unanswered, adjusted for the host's load and speed."""

    def count(self, slowness: float = 1.0) -> None:
        """Add the time since the last call to ``effective_s``. At half the timeout, request the process's stacks."""
        now = time.monotonic()
        cpu_s, is_waiting = activity(self._pid)
        elapsed_s = min(now - self._checked_at, 2 * CHECK_INTERVAL_S)  # it is longer if this process had to wait, too
        self.effective_s += effective_wait_s(elapsed_s, cpu_s - self._cpu_s, is_waiting, slowness)
        self._checked_at = now
        self._cpu_s = cpu_s
        if is_traced(self._pid):
            self.effective_s = 0.0
        if self.effective_s >= LIVENESS_TIMEOUT_S / 2 and not self._has_requested_stacks:
            self._has_requested_stacks = True
            with suppress(OSError):
                request_stacks(self._pid)

    def describe_kill(self) -> str:
        """Return the reason to report if the process is killed now."""
        return f"did not respond for {time.monotonic() - self._began_at:.0f} s and was killed"


def request_stacks(pid: int) -> None:
    """Ask a process to write its stacks to its log. Raises OSError if it cannot do that."""
    status = procfs.status(pid)
    if status["State"][0] in "Tt":
        raise OSError("it is paused by a signal or a debugger; resume it first")
    if "SigCgt" not in status:  # as in gVisor
        raise OSError("this kernel does not show whether the process would survive the request")
    if not int(status["SigCgt"], 16) & 1 << (STACKS_SIGNAL - 1):  # the signal would kill it
        raise OSError("it is still starting")
    os.kill(pid, STACKS_SIGNAL)


def effective_wait_s(elapsed_s: float, cpu_s: float, is_waiting: bool, slowness: float) -> float:
    """Return how much of ``elapsed_s`` counts toward a component's liveness timeout.

    If the component is running or waiting for CPU or disk (``is_waiting``), it may just be slow. Then only its CPU time
    ``cpu_s`` counts, divided by the host's ``slowness`` factor. If the component is sleeping, the whole time counts.
    """
    return min(elapsed_s, cpu_s / slowness) if is_waiting else elapsed_s


def is_hung(effective_s: float, has_responded: bool, hangs: int) -> bool:
    """Return whether a component has been unresponsive for long enough to be restarted.

    Args:
        effective_s: how long the probe has gone unanswered, adjusted for host load.
        has_responded: whether the component has answered any probe since it started.
        hangs: the number of consecutive restarts due to hangs. Each one doubles the timeout.
    """
    limit_s: float = (LIVENESS_TIMEOUT_S if has_responded else STARTUP_TIMEOUT_S) * 2 ** min(hangs, 5)
    return effective_s >= limit_s


def activity(pid: int, ignored_thread: int = 0) -> tuple[float, bool]:
    """Return a process's CPU time in seconds, and whether any thread is running or waiting for CPU or disk."""
    ticks = 0
    states = ""
    with suppress(OSError):  # it has just exited
        ticks = procfs.Stat(pid).cpu_ticks
        for thread in {*procfs.threads(pid)} - {f"{pid}/task/{ignored_thread}"}:
            with suppress(OSError):
                states += procfs.Stat(thread).state
    return ticks / procfs.TICKS_PER_S, "R" in states or "D" in states


def is_traced(pid: int) -> bool:
    """Whether a debugger is attached to a process."""
    try:
        return procfs.status(pid)["TracerPid"] != "0"
    except OSError:
        return False
