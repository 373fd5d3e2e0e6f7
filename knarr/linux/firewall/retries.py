"""Repeats a request to firewalld in the background, because ``firewall-cmd`` can fail or hang for a while."""

import threading
from collections.abc import Callable

from knarr.concurrency.backoff import Backoff

WAIT_S = 5.0
"""How long the caller waits for the first attempt. After that, containers start even if the firewall blocks them."""
BACKOFF = Backoff(2.0, 60.0)


class RetriedCall:
    """Calls ``attempt`` in a thread, with growing delays, until it returns True or the call is canceled."""

    def __init__(self, attempt: Callable[[], bool]) -> None:
        self._attempt = attempt
        self._attempted = threading.Event()
        self._canceled = threading.Event()
        self._thread = threading.Thread(target=self._repeat, name="firewall-cmd", daemon=True)

    def start(self) -> None:
        """Start the attempts, and wait a short time for the first one."""
        self._thread.start()
        self._attempted.wait(WAIT_S)

    def cancel(self) -> None:
        """Prevent further attempts, and wait a short time for one that is in progress."""
        self._canceled.set()
        self._thread.join(WAIT_S)

    def _repeat(self) -> None:
        for delay_s in BACKOFF.delays():
            has_succeeded = self._attempt()
            self._attempted.set()
            if has_succeeded or self._canceled.wait(delay_s):
                return
