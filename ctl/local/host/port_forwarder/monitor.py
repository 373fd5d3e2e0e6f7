"""Restarts the port forwarder whenever it exits: ``python -I -S monitor.py KEEPER_PID REPORT RESTARTS``.

The cluster's supervisor cannot do this, because it cannot leave the cluster's network namespace. The processes
coordinate through three file locks, which work even on a full disk:

- The monitor locks the user namespace (its stdin), so that only one monitor runs.
- The forwarder locks the network namespace, so that only one forwarder runs.
- The log file is locked while a forwarder starts, so that commands wait until the network is up. For the first start,
  the launching command holds this lock until the monitor prints a line.
"""

import fcntl
import json
import os
import select
import sys
import time
from contextlib import suppress

# As a script, this module can import others only once sys.path is set.
# As a script, this module can import others only once sys.path is set.
lazy from knarr.ctl.supervisor import children, policy
lazy from knarr.ctl.supervisor.spec import describe_exit, exit_reason
lazy from knarr.linux import compat

ADOPTED_POLL_S = 0.5
"""How often to check whether a port forwarder has exited, if it is not a child of this process."""


class Monitor:
    """Keeps a port forwarder running for the namespaces of the process ``keeper_pid``, until that process exits."""

    def __init__(self, keeper_pid: int, report: str, restarts: str) -> None:
        self._keeper_pid = keeper_pid
        self._report = report
        self._restarts_file = restarts
        self._keeper_pidfd = compat.pidfd_open(keeper_pid)
        self._log = os.open("/proc/self/fd/2", os.O_WRONLY | os.O_APPEND)  # a lock of our own needs a new descriptor

    def run(self) -> None:
        """Start and restart the port forwarder for as long as the cluster's namespaces exist."""
        log = "/proc/self/fd/2"
        restarts = 0
        failures = 0
        while True:
            started_at = time.monotonic()
            log_size = children.size_of(log)
            pid = self._start()
            if not restarts:
                with suppress(BrokenPipeError):  # the command was interrupted
                    os.write(1, b"started\n")
            fcntl.flock(self._log, fcntl.LOCK_UN)
            code = self._wait_for_exit(pid)
            fcntl.flock(self._log, fcntl.LOCK_EX)
            outcome = "exited with an unknown code" if code is None else describe_exit(code)
            restarts = restarts + 1
            failures = policy.failures_after(failures, time.monotonic() - started_at)
            self._record(restarts, exit_reason(outcome, code, children.last_line(log, log_size)))
            self._sleep(policy.backoff_s(failures, policy.BACKOFF_SHORT_S))

    def _start(self) -> int:
        """Start a forwarder, and wait until it is ready or has failed. Returns its pid, or 0 if one already runs."""
        if (namespace := self._lock_network()) is None:
            return 0
        response, ready = os.pipe()
        argv = [sys.executable, "-P", "-m", "knarr.ctl.outside", str(self._keeper_pid), self._report]
        streams = [(os.POSIX_SPAWN_DUP2, namespace, 0), (os.POSIX_SPAWN_DUP2, ready, 1)]
        pid = compat.spawn_session(argv, os.environ, streams)
        os.close(namespace)  # the forwarder has inherited the lock
        os.close(ready)
        with os.fdopen(response, "rb") as lines:
            if not lines.readline():
                os.waitid(os.P_PID, pid, os.WEXITED | os.WNOWAIT)  # until then, its lock shows it as running
        return pid

    def _lock_network(self) -> int | None:
        """Lock the network namespace and return its descriptor, or return None if a forwarder holds the lock."""
        namespace = os.open(f"/proc/{self._keeper_pid}/ns/net", os.O_RDONLY)
        try:
            fcntl.flock(namespace, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(namespace)
            return None
        return namespace

    def _wait_for_exit(self, pid: int) -> int | None:
        """Wait for the forwarder to exit. Returns its exit code, or None if it is not a child of this process."""
        if not pid:
            while (namespace := self._lock_network()) is None:
                self._sleep(ADOPTED_POLL_S)
            os.close(namespace)
            return None
        status = os.waitpid(pid, 0)[1]  # it also exits with the keeper
        self._sleep(0)
        return os.waitstatus_to_exitcode(status)

    def _sleep(self, seconds: float) -> None:
        """Sleep, but exit immediately if the process that keeps the cluster's namespaces alive is gone."""
        if select.select([self._keeper_pidfd], [], [], seconds)[0]:
            sys.exit(0)

    def _record(self, restarts: int, reason: str) -> None:
        history = {"holder": self._keeper_pid, "restarts": restarts, "reason": reason, "ended_at": time.time()}
        with suppress(OSError), open(self._restarts_file, "w") as file:  # noqa: PTH123 - pathlib would take memory
            json.dump(history, file)


if __name__ == "__main__":
    # A pipe of the user's shell must not stay open.
    os.closerange(3, max(map(int, os.listdir("/proc/self/fd"))) + 1)  # noqa: PTH208 - pathlib would take memory
    os.chdir("/")
    above = os.path.abspath(f"{__file__}/../../../../..")  # noqa: PTH100 - pathlib would take memory
    is_package = os.access(f"{above}/__init__.py", os.F_OK)  # or else it is a checkout
    sys.path.append(os.path.dirname(above) if is_package else above)  # noqa: PTH120
    Monitor(int(sys.argv[1]), *sys.argv[2:]).run()
