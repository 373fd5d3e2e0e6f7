"""Runs a test cluster without containers, as unprivileged processes that listen on loopback.

The upstream Kubernetes binaries are started in stages, because they exit if a dependency is missing. knarr's components
retry, so they start together, and on Linux they are forked from one process to save import time.

Many imports here are lazy, so that they overlap with the start of those processes.
"""

import json
import os
import signal
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
lazy import asyncio

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.directory import create_state_dir
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.supervisor.fork_client import ForkServer
from knarr.ctl.supervisor.spec import ComponentSpec
from knarr.ctl.testkit.options import Options
from knarr.ctl.testkit.ports import reserve_port
from knarr.ctl.testkit.rest import RestClient
from knarr.installation import portable
lazy from knarr.control.client import Client
lazy from knarr.control.client.kubeconfig import extension
lazy from knarr.ctl.client.config import render_config
lazy from knarr.ctl.local.host.health import is_healthy
lazy from knarr.ctl.local.host.node_marks import mark_nodes
lazy from knarr.ctl.local.host.processes import log_tail
lazy from knarr.ctl.local.state.cluster import LocalCluster
lazy from knarr.ctl.local.state.kubeconfigs import write_kubeconfigs
lazy from knarr.ctl.local.state.pki import ensure_key, ensure_pki, write_private
lazy from knarr.ctl.local.upstream import bootstrap
lazy from knarr.ctl.testkit import hollow
lazy from knarr.ctl.testkit.snapshots.metadata import read_metadata
lazy from knarr.ctl.testkit.snapshots.restore import restore_objects
lazy from knarr.processes.child import Child

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any

    from knarr.ctl.local.state.components import Component

POLL_S = 0.02
START_TIMEOUT_S = 300.0
COMMON_MODULES = (
    "uvloop",
    "knarr.network.aiohttp_without_cas",
    "knarr.rpc.serving",
    "knarr.rpc.http2",
    "knarr.control.api.defaults",
    "knarr.control.client.client",
)
COMMAND_LINE_BYTES = 4096


@contextmanager
def control_plane(
    layout: Layout, options: Options, is_cancelled: Callable[[], bool], warn: Callable[[str], None]
) -> Iterator[None]:
    """Start the cluster, yield once all nodes are ready, and stop the cluster on exit. Raises CtlError, OSError."""
    create_state_dir(layout.state_dir)
    layout.logs.mkdir(mode=0o700)
    layout.run.mkdir(exist_ok=True)
    is_upstream = bool(options.kubernetes_dir)
    with closing(_Processes(layout, is_cancelled, use_forks=portable.HAS_FORK_SERVER and not is_upstream)) as processes:
        ports = {listener: processes.reserve_port(hollow.LOOPBACK) for listener in hollow.LISTENERS}
        settings = hollow.settings(options.nodes, options.kubernetes_dir, options.kubernetes_version)
        cluster = LocalCluster(layout, replace(settings, ports=ports))
        _create_state(cluster, options.snapshot)
        store, apiserver, clients = hollow.stages(cluster, options.node_specs)
        (layout.state_dir / hollow.STORE_URL).write_text(f"https://{store.address}")
        if is_upstream:
            write_kubeconfigs(cluster)
            processes.start_and_wait(store)
            processes.start_and_wait(apiserver)
            asyncio.run(bootstrap.install(cluster, warn))
            processes.start_and_wait(*clients)
            asyncio.run(bootstrap.finish(cluster, warn))
        else:
            processes.start(apiserver, store, *clients)  # the slowest first
        _write_configs(cluster)
        processes.wait_until(partial(_are_nodes_ready, RestClient(layout), options.nodes), "the cluster", "apiserver")
        if options.node_specs:
            _mark_nodes(layout, options)
        yield


