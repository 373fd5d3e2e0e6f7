"""Starts the port forwarder of a cluster's network namespace under its monitor, and reads its status."""

import fcntl
import json
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

from knarr.ctl.local.state.errors import ComponentFailed
from knarr.linux import compat
lazy from knarr.ctl.local.host.processes import log_tail

REPORT = "outside.json"
"""The file that lists the forwarded ports."""
RESTARTS = "outside-restarts.json"
"""The file in which the monitor records the forwarder's last exit."""
MONITOR = Path(__file__).with_name("monitor.py")
TIMEOUT_S = 3.0
ATTEMPTS, RETRY_S = 5, 0.25
"""How many times, and at what interval, to check for a restarted port forwarder before giving up."""


def ensure(keeper_pid: int, directory: Path, log: Path) -> None:
    """Make sure that a port forwarder runs for the network namespace of the process ``keeper_pid``.

    The caller must be in the host's network namespace. The forwarder writes its status to ``directory``. Raises
    LocalClusterError, OSError.
    """
    with log.open("ab") as output, Path(f"/proc/{keeper_pid}/ns/user").open("rb") as namespace:
        for _ in range(ATTEMPTS):
            fcntl.flock(output, fcntl.LOCK_EX)  # waits while a forwarder is being started
            try:
                if _lock(namespace.fileno()):  # the monitor inherits the lock
                    _launch(keeper_pid, directory, namespace.fileno(), output.fileno())
                    is_up = is_running(keeper_pid)
                    break
                if is_up := is_running(keeper_pid):
                    break
            finally:
                fcntl.flock(output, fcntl.LOCK_UN)
            time.sleep(RETRY_S)
    if not is_up:
        raise ComponentFailed("the forwarder", "cannot connect the cluster to the network", log, log_tail(log))


def is_running(keeper_pid: int) -> bool:
    """Whether the network namespace of the process ``keeper_pid`` has a forwarder. Raises OSError."""
    with Path(f"/proc/{keeper_pid}/ns/net").open("rb") as namespace:
        return not _lock(namespace.fileno())


def forwarded_ports(directory: Path) -> list[dict[str, str]]:
    """The ports in the forwarder's report, each with the keys ``machine``, ``cluster`` and ``problem``."""
    with suppress(OSError, ValueError):
        return list(json.loads((directory / REPORT).read_text())["ports"])
    return []


def is_forwarded(directory: Path, endpoint: str) -> bool:
    """Wait briefly for the forwarder to list the host address ``endpoint``, and return whether it does."""
    deadline = time.monotonic() + TIMEOUT_S
    with suppress(OSError):
        while time.monotonic() < deadline:
            if any(port["machine"] == endpoint for port in json.loads((directory / REPORT).read_text())["ports"]):
                return True
            time.sleep(0.02)
    return False


def wait_for_request(directory: Path, endpoint: str) -> None:
    """Wait until the forwarder has processed the request for a Service's ``ADDRESS:PORT``, or for TIMEOUT_S."""
    deadline = time.monotonic() + TIMEOUT_S
    with suppress(OSError, ValueError, KeyError):
        while time.monotonic() < deadline:
            if endpoint in json.loads((directory / REPORT).read_text())["requests"]:
                return
            time.sleep(0.02)


def accepts_requests(directory: Path) -> bool:
    """Return whether the running forwarder is new enough to publish Service ports on request."""
    with suppress(OSError, ValueError):
        return "requests" in json.loads((directory / REPORT).read_text())
    return False


def borrowed_ports(directory: Path) -> set[str]:
    """Return the ``HOST:PORT`` addresses that the forwarder will release if a cluster needs them."""
    with suppress(OSError, ValueError):
        return set(json.loads((directory / REPORT).read_text()).get("borrowed", ()))
    return set()


def history(keeper_pid: int, directory: Path) -> dict[str, Any]:
    """Return the forwarder's restart count and last exit, or an empty dict if it has never exited."""
    with suppress(OSError, ValueError):
        if (recorded := dict(json.loads((directory / RESTARTS).read_text()))).get("holder") == keeper_pid:
            return recorded
    return {}


def uplink(directory: Path) -> dict[str, Any]:
    """Return the name, pid and restart history of pasta or slirp4netns, or an empty dict if neither has run."""
    with suppress(OSError, ValueError):
        return dict(json.loads((directory / REPORT).read_text()).get("uplink", {}))
    return {}


def _lock(namespace: int) -> bool:
    """Try to lock a namespace file without blocking, and return whether that succeeded."""
    try:
        fcntl.flock(namespace, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def _launch(keeper_pid: int, directory: Path, namespace: int, log: int) -> None:
    """Start the monitor, and wait until its first forwarder is ready or has failed."""
    response, ready = os.pipe()
    files = (str((directory / name).absolute()) for name in (REPORT, RESTARTS))
    argv = [sys.executable, "-I", "-S", str(MONITOR), str(keeper_pid), *files]
    streams = [(os.POSIX_SPAWN_DUP2, fd, number) for number, fd in enumerate((namespace, ready, log))]
    with os.fdopen(response, "rb") as lines:
        try:
            compat.spawn_session(argv, os.environ, streams)
        finally:
            os.close(ready)
        lines.readline()
