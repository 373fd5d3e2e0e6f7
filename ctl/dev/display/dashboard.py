"""Shows the state of the services in the terminal and in the web UI, and handles the keys."""

import os
import signal
import time
from collections.abc import Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial

from knarr.ctl.dev.display.screen import Screen, is_interactive
from knarr.ctl.dev.display.summary import summary_lines, table
from knarr.ctl.dev.display.web_status import WebStatus, to_document
from knarr.ctl.dev.targets.status import ServiceStatus, State, with_builds
from knarr.ctl.dev.targets.target import Target
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import details_hidden, report_progress, warn
from knarr.ctl.projects.watch.loop import Loop

SECOND_DIGIT_S = 1.0
"""Keys act without Enter, so only the pause tells service 12 from service 1 and then service 2."""
KEYS = """\
  NUMBER, Tab  select a service, and show only its log, with the earlier lines
  a            select all services
  r            retry what has failed, or else rebuild
  x            restart
  l            turn the logs off or on
  s            show the status
  q            quit; the application keeps running"""


class Dashboard:
    """``project`` describes the project for the web UI. Unless it ``owns_terminal``, it only prints lines."""

    def __init__(
        self, web: WebStatus, project: Mapping[str, str], loop: Loop, target: Target, owns_terminal: bool = True
    ) -> None:
        self._web, self._project, self._loop, self._target, self._logs = web, project, loop, target, target.logs
        self._selected = ""
        self._digit, self._digit_at = "", 0.0
        self._statuses: list[ServiceStatus] = []
        self._screen = Screen() if owns_terminal and is_interactive() else None
        self.local = ""
        """The service that a program of the host serves."""

    @contextmanager
    def attached(self, is_verbose: bool, logs: Collection[str] | None) -> Iterator[None]:
        """Follow the loop during the block. ``logs``: the services whose logs are shown at first; None for all."""
        self._loop.on_change = self.refresh
        self._logs.shown, self._logs.is_muted = {*map(object_name, logs or ())}, logs is not None and not logs
        with ExitStack() as stack:
            stack.callback(self._web.delete)
            if self._screen is not None:
                stack.enter_context(self._screen.attached(self._on_key))
                self._logs.output = self._screen.write
                if not is_verbose:
                    stack.enter_context(details_hidden())
            yield

    def refresh(self) -> None:
        """Show the current state."""
        loop, added = self._loop, self._loop.extension.urls()
        workloads = [replace(item, urls=[*added.get(item.name, ()), *item.urls]) for item in self._target.statuses()]
        self._statuses = with_builds(workloads, loop.builder.builds(), loop.delays())
        for status in self._statuses:
            if status.name == self.local and status.state in (State.READY, State.STARTING):
                status.state = State.LOCAL
        if (names := [status.name for status in workloads]) and not self._selected:
            for name in self._logs.shown - {*map(object_name, names)}:
                warn(f"--logs: there is no service {name}: the application has {', '.join(names)}")
        self._draw()
        self._web.publish(to_document(self._project, loop.error, self._statuses))
        for name in self._web.take_rebuild_requests():
            loop.call_soon(partial(self._rebuild, name))

    def _draw(self) -> None:
        if self._screen is None:
            return
        muted, (columns, lines) = " (off)" if self._logs.is_muted else "", self._screen.space()
        keys = f"[{self._selected or 'all'}] 1-{len(self._statuses) or 1} select, a all, r rebuild, x restart"
        last = [*self._loop.error.splitlines()[:1], f"{keys}, l logs{muted}, q quit, ? help"]
        self._screen.show(["-" * (columns - 1), *summary_lines(self._statuses, columns, lines - len(last) - 1), *last])

    def _rebuild(self, name: str) -> None:
        """Rebuild a service, or all for an empty name."""
        selected = [status for status in self._statuses if name in ("", status.name)]
        if any(status.has_build for status in selected):
            report_progress(f"Rebuilding {name or 'the application'}")
        self._target.retry([status.name for status in selected if not status.has_build])
        self._loop.rebuild([image for status in selected for image in status.images] if name else None)

    def _on_key(self, key: str) -> None:
        """Called from the thread that reads the keys, so whatever changes the cluster goes through the loop."""
        names = [status.name for status in self._statuses]
        selected = [status for status in self._statuses if self._selected in ("", status.name)]
        if key in "0123456789":
            self._select_number(key, names)
        elif key == "\t":
            choices = [*names, ""]
            self._select(
                choices[(choices.index(self._selected) + 1) % len(choices)] if self._selected in choices else ""
            )
        elif key == "a":
            self._select("")
        elif key == "r":
            self._loop.call_soon(partial(self._rebuild, self._selected))
        elif key == "x":
            self._loop.call_soon(partial(self._target.restart, self._loop.overlays, [item.name for item in selected]))
        elif key == "l":
            self._logs.is_muted = not self._logs.is_muted
        elif key == "s":
            report_progress(table(self._statuses, time.time()))
        elif key in "?h":
            report_progress(KEYS)
        elif key == "q":
            os.kill(os.getpid(), signal.SIGTERM)  # unlike SIGINT, it is never ignored
        self._draw()

    def _select_number(self, digit: str, names: list[str]) -> None:
        """Two digits in quick succession are one number, if a service has it. 0 selects all."""
        is_second = time.monotonic() < self._digit_at + SECOND_DIGIT_S and int(self._digit + digit) <= len(names)
        number = int(self._digit + digit if is_second else digit)
        self._digit, self._digit_at = str(number), time.monotonic()
        if number <= len(names):
            self._select(["", *names][number])

    def _select(self, name: str) -> None:
        self._selected = name
        self._logs.select(name)
