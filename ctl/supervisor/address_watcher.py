"""Detects a change of the host's address or of a shared setting, and runs the program that applies it."""

import os
import signal

from knarr.concurrency.clock import until_tick
from knarr.linux.addresses import can_bind, source_address

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Mapping
    from typing import Any

CHECK_INTERVAL_S = 3.0
RETRY_S_MIN, RETRY_S_MAX = 5.0, 120.0
"""The minimum and maximum backoff between attempts to apply an address change."""


class AddressWatcher:
    """Watches the host's IP address and a settings file, and runs a command when either changes.

    The owner must call ``check`` at the time ``check_at``. ``reap(pid, callback)`` registers a callback for a child's
    exit.
    """

    def __init__(self, reap: Callable[[int, Callable[[], None]], None]) -> None:
        self._reap = reap
        self.check_at = float("inf")
        self._expected: Mapping[str, Any] = {}
        self._seen = ("", "")
        self._is_due = False
        """Whether a change still has to be applied. Only ``expect`` clears this flag."""
        self._pid = 0
        self._runs_at = 0.0
        self._pause_s = RETRY_S_MIN

    def expect(self, expected: Mapping[str, Any]) -> None:
        """Set the expected state, which consists of the host's ``address`` and the ``content`` of a ``file``.

        The keys ``argv`` and ``env`` describe the command to run on a change. ``is_due`` requests a run even without a
        change.
        """
        self._expected = expected
        self._is_due = expected["is_due"]
        self.check_at = 0.0 if expected["argv"] else float("inf")

    def check(self, now: float) -> None:
        """Run the update command if the host's address or the watched file has changed. Raises OSError."""
        self.check_at = now + until_tick(CHECK_INTERVAL_S, now)
        if self._pid:
            self._runs_at = max(self._runs_at, now + self._pause_s / 2)
            return
        expected = self._expected
        seen = _source_for(expected["address"]), _content(expected["file"], expected["content"])
        if seen != self._seen:
            self._seen = seen
            self._runs_at = 0.0
            self._pause_s = RETRY_S_MIN
        has_changed = seen != (expected["address"], expected["content"])
        if seen[0] and (has_changed or self._is_due) and self._runs_at <= now:
            self._is_due = True
            self._runs_at = now + self._pause_s
            self._pause_s = min(2 * self._pause_s, RETRY_S_MAX)
            self._pid = os.posix_spawn(expected["argv"][0], expected["argv"], expected["env"])
            self._reap(self._pid, lambda: setattr(self, "_pid", 0))

    def interrupt(self) -> None:
        """Kill the update command if it is running. It is retried later if it is still needed."""
        if self._pid:
            os.kill(self._pid, signal.SIGKILL)  # a child that is not reaped yet, so the pid is still its own


def _source_for(address: str) -> str:
    """Return ``address`` if it is local. Otherwise return the source address for reaching it, or "" without a route."""
    return address if can_bind(address) else source_address(address, ipv6=":" in address)


def _content(path: str, default: str) -> str:
    try:
        with open(path) as file:  # noqa: PTH123 - pathlib would double what this process imports
            return file.read()
    except OSError:
        return default
