"""Restarts components that run an outdated version of knarr, while pods keep running."""

import os
import sys
import time
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from pathlib import Path

from knarr.ctl.local.host import processes, supervisor_client
from knarr.ctl.local.host.clients import api_servers
from knarr.ctl.local.host.connection_hold import hold_connections
from knarr.ctl.local.host.converge import STOP_GRACE_S, Reporter, changed_flags, converge, stored_command_lines
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, components
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.installation import packages
from knarr.processes import subprocesses


def find_outdated(layout: Layout, desired: Sequence[Component]) -> list[Component]:
    """Return the running components to restart if any of them has the flags of another knarr version.

    Components whose settings have changed are excluded. Call this before saving the new settings.
    """
    before = stored_command_lines(layout)
    running = processes.find_all(desired, layout)
    unchanged = [
        component
        for component in desired
        if component.name in running and before.get(component.name) == component.argv[1:]
    ]
    return unchanged if any(changed_flags(component, running[component.name]) for component in unchanged) else []


def find_superseded(layout: Layout, desired: Sequence[Component]) -> list[Component]:
    """Return the running components whose code or flags differ from the installed version of knarr."""
    changed_at = _changed_at()
    path = os.environ.get("PYTHONPATH", "")
    old = []
    for component in desired:
        if (process := processes.find(component, layout)) is None:
            continue
        argv = processes.command_line(process.pid)
        started_at = time.time() - process.uptime_s()
        if component.argv[0] != sys.executable:  # one of Kubernetes' programs, which knarr's code does not affect
            old += [component] if changed_flags(component, process) else []
            continue
        is_elsewhere = argv[:1] != component.argv[:1] or processes.variable(process.pid, "PYTHONPATH") != path
        if is_elsewhere or started_at < changed_at or changed_flags(component, process):
            old.append(component)
    return old


def _changed_at() -> float:
    """Return when the installed code last changed. This uses ctime, because moving a file here keeps its mtime."""
    walk = os.walk(packages.DIRECTORY, followlinks=True)  # in a source checkout, the subpackages are symlinks
    change_times = []
    for directory, _, names in walk:
        sources = [Path(directory, name) for name in names if name.endswith(".py")]
        change_times += [path.stat().st_ctime for path in sources]
    return max(change_times)


def restart_groups(
    old: Sequence[Component], all_components: Sequence[Component], together: bool
) -> list[list[Component]]:
    """Split the components in ``old`` into ordered groups that are restarted together.

    If ``together`` is true, the API server is restarted with the store, so that clients fail over immediately. An
    additional node's runtime is restarted with its kubelet, because they must agree on the node's network.
    """
    by_name = {component.name: component for component in old}
    groups: list[list[Component]] = []
    for component in old:
        kind, _, number = component.name.partition("-")
        pair = [by_name.get(f"{name}-{number}") for name in ("cri_runtime", "kubelet")]
        if all(pair) and component in pair:
            groups += [[member for member in pair if member]] if kind == "kubelet" else []
        elif component.name == "store" and together:
            groups.append([component, *(other for other in all_components if other.name == "apiserver")])
        elif not any(component in step for step in groups):
            groups.append([component])
    return groups


def stopped_dependencies(
    step: Sequence[Component], all_components: Sequence[Component], running: Sequence[Component]
) -> list[Component]:
    """Return the direct and indirect dependencies of the components in ``step`` that are not running."""
    needed = {name for component in step for name in component.needs}
    for _ in all_components:
        found = [component for component in all_components if component.name in needed]
        needed |= {name for component in found for name in component.needs}
    return [item for item in all_components if item.name in needed and item not in (*step, *running)]


async def restart_components(cluster: LocalCluster, old: Sequence[Component], report: Reporter) -> None:
    """Restart components one by one, waiting for each to become healthy. Pods and containers keep running.

    If a restart fails, the component is started again with its old command line, and the error is re-raised.
    """
    layout = cluster.layout
    all_components = components(cluster)
    together = len(api_servers(cluster)) > 1
    for step in restart_groups(old, all_components, together):
        others = [
            component for component in all_components if component not in step and processes.find(component, layout)
        ]
        supervisor_client.supervise(cluster, others)  # otherwise the supervisor would restart the old ones
        running = [(component, process) for component in step if (process := processes.find(component, layout))]
        if not running:
            continue  # it has exited meanwhile; the caller starts missing components
        before = [replace(component, argv=processes.command_line(process.pid)) for component, process in running]
        is_proxy = step[0].name == "proxy"
        try:
            with hold_connections(cluster.settings) if is_proxy else nullcontext():
                for _, process in reversed(running):
                    # The next proxy adopts the routes and rules of a killed one, so connections survive.
                    await subprocesses.stop(process, 0 if is_proxy else STOP_GRACE_S)
                starting = [*stopped_dependencies(step, all_components, others), *step]
                await converge(layout, starting, report, launch=supervisor_client.launch_when_ready)
        except BaseException:
            with suppress(OSError, LocalClusterError):
                for component in before:
                    supervisor_client.launch(component, layout).release()
                supervisor_client.supervise(cluster, [*others, *before])
            raise
