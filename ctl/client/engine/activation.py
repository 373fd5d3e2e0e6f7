"""Finds the Docker API socket for a container runtime, and starts a Docker engine if necessary."""

import time
from pathlib import Path

from knarr.containers.engine_ping import ping
from knarr.cri_runtime.engine import SOCKET, arguments, own_socket
from knarr.ctl.client.context import is_listening
from knarr.ctl.lib.errors import unreachable
from knarr.ctl.local.state.directory import create_state_dir, make_private
from knarr.ctl.local.state.errors import LocalClusterError, NotWritable
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.owned_files import check_unused
from knarr.installation.packages import python_command
from knarr.processes.child import start_daemon
lazy from knarr.ctl.local.state.isolation import helper_environment

TIMEOUT_S = 60.0


def ensure_engine(layout: Layout, endpoint: str) -> Path:
    """Return the Docker API socket for the runtime at ``endpoint``. Raises LocalClusterError.

    A runtime started by ``ctl up`` provides the socket itself. For any other runtime, this starts a Docker engine in
    the state directory.
    """
    adjacent = Path(endpoint.removeprefix("unix://")).with_name(SOCKET)
    path = own_socket(endpoint, layout.state_dir)
    for candidate in (adjacent, path) if endpoint.endswith(f"/{layout.runtime_socket.name}") else (path,):
        if _responds(candidate):
            return candidate
    if endpoint.startswith("unix://") and not is_listening(endpoint.removeprefix("unix://")):
        raise LocalClusterError(unreachable(endpoint, "nothing is listening there"))  # before creating anything
    try:
        check_unused(layout)
        create_state_dir(layout.state_dir)
        layout.logs.mkdir(exist_ok=True)
        make_private(layout)
        log = layout.log("engine").open("ab")
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err
    with log:
        argv = python_command(arguments(endpoint, layout.state_dir))
        child = start_daemon(argv, log, env=helper_environment(layout) if endpoint == layout.runtime_endpoint else None)
    deadline = time.monotonic() + TIMEOUT_S
    while not _responds(path):
        if child.poll() is not None or time.monotonic() > deadline:
            child.close()
            last_line = layout.log("engine").read_text(errors="replace").strip().rpartition("\n")[2]
            raise LocalClusterError(f"the container engine failed to start: {last_line.removeprefix('error: ')}")
        time.sleep(0.01)
    return path


def _responds(path: Path) -> bool:
    """Return whether a Docker engine answers a ping on the socket. The ping also keeps an idle engine from exiting."""
    try:
        return bool(ping(str(path), TIMEOUT_S))
    except OSError:
        return False
