"""Decides which signals end an interception.

| signal | effect |
| --- | --- |
| SIGTERM, SIGHUP | the program is stopped |
| SIGINT, SIGQUIT in a terminal's foreground | ignored, because the program also receives the signal and handles it |
| SIGINT, SIGQUIT otherwise | the program is stopped |
| SIGUSR1, which ``ctl dev`` sends when it exits | the program is stopped, unless it is handling a Ctrl-C |
"""

import asyncio
import os
import signal
from contextlib import suppress

from knarr.ctl.lib.parsing import cli
from knarr.linux.paths import Held

REORDER_S = 0.2
"""How long to delay handling SIGUSR1, so that a SIGINT sent at the same time is handled first."""


class Signals:
    """Installs signal handlers in the running event loop, and decides when to stop the local program."""

    def __init__(self) -> None:
        self.stop = asyncio.Event()
        """An event that is set when the local program must be stopped."""
        self.interrupts = 0
        """The number of SIGINT and SIGQUIT signals that came from the terminal, such as through Ctrl-C."""
        loop = asyncio.get_running_loop()
        for number in (signal.SIGTERM, signal.SIGHUP):
            if signal.getsignal(number) != signal.SIG_IGN:
                loop.add_signal_handler(number, self.stop.set)
        for number in (signal.SIGINT, signal.SIGQUIT):
            loop.add_signal_handler(number, self._on_interrupt)
        loop.add_signal_handler(signal.SIGUSR1, lambda: loop.call_later(REORDER_S, self._on_parent_exit))

    def _on_interrupt(self) -> None:
        if _is_in_foreground():
            self.interrupts += 1
        else:
            self.stop.set()

    def _on_parent_exit(self) -> None:
        if self.interrupts:
            cli.echo("Waiting for the program to exit. Press Ctrl-C again to stop it.", err=True)
        else:
            self.stop.set()


def _is_in_foreground() -> bool:
    with suppress(OSError), Held(os.open("/dev/tty", os.O_RDONLY | os.O_CLOEXEC)) as terminal:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    return False
