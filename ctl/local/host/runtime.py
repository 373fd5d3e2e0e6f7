"""Starts the node runtime alone, for commands that need no cluster (``ctl image build`` before ``ctl up``)."""

import asyncio
import os
import subprocess
import sys

from knarr.concurrency.tasks import expected_errors
from knarr.ctl.lib.errors import Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.host import processes, supervisor_client
from knarr.ctl.local.host.converge import check_paths, converge, prepare
from knarr.ctl.local.host.health import is_healthy
from knarr.ctl.local.host.ports import check_network
from knarr.ctl.local.host.rootless import isolation
from knarr.ctl.local.host.rootless.namespaces import inside
from knarr.ctl.local.state import components
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.isolation import current_isolation, last_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import exclusive
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.resolution import resolve_settings
from knarr.ctl.local.state.settings import Settings

ACTION = "using the node runtime"


def ensure_runtime(layout: Layout) -> str:
    """Start the node runtime unless it is healthy, and return its CRI endpoint. Raises LocalClusterError."""
    needs_child = os.geteuid() != 0 and current_isolation().needs_privileges
    if needs_child and not os.access(layout.settings, os.F_OK):
        # Choosing the settings here would reserve the first network, so that a child with ptrace got the second.
        check_paths(LocalCluster(layout, Settings("node", "127.0.0.1")))
        return _start_in_namespaces(layout)
    with last_isolation(layout).acting():
        cluster = LocalCluster(layout, resolve_settings(layout))
    runtime = _runtime(cluster)
    if layout.runtime_socket.exists() and asyncio.run(is_healthy(runtime, layout)):
        return layout.runtime_endpoint
    check_paths(cluster)  # before creating anything
    if needs_child:
        return _start_in_namespaces(layout)
    with inside(layout, ACTION, need=isolation.Need.CONTAINERS), exclusive(layout):
        start_runtime(layout)
    cli.echo(f"started the node runtime of {layout.state_dir} ('ctl down' stops it)", err=True)
    return layout.runtime_endpoint


def start_runtime(layout: Layout) -> None:
    """Start the runtime. Raises LocalClusterError.

    The caller must have entered the cluster with :func:`inside`, and locked it with :func:`exclusive`.
    """
    settings = resolve_settings(layout)
    cluster = LocalCluster(layout, settings)
    runtime = _runtime(cluster)
    check_network(runtime)  # before creating anything
    prepare(cluster)
    with supervisor_client.ensure_running(layout) as is_new:
        _start(layout, runtime)
        if is_new:  # other components still run, but their supervisor is gone
            all_components = components.components(cluster)
            supervisor_client.supervise(
                cluster, [component for component in all_components if processes.find(component, layout)]
            )


def _start_in_namespaces(layout: Layout) -> str:
    """Start a rootless runtime from a child process, so that this process stays in the host's network."""
    if code := subprocess.call([sys.executable, "-P", "-m", "knarr.ctl.admin.service", "runtime", layout.state_dir]):
        raise Failure(code)
    return layout.runtime_endpoint


def _runtime(cluster: LocalCluster) -> Component:
    return components.runtime(cluster, nodes(cluster.settings)[0])


def _start(layout: Layout, runtime: Component) -> None:
    try:
        asyncio.run(converge(layout, [runtime], lambda line: None, launch=supervisor_client.launch_when_ready))
    except ExceptionGroup as group:
        raise LocalClusterError("; ".join(map(str, expected_errors(group, LocalClusterError, OSError)))) from group
