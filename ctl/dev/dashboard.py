"""Shows the state of the services in the terminal and in the web UI, and handles the keys."""

import os
import signal
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from pathlib import Path

from control.client import Client, errors
from ctl.dev.pods import workload_name
from ctl.dev.screen import Screen, is_interactive
from ctl.dev.status import ServiceStatus, progress_lines, table, to_document, with_builds
from ctl.dev.target import Cluster
from ctl.projects.compose.convert import object_name
from ctl.projects.compose.progress import details_hidden, report_progress, warn
from ctl.projects.watch.loop import Loop
from knarr.rpc.blocking_client import run_blocking
from protos.k8s.core_v1_pb2 import ConfigMap, Pod

STATUS_LABEL = "knarr.dev/dev-status"
KEYS = """\
  1 to 9, Tab  select a service, and show only its logs
  a            select all services
  r            retry what has failed, or else rebuild
  x            restart
  l            turn the logs off or on
  s            show the status
  q            quit; the application keeps running"""


def delete_status(client: Client, project: str, namespace: str) -> None:
    """Remove a project from the web UI."""
    with suppress(errors.ApiError):
        run_blocking(client.delete(ConfigMap, _status_name(project), namespace))


def _status_name(project: str) -> str:
    return f"ctl-dev-{project}"


class Dashboard:
    """``logs``: the services whose logs are shown at first; None for all."""

    def __init__(
        self, client: Client, project: str, namespace: str, loop: Loop, target: Cluster, logs: Collection[str] | None
    ) -> None:
        self._client, self._project, self._namespace = client, project, namespace
        self._loop, self._target = loop, target
        self._logs, self._is_muted = [*map(object_name, logs or ())] or None, logs is not None and not logs
        self._selected = ""
        self._statuses: list[ServiceStatus] = []
        self._published = ""
        self._screen = Screen() if is_interactive() else None

    @contextmanager
    def attached(self, is_verbose: bool) -> Iterator[None]:
        """Follow the loop during the block."""
        self._loop.on_change, self._target.pods.is_logged = self._refresh, self._is_logged
        with ExitStack() as stack:
            stack.callback(delete_status, self._client, self._project, self._namespace)
            if self._screen is not None:
                stack.enter_context(self._screen.attached(self._on_key))
                self._target.pods.lines.output = self._screen.write
                if not is_verbose:
                    stack.enter_context(details_hidden())
            yield

    def _is_logged(self, pod: Pod) -> bool:
        return not self._is_muted and (self._logs is None or workload_name(pod) in self._logs)

    def _refresh(self) -> None:
        workloads = self._target.reporter.statuses()
        self._statuses = with_builds(workloads, self._loop.builds)
        if (names := [status.name for status in workloads]) and not self._selected:
            for name in {*(self._logs or ())} - {*names}:
                warn(f"--logs: there is no service {name}: the application has {', '.join(names)}")
        self._draw()
        self._publish()

    def _draw(self) -> None:
        if self._screen is not None:
            subject = self._selected or "all"
            keys = f"[{subject}] 1-9 select, r rebuild, x restart, l logs{' (off)' if self._is_muted else ''}, s status"
            self._screen.show([*progress_lines(self._statuses), f"{keys}, q quit, ? help"])

    def _publish(self) -> None:
        """The namespace may not exist yet, and the loop itself reports a cluster that is down."""
        directory = Path.cwd()
        document = to_document(directory.name, str(directory), self._loop.error, self._statuses)
        if document == self._published:
            return
        metadata = {"name": _status_name(self._project), "namespace": self._namespace}
        status = ConfigMap(metadata={**metadata, "labels": {STATUS_LABEL: self._project}}, data={"status": document})
        with suppress(errors.ApiError):
            try:
                run_blocking(self._client.update(status))
            except errors.NotFound:
                run_blocking(self._client.create(status))
            self._published = document

    def _on_key(self, key: str) -> None:
        """Called from the thread that reads the keys, so whatever changes the cluster goes through the loop."""
        names = [status.name for status in self._statuses]
        selected = [status for status in self._statuses if self._selected in ("", status.name)]
        if key in "123456789" and int(key) <= len(names):
            self._select(names[int(key) - 1])
        elif key == "\t":
            choices = [*names, ""]
            self._select(
                choices[(choices.index(self._selected) + 1) % len(choices)] if self._selected in choices else ""
            )
        elif key in "a0":
            self._select("")
        elif key == "r":
            images = [name for status in selected for name in (*status.images, status.name)]
            self._loop.call_soon(partial(self._loop.rebuild, images if self._selected else None))
        elif key == "x":
            self._loop.call_soon(partial(self._target.restart, self._loop.overlays, [item.name for item in selected]))
        elif key == "l":
            self._is_muted = not self._is_muted
        elif key == "s":
            report_progress(table(self._statuses, time.time()))
        elif key in "?h":
            report_progress(KEYS)
        elif key == "q":
            os.kill(os.getpid(), signal.SIGTERM)  # unlike SIGINT, it is never ignored
        self._draw()

    def _select(self, name: str) -> None:
        self._selected, self._logs, self._is_muted = name, [name] if name else None, False