class _Processes:
    """The processes of a test cluster. They are simply killed on close, because their data is discarded anyway."""

    def __init__(self, layout: Layout, is_cancelled: Callable[[], bool], use_forks: bool) -> None:
        self._layout = layout
        self._is_cancelled = is_cancelled
        self._pids: dict[str, int] = {}
        self._stack = ExitStack()
        # The store reads its flags from these variables too, which the user may have set for another etcd.
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("ETCD_")}
        self._environment["GRPC_ENABLE_FORK_SUPPORT"] = "0"
        self._forks: ForkServer | None = None
        if use_forks:
            argv = [sys.executable, "-P", "-m", "knarr.processes.forks", *COMMON_MODULES, "." * COMMAND_LINE_BYTES]
            self._forks = self._stack.enter_context(closing(ForkServer(argv, self._environment)))

    def close(self) -> None:
        self._stack.close()

    def reserve_port(self, host: str) -> int:
        """Reserve a free port for as long as the cluster runs. Raises CtlError, OSError."""
        reservation = self._stack.enter_context(reserve_port(host))
        return int(reservation.getsockname()[1])

    def start(self, *components: Component) -> None:
        """Start components. Raises CtlError, OSError."""
        if self._forks and not (self._forks.is_ready or self._forks.read_ready()):
            self._forks = None  # each component then fails by itself, and its log shows the cause
        for component in components:
            log = self._layout.log(component.name)
            process = _fork(self._forks, component, log) if self._forks else _spawn(self._environment, component, log)
            self._pids[component.name] = self._stack.enter_context(process)

    def start_and_wait(self, *components: Component) -> None:
        """Start components, and wait until they are healthy. Raises CtlError, OSError."""
        self.start(*components)
        for component in components:
            self.wait_until(partial(_is_healthy, component, self._layout), component.name, component.name)

    def wait_until(self, is_ready: Callable[[], bool], subject: str, log_name: str) -> None:
        """Poll ``is_ready``. Raises CtlError after a timeout, if a process exits, or if the start is canceled."""
        deadline = time.monotonic() + START_TIMEOUT_S
        while not is_ready():
            for name, pid in self._pids.items():
                if portable.has_exited(pid):
                    raise CtlError(f"{name} has exited:\n{self._log_tail(name)}")
            if self._is_cancelled():
                raise CtlError("the start was canceled")
            if time.monotonic() > deadline:
                raise CtlError(f"{subject} is not ready after {START_TIMEOUT_S:g}s:\n{self._log_tail(log_name)}")
            time.sleep(POLL_S)

    def _log_tail(self, name: str) -> str:
        return "\n".join(log_tail(self._layout.log(name)))


@contextmanager
def _fork(forks: ForkServer, component: Component, log: Path) -> Iterator[int]:
    """Run a component in a forked process for the duration of the block, and yield its pid."""
    unsupervised = {"pid_file": "", "address": "", "probe": "", "tls": (), "needs": ()}
    fields = {"name": component.name, "argv": component.argv, "env": forks.env, "log": str(log)}
    if not (pid := forks.start(ComponentSpec(fields | unsupervised))):
        cause = "knarr's modules could not be imported, or have just changed"
        raise CtlError(f"cannot start {component.name}: {cause}; try again")
    try:
        yield pid
    finally:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)  # no other process gets the pid before it is reaped
        forks.reap(pid)


@contextmanager
def _spawn(environment: dict[str, str], component: Component, log: Path) -> Iterator[int]:
    """Run a component as a subprocess during the block, and yield its pid."""
    with log.open("ab") as output:
        child = Child(component.argv, stdout=output, stderr=output, env=environment)
    with closing(child):
        yield child.pid


def _create_state(cluster: LocalCluster, snapshot: str) -> None:
    """Create the keys and certificates, and restore the snapshot if there is one. Raises CtlError, OSError."""
    layout = cluster.layout
    settings = cluster.settings
    if snapshot:
        restore_objects(Path(snapshot), read_metadata(Path(snapshot)), layout, lambda _: settings)
    ensure_pki(layout.pki, settings)
    ensure_key(layout.signing_key, is_rsa=settings.control_plane.is_upstream)


def _mark_nodes(layout: Layout, options: Options) -> None:
    async def mark() -> None:
        async with Client.from_config(layout.config) as client:
            await mark_nodes(client, [f"hollow-{index + 1}" for index in range(options.nodes)], options.node_specs)

    asyncio.run(mark())


def _write_configs(cluster: LocalCluster) -> None:
    layout = cluster.layout
    settings = cluster.settings
    tls = layout.admin_tls()
    for path, server, marks in (
        (layout.config, settings.api_server, []),
        (layout.kubeconfig, f"https://{settings.address('rest')}", extension(settings.grpc_server, layout.state_dir)),
    ):
        config = render_config(server, tls.ca, tls.cert, tls.key, marks=marks)
        write_private(path, json.dumps(config, indent=2).encode(), durable=False)


def _is_healthy(component: Component, layout: Layout) -> bool:
    return asyncio.run(is_healthy(component, layout))


def _are_nodes_ready(api: RestClient, count: int) -> bool:
    try:
        nodes = api.request("GET", "/api/v1/nodes")["items"]
    except CtlError:
        return False
    return sum(map(_is_ready, nodes)) == count


def _is_ready(node: dict[str, Any]) -> bool:
    """Return whether the node is Ready and has sent a heartbeat, which rules out a status restored from a snapshot."""
    conditions = (item for item in node["status"].get("conditions", ()) if item.get("lastHeartbeatTime"))
    return any(item["type"] == "Ready" and item["status"] == "True" for item in conditions)
