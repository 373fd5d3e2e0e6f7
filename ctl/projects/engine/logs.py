"""Prints the logs of several containers as one stream, prefixing each line with its container's name."""

import queue
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any

from knarr.containers.crilog import stamp_ns
from knarr.ctl.client.engine.api import Client
from knarr.ctl.client.engine.errors import DaemonError
from knarr.ctl.lib.console.prefixed_lines import PrefixedLines
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.labels import PROJECT
from knarr.ctl.projects.engine.containers import Container
from knarr.ctl.projects.progress import report_progress

if TYPE_CHECKING:
    from knarr.containers.docker_responses import ContainerState

RESTART_POLL_S = 0.1
START_POLL_S = 0.5
START_DELAY_S = 0.05
"""How long a program may write before the engine records its start. An automatic restart waits at least twice that."""


def _is_live(state: ContainerState) -> bool:
    return state["Running"] and not state["Restarting"]


class Logs:
    """Reads each container's log in its own thread. ``query`` is passed to ``GET /containers/ID/logs``."""

    def __init__(self, client: Client, has_prefix: bool = True, has_color: bool = True, **query: object) -> None:
        self._client = client
        self._query = query
        self.lines = PrefixedLines(has_prefix, has_color)
        self._awaited: list[Container] = []
        self._exits: queue.Queue[tuple[Container, int] | BaseException] = queue.Queue()
        self._ended = 0

    def add(self, container: Container, since: float | None = None, is_shown: bool = True) -> None:
        """Start printing a log. If ``is_shown`` is false, only the container's exit is reported."""
        self._awaited.append(container)
        self._start(self._read, container, since, is_shown)

    def add_until_removed(self, container: Container, since: float, is_shown: bool) -> None:
        """Follow a container's log across restarts until it is removed, printing a message for each exit."""
        self._start(self._read_all_runs, container, since, is_shown)

    def add_as(self, name: str, container: Container, query: Mapping[str, object]) -> None:
        """Follow a container's log with the prefix ``name`` until it is removed, without reporting exits."""
        arguments = container, name, {**self._query, **query}, True, False
        threading.Thread(target=self._read_all_runs, args=arguments, daemon=True).start()

    def _start(self, read: Callable[..., None], container: Container, since: float | None, is_shown: bool) -> None:
        name = container.name.removeprefix(f"{container.labels[PROJECT]}-")
        self.lines.add_source(name)
        query = self._query | ({"since": since} if since else {})
        threading.Thread(target=read, args=(container, name, query, is_shown), daemon=True).start()

    def ends(self) -> Iterator[tuple[Container, int]]:
        """Yield (container, exit code) as each log ends. Errors from the reader threads are re-raised."""
        while self._ended < len(self._awaited):
            result = self._exits.get()
            self._ended += 1
            if isinstance(result, BaseException):
                raise result
            yield result

    def _read(self, container: Container, name: str, query: dict[str, Any], is_shown: bool) -> None:
        try:
            self._exits.put((container, self._read_until_exit(container, name, query, is_shown)["ExitCode"]))
        except BaseException as err:  # the main thread reports it
            is_removed = isinstance(err, DaemonError) and err.status in (404, 409)
            self._exits.put((container, 0) if is_removed else err)

    def _read_all_runs(
        self, container: Container, name: str, query: dict[str, Any], is_shown: bool, reports_exits: bool = True
    ) -> None:
        last_start = None
        while True:
            try:
                if self._client.inspect_container(container.path)["State"]["StartedAt"] != last_start:
                    state = self._read_until_exit(container, name, query, is_shown)
                    last_start = state["StartedAt"]
                    if reports_exits:
                        report_progress(f"{name} exited with code {state['ExitCode']}")
            except CtlError as err:  # the engine may come back
                if isinstance(err, DaemonError) and err.status == 404:
                    return
            time.sleep(START_POLL_S)

    def _read_until_exit(
        self, container: Container, name: str, query: dict[str, Any], is_shown: bool
    ) -> ContainerState:
        """Print a container's log, following automatic restarts, and return its final state. ``query`` is modified."""
        while True:
            info = self._client.inspect_container(container.path)
            if is_shown and info["HostConfig"]["LogConfig"]["Type"] != "none":
                since = self._print(container, name, info["Config"]["Tty"], query)
                query |= {"since": since, "tail": None}
            state = self._client.inspect_container(container.path)["State"]
            has_restarted = state["StartedAt"] != info["State"]["StartedAt"]
            # The log that has ended was that of an earlier run, if that run was live or the new one still is.
            if info["Config"]["Tty"] and has_restarted and (_is_live(info["State"]) or _is_live(state)):
                query["since"] = stamp_ns(state["StartedAt"]) / 10**9 - START_DELAY_S
            has_more = state["Running"] or state["Restarting"] or has_restarted
            if not (query.get("follow") and has_more) or query.get("until"):
                return state
            time.sleep(RESTART_POLL_S)

    def _print(self, container: Container, name: str, tty: bool, query: Mapping[str, object]) -> object:
        """Print a container's log until it ends, and return the ``since`` value at which to resume it.

        That is the last entry's time, because a restarted container may already have written more. With a TTY,
        timestamps cannot be separated from the program's text, so the log is resumed at the current time instead.
        """
        since = time.time() if query.get("tail") == 0 else query.get("since")
        request = query if tty else {**query, "timestamps": True}
        response = self._client.open("GET", f"{container.path}/logs", stdout=1, stderr=1, **request)
        stamp = b""
        partial = {1: b"", 2: b""}
        for stream, data in response.frames(tty):
            if not tty:
                stamp, _, text = data.partition(b" ")
                data = data if query.get("timestamps") else text
            *lines, partial[stream] = (partial[stream] + data).split(b"\n")
            self.lines.write(name, lines)
        self.lines.write(name, [rest for rest in partial.values() if rest])
        if stamp:
            seconds, nanoseconds = divmod(stamp_ns(stamp.decode(errors="replace")) + 1, 10**9)
            return f"{seconds}.{nanoseconds:09}"
        return time.time() if tty else since
