"""Runs the program that renews certificates: every hour, after a clock jump, and again while it fails."""

import os
import signal

from knarr.concurrency.clock import POLL_S, JumpDetector, until_tick
from knarr.ctl.supervisor import children
from knarr.ctl.supervisor.spec import describe_exit
from knarr.linux import compat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

INTERVAL_S = 3600.0
RETRY_S_MIN, RETRY_S_MAX = 3.0, 60.0
TIMEOUT_S = 600.0
MESSAGE_CHARS_MAX = 400


class Renewer:
    """Periodically runs the command that renews certificates.

    The owner must call ``check`` at the time ``check_at``. ``wait(pid, callback)`` registers a callback for a child's
    exit.
    """

    def __init__(self, wait: Callable[[int, Callable[[int], None]], None], log: Callable[[str], None]) -> None:
        self._wait = wait
        self._log = log
        self._argv: list[str] = []
        self._env: Mapping[str, str] = {}
        self._clock = JumpDetector()
        self._pid = 0
        self._started_at = 0.0
        self._runs_at = float("inf")
        self._retry_s = RETRY_S_MIN
        self.check_at = float("inf")
        self.failure = ""
        """The error from the last renewal, or an empty string if it succeeded."""

    def configure(self, argv: list[str], env: Mapping[str, str], now: float) -> None:
        """Set the renewal command. If the last run failed, clear the error and retry soon."""
        self._argv = argv
        self._env = env
        self._runs_at = min(self._runs_at, now if self.failure else now + INTERVAL_S)
        self.check_at = now + POLL_S if argv else float("inf")
        self.failure = ""

    def check(self, now: float) -> None:
        """Start the renewal command if it is due, and kill a run that has timed out."""
        self.check_at = now + until_tick(POLL_S, now)
        if self._clock.has_jumped():
            self._runs_at = now
            self._retry_s = RETRY_S_MIN
        if self._pid and now - self._started_at > TIMEOUT_S:
            os.kill(self._pid, signal.SIGKILL)  # not reaped yet, so the pid is still our child's
        if self._pid or now < self._runs_at:
            return
        self._runs_at = now + INTERVAL_S
        self._started_at = now
        errors = compat.memfd_create("renewal")  # not the log: a full disk is a likely cause of failure
        try:
            to_memory = [(os.POSIX_SPAWN_DUP2, errors, 2)]
            self._pid = os.posix_spawn(self._argv[0], self._argv, self._env, file_actions=to_memory)
        except OSError as err:
            os.close(errors)
            self._fail(f"cannot start {self._argv[0]}: {err}")
        else:
            self._wait(self._pid, lambda status: self._finish(status, errors))

    def _finish(self, status: int, errors: int) -> None:
        message = children.last_line(f"/proc/self/fd/{errors}", 0, MESSAGE_CHARS_MAX).removeprefix("error: ")
        os.close(errors)
        self._pid = 0
        if status:
            self._fail(message or f"the program {describe_exit(os.waitstatus_to_exitcode(status))}")
        else:
            self.failure = ""
            self._retry_s = RETRY_S_MIN

    def _fail(self, cause: str) -> None:
        if cause != self.failure:
            self._log(f"cannot renew certificates: {cause}")
        self.failure = cause
        self._runs_at = min(self._runs_at, self.check_at + self._retry_s)
        self._retry_s = min(2 * self._retry_s, RETRY_S_MAX)
