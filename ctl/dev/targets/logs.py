"""Merges the logs of each service's containers."""

import threading
from collections import defaultdict, deque
from collections.abc import Sequence

from knarr.ctl.lib.console.prefixed_lines import PrefixedLines
from knarr.ctl.projects.names import object_name
from knarr.ctl.projects.progress import report_progress

OLD_LINES = 5
"""The number of earlier log lines to show for a container that was already running."""
HISTORY_LINES = 100
HISTORY_LINE_BYTES = 4096


class ServiceLogs(PrefixedLines):
    """Prints the logs of the selected services, and keeps the last lines of each service.

    The name of a source is ``SERVICE``, or ``SERVICE/CONTAINER`` for an additional container.
    """

    def __init__(self) -> None:
        super().__init__()
        self.shown: set[str] = set()
        """The Kubernetes names of the services whose logs are shown. An empty set shows all services."""
        self.is_muted = False
        self._history: dict[str, deque[tuple[str, bytes]]] = defaultdict(lambda: deque(maxlen=HISTORY_LINES))
        """Each service's most recent log lines, as pairs of the container's display name and the line."""
        self._history_lock = threading.Lock()

    def write(self, name: str, lines: Sequence[bytes]) -> None:
        """Add log lines to the history, and print them if their service is selected."""
        service = object_name(name.partition("/")[0])
        with self._history_lock:
            self._history[service].extend((name, line[:HISTORY_LINE_BYTES]) for line in lines)
            is_selected = not self.shown or service in self.shown
            if lines and is_selected and not self.is_muted:
                super().write(name, lines)

    def select(self, service: str) -> None:
        """Show only one service's logs, starting with its recent history. An empty name shows all services."""
        with self._history_lock:
            self.shown = {object_name(service)} if service else set()
            self.is_muted = False
            report_progress(f"--- Logs of {service or 'all services'} ---")
            if service:
                for source, line in self._history[object_name(service)]:
                    super().write(source, [line])
