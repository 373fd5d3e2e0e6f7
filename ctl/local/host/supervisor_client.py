"""Starts, stops and queries the cluster's supervisor (``ctl/supervisor``) for ``ctl up``, ``status`` and ``down``."""

import asyncio
import json
import os
import socket
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from knarr.ctl.local.host import processes, stop_unit, systemd
from knarr.ctl.local.host.readiness import waiting_for
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, Probe
from knarr.ctl.local.state.errors import ComponentFailed, LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.supervisor.children import writable_log
from knarr.ctl.supervisor.policy import BACKOFF_MAX_S, BACKOFF_SHORT_S
from knarr.ctl.supervisor.spec import Job
from knarr.linux import procfs
from knarr.processes import child, subprocesses

NAME = "supervisor"
PROGRAM = Path(__file__).parents[2] / NAME / "__main__.py"
TIMEOUT_S = 10.0
STOP_GRACE_S = 30.0
JOB_GRACE_S = 10.0
"""How long a job of the supervisor may take to clean up after SIGTERM."""
WARM_S = 600.0
"""How long the fork server may take to import the components' modules."""
FORKED_MIN = 3
"""The minimum number of missing components for which a fork server is worth starting."""
MODULES = {
    "apiserver": ("knarr.control.apiserver.main", "knarr.control.apiserver.rest.gateway"),
    "scheduler": ("knarr.control.scheduler.main",),
    "controllers": ("knarr.control.controllers.main",),
    "addons": ("knarr.control.addons.main",),
    "kubelet": ("knarr.control.kubelet.main",),
    "hollow": ("knarr.control.hollow.main",),
    "knarr.raftstore": ("knarr.raftstore.server.serve",),
    "knarr.cri_runtime": ("knarr.cri_runtime.daemon",),
    "knarr.cri_runtime.registry": ("knarr.cri_runtime.registry.serve",),
    "knarr.proxy": ("knarr.proxy.serve",),
}
"""The modules to preload for each component, keyed by a word from the component's command line."""
COMMON_MODULES = (
    "uvloop",
    "knarr.rpc.http2",
    "knarr.rpc.serving",
    "grpc_health.v1.health",
    "knarr.network.aiohttp_without_cas",
)
LOAD_ORDER = {"store": 0, "cri_runtime": 1, "apiserver": 2}
RETRY_S = 0.002
"""Pause between attempts to connect to a starting supervisor, which needs some 30 ms."""


def supervisor(layout: Layout) -> Component:
    """Describe the supervisor as a Component. Its interpreter ignores environment variables and site-packages."""
    argv = [sys.executable, "-I", "-S", str(PROGRAM), str(layout.run), str(layout.log(NAME))]
    return Component(NAME, argv, f"unix://{layout.supervisor_socket}", Probe.GRPC)


def running(layout: Layout) -> processes.Process | None:
    """Return the supervisor's process, or None if it is not running."""
    if (process := processes.read_pid_file(layout.pid_file(NAME))) is not None:
        return process
    # A new supervisor may not have written its pid file yet. Its child for health checks has the same command line, but
    # is not a session leader.
    args = supervisor(layout).argv[1:]
    for pid in procfs.pids():
        with suppress(ProcessLookupError):
            if processes.command_line(pid)[1:] == args and os.getsid(pid) == pid:
                return processes.identify(pid)
    return None


def part_of(component: Component, layout: Layout, environment: Mapping[str, str]) -> dict[str, Any]:
    """Serialize a component for the supervisor, as a dict with the fields of ``ComponentSpec``."""
    tls = layout.admin_tls()
    is_urgent = not {"knarr.proxy", "knarr.cri_runtime"}.isdisjoint(component.argv)
    return {
        "name": component.name,
        "argv": list(component.argv),
        "env": with_no_proxy(environment, component.no_proxy),
        "log": str(layout.log(component.name)),
        "pid_file": str(layout.pid_file(component.name)),
        "address": component.address,
        "probe": "http" if component.probe is Probe.HTTP else "grpc",
        "tls": [str(tls.cert), str(tls.key), str(tls.ca)] if component.probe in (Probe.GRPC_TLS, Probe.HTTPS) else [],
        "needs": list(component.needs),
        "backoff_max_s": BACKOFF_SHORT_S if is_urgent else BACKOFF_MAX_S,
    }


def with_no_proxy(environment: Mapping[str, str], hosts: Sequence[str]) -> dict[str, str]:
    """Return a copy of the environment with ``hosts`` appended to ``NO_PROXY``."""
    if not hosts:
        return dict(environment)
    before = environment.get("NO_PROXY") or environment.get("no_proxy")
    return {**environment, "NO_PROXY": ",".join(filter(None, (before, *hosts)))}


@contextmanager
def ensure_running(layout: Layout) -> Iterator[bool]:
    """Start the supervisor if needed, and yield whether it was started. If the block fails, undo that start."""
    is_new = ensure(layout)
    try:
        yield is_new
    except BaseException:
        if is_new:
            stop(layout)
        raise


