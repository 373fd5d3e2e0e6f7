"""Starts the forwarder of a cluster's network namespace, unless it runs."""

import fcntl
import os
import sys
from pathlib import Path

from ctl.local.state.errors import ComponentFailed

REPORT = "outside.json"
"""The file that lists the forwarded ports."""


def ensure(holder: int, directory: Path, log: Path) -> None:
    """Return when the network namespace of the process ``holder`` is connected. Raises LabError, OSError.

    The caller must be in the machine's network namespace. The forwarder keeps its report in ``directory``, and
    ends with ``holder``.
    """
    with log.open("ab") as output, Path(f"/proc/{holder}/ns/net").open("rb") as namespace:
        fcntl.flock(output, fcntl.LOCK_EX)  # a second command waits here until the network is up
        try:
            fcntl.flock(namespace, fcntl.LOCK_EX | fcntl.LOCK_NB)  # the forwarder inherits this lock
        except BlockingIOError:
            return
        else:
            is_up = _launch(holder, directory, namespace.fileno(), output.fileno())
        finally:
            fcntl.flock(output, fcntl.LOCK_UN)
    if not is_up:
        from ctl.local.running.processes import log_tail

        raise ComponentFailed("the forwarder", "cannot connect the cluster to the network", log, log_tail(log))


def _launch(holder: int, directory: Path, namespace: int, log: int) -> bool:
    """Start the forwarder, and return whether it reports that it is ready."""
    answer, ready = os.pipe()
    argv = [sys.executable, "-P", "-m", "ctl.outside", str(holder), str((directory / REPORT).absolute())]
    streams = [(os.POSIX_SPAWN_DUP2, fd, number) for number, fd in enumerate((namespace, ready, log))]
    with os.fdopen(answer, "rb") as answers:
        try:
            os.posix_spawn(sys.executable, argv, os.environ, file_actions=streams, setsid=True)
        finally:
            os.close(ready)
        return bool(answers.readline())
