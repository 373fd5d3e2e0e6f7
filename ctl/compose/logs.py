"""Prints the logs of several containers as one stream, prefixing each line with its container's name."""

import os
import queue
import threading
import time
from collections.abc import Iterator
from typing import Any

from ctl.client.compose.labels import PROJECT
from ctl.client.docker.engine import Client
from ctl.client.docker.errors import DaemonError
from ctl.compose.containers import Container
from ctl.lib.console.fd_output import write_all

COLORS = (36, 33, 32, 35, 34)
RESTART_POLL_S = 0.1


class Logs:
    """Reads each container's log in its own thread. ``query`` is passed to ``GET /containers/ID/logs``."""

    def __init__(self, client: Client, has_prefix: bool = True, has_color: bool = True, **query: Any) -> None:
        self._client, self._query, self._has_prefix = client, query, has_prefix
        self._has_color = has_color and os.isatty(1) and not os.environ.get("NO_COLOR")
        self._names: list[str] = []
        self._exits: queue.Queue[tuple[Container, int] | BaseException] = queue.Queue()
        self._ended = 0
        self._lock = threading.Lock()

    def add(self, container: Container, since: float | None = None, is_shown: bool = True) -> None:
        """Start printing a log. If ``is_shown`` is false, only the container's exit is reported."""
        name = container.name.removeprefix(f"{container.labels[PROJECT]}-")
        self._names.append(name)
        threading.Thread(target=self._read, args=(container, name, since, is_shown), daemon=True).start()

    def ends(self) -> Iterator[tuple[Container, int]]:
        """Yield each container with its exit code when its log ends. Raises the errors of the threads."""
        while self._ended < len(self._names):
            result = self._exits.get()
            self._ended += 1
            if isinstance(result, BaseException):
                raise result
            yield result

    def _read(self, container: Container, name: str, since: float | None, is_shown: bool) -> None:
        query = self._query | ({"since": since} if since else {})
        try:
            while True:
                info = self._client.get(f"{container.path}/json")
                if is_shown and info["HostConfig"]["LogConfig"]["Type"] != "none":
                    self._print(container, name, info["Config"]["Tty"], query)
                    query |= {"since": time.time(), "tail": None}
                state = self._client.get(f"{container.path}/json")["State"]
                if not (query.get("follow") and (state["Running"] or state["Restarting"])) or query.get("until"):
                    return self._exits.put((container, state["ExitCode"]))
                time.sleep(RESTART_POLL_S)
        except BaseException as err:  # the main thread reports it
            is_removed = isinstance(err, DaemonError) and err.status in (404, 409)
            self._exits.put((container, 0) if is_removed else err)

    def _print(self, container: Container, name: str, tty: bool, query: Any) -> None:
        partial = {1: b"", 2: b""}
        for stream, data in self._client.open("GET", f"{container.path}/logs", stdout=1, stderr=1, **query).frames(tty):
            *lines, partial[stream] = (partial[stream] + data).split(b"\n")
            self._write(name, lines)
        self._write(name, [rest for rest in partial.values() if rest])

    def _write(self, name: str, lines: list[bytes]) -> None:
        prefix = f"{name:{max(map(len, self._names))}}  | " if self._has_prefix else ""
        if prefix and self._has_color:
            prefix = f"\x1b[{COLORS[self._names.index(name) % len(COLORS)]}m{prefix}\x1b[0m"
        with self._lock:
            write_all(1, b"".join(prefix.encode() + line + b"\n" for line in lines))
