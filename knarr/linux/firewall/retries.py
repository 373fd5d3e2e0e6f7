"""Repeats a request to firewalld in the background, because ``firewall-cmd`` can fail or hang for a while."""

import threading
from collections.abc import Callable

WAIT_S = 5.0
"""How long the caller waits for the first attempt. After that, containers start even if the firewall blocks them."""
FIRST_DELAY_S = 2.0
MAX_DELAY_S = 60.0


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
        delay_s = FIRST_DELAY_S
        while True:
            has_succeeded = self._attempt()
            self._attempted.set()
            if has_succeeded or self._canceled.wait(delay_s):
                return
            delay_s = min(delay_s * 2, MAX_DELAY_S)