def ensure(layout: Layout) -> bool:
    """Start the supervisor if needed, without waiting until it responds. Returns whether it was started."""
    program = supervisor(layout)
    by_systemd = systemd.is_usable(layout)
    if (process := running(layout)) is not None:
        if not by_systemd or systemd.contains_process(layout, process.pid):
            return False
        stop(layout)  # replaced by one that systemd starts
    if by_systemd:
        systemd.start(layout)
        return True
    with Path(writable_log(str(layout.log(NAME)))).open("ab") as log:
        env = processes.environment()  # it must read the same clock as the components, also under libfaketime
        daemon = child.start_daemon(program.argv, log, env=env)
    processes.wait_for_command_line(processes.identify(daemon.pid) or processes.Process(daemon.pid, 0))
    stop_unit.leave_session(layout, daemon.pid)
    return True


def stop(layout: Layout) -> None:
    """Stop the supervisor and its jobs, such as a backup, and leave the components running."""
    if (process := running(layout)) is not None:
        child.stop(process, STOP_GRACE_S)
        # Jobs are in the supervisor's process group, and components are not. The caller may be a job itself, because
        # the one that applies an address change does all that 'ctl up' does.
        if os.getpgrp() != process.pid:
            child.stop(child.ProcessGroup(process.pid), JOB_GRACE_S)
    layout.supervisor_socket.unlink(missing_ok=True)
    layout.pid_file(NAME).unlink(missing_ok=True)


def modules_of(component: Component) -> Sequence[str]:
    """The modules that a component imports."""
    return next((MODULES[word] for word in component.argv if word in MODULES), ())


def in_load_order(components: Sequence[Component]) -> list[Component]:
    """Sort components so that the store, the runtime and the API server, which the rest depend on, come first."""
    return sorted(components, key=lambda component: LOAD_ORDER.get(component.name, len(LOAD_ORDER)))


def loads_itself(component: Component, starting: Sequence[Component]) -> bool:
    """Return whether a component should import its own modules after the fork, instead of having them preloaded.

    This runs the imports in parallel. It pays off only for a single-instance component without dependencies.
    """
    return not component.needs and [*map(modules_of, starting)].count(modules_of(component)) == 1


def fork_server(desired: Sequence[Component], loads_all: bool = True) -> list[str]:
    """The command line of a fork server for these components (see ``knarr.processes.forks``).

    Without ``loads_all``, it imports only the common modules, and :func:`load` adds the others.
    """
    modules = dict.fromkeys(COMMON_MODULES)
    for component in desired if loads_all else ():
        modules |= dict.fromkeys(modules_of(component))
    padding = max(len(os.fsencode("\0".join(component.argv))) for component in desired)
    return [sys.executable, "-P", "-m", "knarr.processes.forks", *modules, "." * padding]


def warm(layout: Layout, absent: Sequence[Component], meanwhile: Callable[[], None], loads_all: bool) -> None:
    """Ask the supervisor to start a fork server, if enough components are about to start.

    ``meanwhile`` is always called. It runs while the fork server imports its modules.
    """
    if len(absent) < FORKED_MIN or (connection := _connect(layout, TIMEOUT_S)) is None:
        meanwhile()
        return
    with closing(connection):
        argv = fork_server(absent, loads_all)
        with suppress(OSError):
            connection.send({"do": "warm", "argv": argv, "env": processes.environment()}, WARM_S)
        try:
            meanwhile()
        finally:  # a fork server that is still importing would outlive the supervisor of a failed start
            with waiting_for("Python to load the components"), suppress(OSError, ValueError):
                connection.receive()


async def load(component: Component, layout: Layout) -> None:
    """Have the fork server import a component's modules. If it cannot, the component imports them itself."""
    if (connection := _connect(layout)) is None:
        return
    with closing(connection), waiting_for(f"Python to load {component.name}"), suppress(OSError):
        connection.send({"do": "load", "modules": modules_of(component)}, TIMEOUT_S)
        async with asyncio.timeout(WARM_S):
            await connection.wait_for_response()


def launch(component: Component, layout: Layout, connect_timeout_s: float = 0.0) -> processes.Running:
    """Start a component through the supervisor, which then detects its exit, or directly if no supervisor runs.

    Raises OSError, LocalClusterError.
    """
    if (connection := _connect(layout, connect_timeout_s)) is None:
        return processes.start(component, layout)
    part = part_of(component, layout, processes.environment())
    process = processes.Process(**connection.request({"do": "start", "part": part}))
    processes.wait_for_command_line(process)
    return _Supervised(component, process, connection)


def launch_when_ready(component: Component, layout: Layout) -> processes.Running:
    """Like ``launch``, but wait for a supervisor that may still be starting."""
    return launch(component, layout, TIMEOUT_S)


@dataclass(frozen=True)
class _Supervised:
    """A component started through the supervisor. It is not restarted automatically while ``connection`` is open."""

    component: Component
    process: processes.Process
    connection: _Connection

    async def wait_for_exit_status(self) -> str:
        """Wait for the component to exit, and describe how it exited."""
        await subprocesses.wait_for_pid(self.process.pid)
        with suppress(OSError, ValueError, KeyError):
            return str(self.connection.receive()["ended"])
        return "exited"

    def release(self) -> None:
        """Let the supervisor restart the component from now on."""
        self.connection.close()


