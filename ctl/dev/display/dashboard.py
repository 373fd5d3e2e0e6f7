"""Shows the services' status in the terminal and the web UI, and handles keyboard shortcuts."""

import os
import signal
import time
from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from itertools import pairwise
from pathlib import Path

from knarr.ctl.dev.display.screen import Screen
from knarr.ctl.dev.display.summary import error_lines, summary_lines, table
from knarr.ctl.dev.display.url_checks import UrlChecks
from knarr.ctl.dev.display.web_status import WebStatus, to_document
from knarr.ctl.dev.targets.remedies import advise_on_build
from knarr.ctl.dev.targets.status import ServiceStatus, State, with_builds
from knarr.ctl.dev.targets.target import Target
from knarr.ctl.lib.console.details import details_hidden
from knarr.ctl.lib.console.keys import is_interactive
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_output, report_progress, warn
from knarr.ctl.projects.watch.builder import Build
from knarr.ctl.projects.watch.loop import Loop

SECOND_DIGIT_S = 1.0
"""The longest pause between two digit keys that are read as one service number, such as 12."""
KEYS = """\
  NUMBER, Tab  select a service, and show only its log, with the earlier lines
  a            select all services
  r            retry what has failed, or else rebuild
  x            restart
  l            turn the logs off or on
  s            show the status
  q            quit; the application keeps running"""


class Dashboard:
    """The live status display of ``ctl dev``. ``project`` holds the project details for the web UI.

    If ``owns_terminal`` is False, there is no status area and no keyboard input.
    """

    def __init__(
        self,
        web: WebStatus,
        project: Mapping[str, str],
        loop: Loop,
        target: Target,
        on_deployed: Callable[[bool], None],
        owns_terminal: bool = True,
    ) -> None:
        self._web = web
        self._project = project
        self._loop = loop
        self._target = target
        self._on_deployed = on_deployed
        self._logs = target.logs
        self._selected = ""
        self._digit = ""
        self._digit_at = 0.0
        self._statuses: list[ServiceStatus] = []
        self._build_errors: set[str] = set()
        self._url_checks = UrlChecks(loop.wake)
        self._screen = Screen() if owns_terminal and is_interactive() else None
        self.local = ""
        """The name of the service that runs on the host through ``--local``, or an empty string."""

    @contextmanager
    def attached(self, is_verbose: bool, logs: Collection[str], is_muted: bool) -> Iterator[None]:
        """Keep the dashboard connected to the edit loop for the duration of the context.

        ``logs`` lists the services whose logs are shown initially, or is empty for all services.
        """
        self._loop.on_change = self.refresh
        self._loop.on_edit = self._begin_edit
        self._logs.shown = {object_name(name) for name in logs}
        self._logs.is_muted = is_muted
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
        loop = self._loop
        added_urls = loop.extension.urls()
        workloads = []
        for status in self._target.statuses():
            urls = [*added_urls.get(status.name, ()), *status.urls]
            workloads.append(replace(status, urls=urls))
        self._statuses = with_builds(workloads, loop.builder.builds(), loop.delays())
        for status in self._statuses:
            if status.name == self.local and status.state in (State.READY, State.STARTING):
                status.state = State.LOCAL
                status.build = Build()  # at most its placeholder was built
        self._advise_on_builds()
        if self._target.is_deployed:
            self._on_deployed(all(item.is_settled for item in self._statuses if item.has_build))
        self._url_checks.apply_to(self._statuses)
        if workloads and not self._selected:
            self._warn_of_unknown_logs([status.name for status in workloads])
        self._draw()
        self._web.publish(to_document(self._project, loop.error, self._statuses))
        for name in self._web.take_rebuild_requests():
            loop.call_soon(partial(self._rebuild, name))

    def _begin_edit(self) -> None:
        self._web.begin_edit()
        self._url_checks.repeat()

    def _advise_on_builds(self) -> None:
        errors = {status.build.error for status in self._statuses}
        for error in errors - self._build_errors:
            advice = advise_on_build(error)
            if advice:
                report_progress(advice)
        self._build_errors = errors

    def _warn_of_unknown_logs(self, names: list[str]) -> None:
        known = {object_name(name) for name in names}
        for name in self._logs.shown - known:
            warn(f"--logs: there is no service {name}: the application has {', '.join(names)}")

    def _draw(self) -> None:
        if self._screen is None:
            return
        columns, lines = self._screen.space()
        footer = [
            *error_lines(self._loop.error, Path(self._project["directory"]), columns),
            self._format_keys(),
        ]
        separator = "-" * (columns - 1)
        summary = summary_lines(self._statuses, columns, lines - len(footer) - 1)
        self._screen.show([separator, *summary, *footer])

    def _format_keys(self) -> str:
        selected = self._selected or "all"
        muted = " (off)" if self._logs.is_muted else ""
        keys = f"r rebuild, x restart, l logs{muted}, q quit, ? help"
        if len(self._statuses) < 2:
            return keys
        return f"[{selected}] 1-{len(self._statuses)} select, a all, {keys}"

    def _rebuild(self, name: str) -> None:
        """Rebuild the named service, or all services if ``name`` is empty."""
        selected = [status for status in self._statuses if name in ("", status.name)]
        if any(status.has_build for status in selected):
            report_progress(f"Rebuilding {name or 'the application'}")
        self._target.retry([status.name for status in selected if not status.has_build])
        images = [image for status in selected for image in status.images]
        self._loop.rebuild(images if name else None)

    def _on_key(self, key: str) -> None:
        """Handle a key press. This runs in the keyboard thread, so cluster changes are queued for the edit loop."""
        names = [status.name for status in self._statuses]
        if key in "0123456789":
            self._select_number(key, names)
        elif key == "\t":
            self._select_next(names)
        elif key == "a":
            self._select("")
        elif key == "r":
            self._loop.call_soon(partial(self._rebuild, self._selected))
        elif key == "x":
            selected = [name for name in names if self._selected in ("", name)]
            self._loop.call_soon(partial(self._target.restart, self._loop.overlays, selected))
        elif key == "l":
            self._logs.is_muted = not self._logs.is_muted
        elif key == "s":
            report_output(table(self._statuses, time.time()))
        elif key in "?h":
            report_progress(KEYS)
        elif key == "q":
            os.kill(os.getpid(), signal.SIGTERM)  # unlike SIGINT, it is never ignored
        self._draw()

    def _select_number(self, digit: str, names: list[str]) -> None:
        """Select a service by number, combining digits typed in quick succession. 0 selects all services."""
        number = int(digit)
        if time.monotonic() < self._digit_at + SECOND_DIGIT_S:
            combined = int(self._digit + digit)
            if combined <= len(names):
                number = combined
        self._digit = str(number)
        self._digit_at = time.monotonic()
        choices = ["", *names]
        if number < len(choices):
            self._select(choices[number])

    def _select_next(self, names: list[str]) -> None:
        """Select the next service, or all services after the last one."""
        following = dict(pairwise(["", *names, ""]))
        self._select(following.get(self._selected, ""))

    def _select(self, name: str) -> None:
        self._selected = name
        self._logs.select(name)
