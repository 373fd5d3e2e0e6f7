"""Starts the forwarder of a cluster's network namespace, and asks what it does."""

import fcntl
import json
import os
import sys
import time
from contextlib import suppress
from pathlib import Path

from ctl.local.state.errors import ComponentFailed

REPORT = "outside.json"
"""The file that lists the forwarded ports."""
PATIENCE_S = 3.0


def ensure(holder: int, directory: Path, log: Path) -> None:
    """Return when the network namespace of the process ``holder`` is connected. Raises LabError, OSError.

    The caller must be in the machine's network namespace. The forwarder keeps its report in ``directory``, and
    ends with ``holder``.
    """
    with log.open("ab") as output, Path(f"/proc/{holder}/ns/net").open("rb") as namespace:
        fcntl.flock(output, fcntl.LOCK_EX)  # a second command waits here until the network is up
        try:  # the forwarder inherits the lock
            is_up = not _lock(namespace.fileno()) or _launch(holder, directory, namespace.fileno(), output.fileno())
        finally:
            fcntl.flock(output, fcntl.LOCK_UN)
    if not is_up:
        from ctl.local.running.processes import log_tail

        raise ComponentFailed("the forwarder", "cannot connect the cluster to the network", log, log_tail(log))


def is_running(holder: int) -> bool:
    """Whether the network namespace of the process ``holder`` has a forwarder. Raises OSError."""
    with Path(f"/proc/{holder}/ns/net").open("rb") as namespace:
        return not _lock(namespace.fileno())


def is_forwarded(directory: Path, place: str) -> bool:
    """Whether the report in ``directory`` has the machine's ``HOST:PORT``. Wait for that, since the port may be new."""
    deadline = time.monotonic() + PATIENCE_S
    with suppress(OSError):
        while time.monotonic() < deadline:
            if any(port["machine"] == place for port in json.loads((directory / REPORT).read_text())["ports"]):
                return True
            time.sleep(0.02)
    return False


def _lock(namespace: int) -> bool:
    """Lock the namespace's file, unless a forwarder has that lock."""
    try:
        fcntl.flock(namespace, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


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
