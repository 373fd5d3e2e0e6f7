"""Runs the supervisor's delayed and periodic work: restarts, probes, log rotation, backups and renewals."""

import _socket  # socket adds enumerations to this, which would take memory
import os
import sys
import time
from contextlib import suppress

from knarr.ctl.supervisor import children, logs, policy
from knarr.ctl.supervisor.address_watcher import AddressWatcher
from knarr.ctl.supervisor.lifecycle import NEVER, Lifecycle
from knarr.ctl.supervisor.poller import write_log
from knarr.ctl.supervisor.renewer import Renewer
from knarr.ctl.supervisor.spec import Job

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

LOGS_INTERVAL_S = 10.0
PROBE_INTERVAL_S = 120.0
BACKUP_CHECK_INTERVAL_S = 900.0
NEEDS_INTERVAL_S = 0.2
"""How often to check whether a component's dependencies accept connections."""


class Timers(Lifecycle):
    """The deadlines of the supervisor's jobs, and the jobs themselves."""

    def __init__(self, run: str, log: str) -> None:
        super().__init__()
        self.run = run
        self.log = log
        self.log_bytes_max = 10 << 20
        self.log_files = 5
        self.logs_at = time.monotonic() + LOGS_INTERVAL_S
        self.is_rotating = False
        """Whether a child process rotates logs now."""
        self.probe_at = time.monotonic() + PROBE_INTERVAL_S
        self.events_argv: list[str] = []
        """The command that reports component restarts as Kubernetes Events."""
        self.backup = Job()
        """The periodic backup job. Its command is empty on worker nodes."""
        self.backup_at = time.monotonic() + BACKUP_CHECK_INTERVAL_S
        self.address_watcher = AddressWatcher(self.reap)
        self.renewer = Renewer(self.wait, lambda text: write_log("ERROR", text))

    def due_times(self) -> list[float]:
        """Return the deadlines of all timers."""
        return [
            self.logs_at,
            self.probe_at,
            self.probe_check_at,
            self.events_at,
            self.backup_at,
            self.address_watcher.check_at,
            self.renewer.check_at,
            *(child.starts_at for child in self.children.values() if child.starts_at is not None),
        ]

    def run_timers(self, now: float) -> None:
        """Run the timers that are due, such as component restarts, log rotation, backups and liveness probes."""
        for child in self.children.values():
            if child.starts_at is not None and child.starts_at <= now:
                if all(self.listens(name) for name in child.part.needs):
                    self.restart_child(child)
                else:
                    child.starts_at = now + NEEDS_INTERVAL_S
        if self.logs_at <= now:
            self.logs_at = now + LOGS_INTERVAL_S
            self.rotate()
        if self.events_at <= now:
            self.events_at = NEVER
            self.record_events()
        if self.backup_at <= now:
            self.backup_at = now + BACKUP_CHECK_INTERVAL_S
            self.back_up()
        if self.address_watcher.check_at <= now:
            self.address_watcher.check(now)
        if self.renewer.check_at <= now:
            self.renewer.check(now)
        if self.probe_at <= now:
            self.probe_at = now + PROBE_INTERVAL_S
            self.send_probes(now)
        if self.probe_check_at <= now:
            self.probe_check_at = NEVER
            self.check_probes(now)

    def listens(self, name: str) -> bool:
        """Return whether a component accepts connections. Unsupervised components are assumed to do so."""
        child = self.children.get(name)
        if child is None:
            return True
        if not child.pid:
            return False
        address = child.part.address
        is_local = address.startswith("unix:")
        with suppress(OSError, ValueError):
            connection = _socket.socket(_socket.AF_UNIX if is_local else _socket.AF_INET)
            try:
                connection.settimeout(1.0)
                host, _, port = address.rpartition(":")
                connection.connect(address.removeprefix("unix://") if is_local else (host, int(port)))
            finally:
                connection.close()
            return True
        return False

    def rotate(self) -> None:
        """Rotate the logs that have become too large. Exits if the cluster was deleted."""
        if not os.path.isdir(self.run):  # noqa: PTH112
            write_log("WARNING", f"{self.run} is gone: exiting")
            sys.exit(0)
        all_logs = (self.log, *(child.part.log for child in self.children.values()))
        large = [log for log in all_logs if children.size_of(log) > self.log_bytes_max]
        if not large or self.is_rotating:
            return
        try:
            pid = os.fork()  # versions without rotation left logs of any size, and to copy them may take minutes
        except OSError as err:
            write_log("WARNING", f"cannot rotate logs: {err}")
            return
        if pid == 0:
            self.rotate_all(large)
        self.reap(pid, lambda: setattr(self, "is_rotating", False))
        self.is_rotating = True

    def rotate_all(self, large: list[str]) -> NoReturn:
        """Rotate logs, and exit. This runs in a child of the supervisor."""
        try:
            os.closerange(3, 4096)  # the supervisor's sockets and locks
            for log in large:
                try:
                    logs.rotate(log, self.log_bytes_max, self.log_files)
                except OSError as err:
                    write_log("WARNING", f"cannot rotate {log}: {err}")
        finally:
            os._exit(0)

    def record_events(self) -> None:
        """Start a program that records the pending events in the cluster."""
        events, self.events = self.events, []
        try:
            self.reap(os.posix_spawn(self.events_argv[0], [*self.events_argv, *events], self.events_env))
        except OSError as err:
            write_log("WARNING", f"cannot record events for restarts: {err}")

    def back_up(self) -> None:
        """Start the program that writes a backup, if the newest one is old enough."""
        job = self.backup
        if job.argv and policy.is_backup_due(time.time() - children.newest_mtime(job.directory, ".tar")):
            self.reap(os.posix_spawn(job.argv[0], job.argv, job.env))