def supervise(cluster: LocalCluster, desired: Sequence[Component]) -> None:
    """Send the supervisor the components to keep running from now on. Raises LocalClusterError."""
    layout = cluster.layout
    settings = cluster.settings
    environment = processes.environment()
    parts = []
    for component in desired:
        process = processes.find(component, layout) or processes.Process(0, 0)
        running = {"pid": process.pid, "started_ticks": process.started_ticks}
        parts.append({**part_of(component, layout, environment), "process": running})
    backup_argv = [sys.executable, "-P", "-m", "knarr.ctl", f"--state-dir={layout.state_dir}", "backup", "create"]
    backup = Job([] if settings.joined else backup_argv, environment, str(layout.backups))
    renewal = Job(systemd.action("renew", layout), environment)
    request = {
        "do": "keep",
        "parts": parts,
        "restart": settings.restart,
        "log_bytes_max": settings.log_bytes_max,
        "log_files": settings.log_files,
        "news": [sys.executable, "-P", "-m", "knarr.ctl.local.host.restart_events", str(layout.state_dir)],
        "jobs": {"backup": backup.fields(), "renewal": renewal.fields()},
    }
    if (connection := _connect(layout, TIMEOUT_S)) is None:
        log = layout.log(NAME)
        raise ComponentFailed("the supervisor", "does not respond", log, processes.log_tail(log))
    connection.request(request)
    connection.close()


def expect(cluster: LocalCluster, is_due: bool) -> None:
    """Tell the supervisor the current node IP and load balancer range, so that it can detect changes.

    If ``is_due`` is true, a change has been only partly applied, and the supervisor must finish it.
    """
    expected = {
        "address": cluster.settings.node_ip,
        "file": str(cluster.layout.lan.absolute()),
        "content": cluster.settings.lan,
        "is_due": is_due,
        "argv": systemd.action("follow", cluster.layout) if cluster.settings.restart else [],
        "env": processes.environment(),
    }
    _notify(cluster.layout, {"do": "expect", **expected})


def renewal_failure(layout: Layout) -> str:
    """Return the error from the supervisor's last certificate renewal, or an empty string."""
    if (connection := _connect(layout)) is not None:
        # Ignore a supervisor that does not respond, because 'ctl status' reports that separately.
        with closing(connection), suppress(LocalClusterError):
            return str(connection.request({"do": "renewal"})["failure"])
    return ""


def interrupt(layout: Layout) -> None:
    """Make the supervisor cancel any address change in progress, so that the state directory's lock is released."""
    _notify(layout, {"do": "interrupt"})


def _notify(layout: Layout, request: Mapping[str, Any]) -> None:
    """Send a request to the supervisor. Errors are ignored, so that ``ctl down`` can still stop a broken supervisor."""
    if (connection := _connect(layout)) is not None:
        with suppress(LocalClusterError):
            connection.request(request)
        connection.close()


def history(layout: Layout) -> dict[str, dict[str, Any]]:
    """Return each component's restart count and last exit, or an empty dict if no supervisor is running."""
    if (connection := _connect(layout)) is None:
        return {}
    response = connection.request({"do": "status"})
    connection.close()
    return response


class _Connection:
    """A connection to the supervisor, which carries one request and its responses as lines of JSON."""

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        self._lines = connected.makefile("rb")

    def request(self, request: Mapping[str, Any], timeout_s: float = TIMEOUT_S) -> dict[str, Any]:
        """Send the request and return the first response. Raises LocalClusterError on an error or a timeout."""
        try:
            self.send(request, timeout_s)
            response = self.receive()
        except (OSError, ValueError) as err:
            raise LocalClusterError(f"the supervisor does not respond ({err}): try again") from err
        if "error" in response:
            raise LocalClusterError(response["error"])
        return response

    def send(self, request: Mapping[str, Any], timeout_s: float) -> None:
        """Send the request. ``timeout_s`` also applies to its responses. Raises OSError."""
        self._socket.settimeout(timeout_s)
        self._socket.sendall(json.dumps(request).encode() + b"\n")

    def receive(self) -> dict[str, Any]:
        """The next response. Raises OSError, ValueError."""
        return dict(json.loads(self._lines.readline()))

    async def wait_for_response(self) -> None:
        """Wait for a response whose content does not matter. Raises OSError."""
        self._socket.setblocking(False)
        await asyncio.get_running_loop().sock_recv(self._socket, 1 << 12)

    def close(self) -> None:
        """Close the connection."""
        self._lines.close()
        self._socket.close()


def _connect(layout: Layout, timeout_s: float = 0.0) -> _Connection | None:
    """Connect to the supervisor, or return None if it cannot be reached within ``timeout_s``."""
    deadline = time.monotonic() + timeout_s
    while True:
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(TIMEOUT_S)
        try:
            connection.connect(str(layout.supervisor_socket))
        except OSError:
            connection.close()
            if time.monotonic() >= deadline:
                return None
            time.sleep(RETRY_S)
        else:
            return _Connection(connection)
