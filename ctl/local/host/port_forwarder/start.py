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

REPORT = "outside.json"
"""The file that lists the forwarded ports."""
RESTARTS = "outside-restarts.json"
"""The file in which the monitor records the forwarder's last exit."""
MONITOR = Path(__file__).with_name("monitor.py")
TIMEOUT_S = 3.0
ATTEMPTS, RETRY_S = 5, 0.25
"""The monitor needs a moment to notice that a forwarder has exited."""


def ensure(keeper_pid: int, directory: Path, log: Path) -> None:
    """Return when the network namespace of the process ``keeper_pid`` is connected. Raises LocalClusterError, OSError.

    The caller must be in the host's network namespace. The forwarder keeps its report in ``directory``, and exits with
    the keeper.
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
        from knarr.ctl.local.host.processes import log_tail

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
    """Whether the report in ``directory`` has the host's ``HOST:PORT``. Wait for that, since the port may be new."""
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
    """Whether the forwarder opens ports for Services on request. That of an older release does not."""
    with suppress(OSError, ValueError):
        return "requests" in json.loads((directory / REPORT).read_text())
    return False


def borrowed_ports(directory: Path) -> set[str]:
    """The host's ``HOST:PORT`` that the forwarder holds only until something in a cluster needs them."""
    with suppress(OSError, ValueError):
        return set(json.loads((directory / REPORT).read_text()).get("borrowed", ()))
    return set()


def knows_borrowed_ports(directory: Path) -> bool:
    """Whether the forwarder publishes both ports of the registry. That of an older release does not."""
    with suppress(OSError, ValueError):
        return "borrowed" in json.loads((directory / REPORT).read_text())
    return False


def history(keeper_pid: int, directory: Path) -> dict[str, Any]:
    """How often the forwarder was restarted, and why and when it last exited; empty if it never did."""
    with suppress(OSError, ValueError):
        if (recorded := dict(json.loads((directory / RESTARTS).read_text()))).get("holder") == keeper_pid:
            return recorded
    return {}


def uplink(directory: Path) -> dict[str, Any]:
    """The same for pasta or slirp4netns, with its ``name`` and ``pid``; empty if neither has ever run."""
    with suppress(OSError, ValueError):
        return dict(json.loads((directory / REPORT).read_text()).get("uplink", {}))
    return {}


def _lock(namespace: int) -> bool:
    """Lock the namespace's file, unless another process has that lock."""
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
