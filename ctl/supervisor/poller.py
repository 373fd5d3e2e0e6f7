"""Waits for descriptors and for the exits of child processes, and writes the supervisor's log."""

import os
import select
import time
from contextlib import suppress

from knarr.linux import compat

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable

RETRY_S = 1.0
"""The pause after an unexpected failure, whose cause may persist."""


def write_log(level: str, text: str) -> None:
    """Write a line to the supervisor's log, in the format of the components' logs. On a full disk it is lost."""
    stamp = time.strftime("%Y-%m-%dT%H:%M:%S", time.gmtime())
    with suppress(OSError):
        os.write(2, os.fsencode(f"{stamp}.{int(time.time() % 1 * 1000):03d}Z {level} supervisor {text}\n"))


def call_safely(work: Callable[[], None]) -> None:
    """Call ``work``, and log a failure. The supervisor continues, because nothing would restart it."""
    try:
        work()
    except Exception as err:
        write_log("ERROR", f"continues after a failure: {err!r}")
        time.sleep(RETRY_S)


def reap(pid: int) -> int:
    """Wait for a child process to exit, and return its wait status."""
    return os.waitpid(pid, 0)[1]


class Poller:
    """Calls a handler for each descriptor that is readable."""

    def __init__(self) -> None:
        self.poll = select.poll()
        self.handlers: dict[int, Callable[[], None]] = {}

    def on(self, fd: int, handler: Callable[[], None]) -> None:
        """Call ``handler`` whenever ``fd`` is readable."""
        self.handlers[fd] = handler
        self.poll.register(fd, select.POLLIN)

    def off(self, fd: int) -> None:
        """Stop watching ``fd``."""
        if self.handlers.pop(fd, None):
            self.poll.unregister(fd)

    def reap(self, pid: int, then: Callable[[], None] = lambda: None) -> None:
        """Register ``then`` to be called when the child process ``pid`` exits."""
        self.wait(pid, lambda status: then())

    def wait(self, pid: int, then: Callable[[int], None]) -> None:
        """Register ``then`` to be called with the wait status when the child process ``pid`` exits."""
        pidfd = compat.pidfd_open(pid)

        def on_exit() -> None:
            status = reap(pid)
            self.off(pidfd)
            os.close(pidfd)
            then(status)

        self.on(pidfd, on_exit)
