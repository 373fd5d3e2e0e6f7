"""Starts the components that are stopped, waits until they are healthy, and stops them again if one fails."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path

from knarr.concurrency.tasks import TaskGroup, race, shielded
from knarr.ctl.lib.console.details import shows_details
from knarr.ctl.local.host import docker_socket, health, processes, supervisor_client
from knarr.ctl.local.host.ports import check_available
from knarr.ctl.local.host.readiness import wait_adjusted_for_load, waiting_for
from knarr.ctl.local.host.relocation import check_move, relocate
from knarr.ctl.local.host.rootless import isolation
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.component_pods import write_component_records
from knarr.ctl.local.state.components import BORROWED_PORT_FILE, Component, audit_policy_file, components
from knarr.ctl.local.state.directory import (
    create_state_dir,
    docker_problem,
    kubectl_problem,
    length_problem,
    make_private,
)
from knarr.ctl.local.state.errors import ComponentFailed, LocalClusterError, NotWritable
from knarr.ctl.local.state.kind_network import publish_nodes
from knarr.ctl.local.state.kubeconfigs import write_kubeconfigs
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import read_location
from knarr.ctl.local.state.mirror import write_registries
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.reservations import reserve
from knarr.ctl.local.state.settings_file import write_settings
from knarr.network.loopback.cluster import Cluster
from knarr.processes import proxy_variables, subprocesses
from knarr.storage.files import replace_file
lazy from knarr.control.api.security import auditpolicy

HEALTH_DEADLINE_S = 360.0
"""How long a component may take to become healthy, not counting time spent waiting for CPU or disk."""
STOP_GRACE_S = 5.0

Reporter = Callable[[str], None]
Launch = Callable[[Component, Layout], processes.Running]
ReadyCheck = Callable[[Sequence[str]], Awaitable[None]]
"""A callback that waits for an extra readiness condition. It receives the names of the newly started components."""


def prepare(cluster: LocalCluster) -> None:
    """Create the directories and files that the components use. Raises NotWritable, LocalClusterError."""
    layout = cluster.layout
    settings = cluster.settings
    node_layouts = [node.files(layout) for node in nodes(settings)]
    check_paths(cluster)
    check_move(cluster)
    try:
        create_state_dir(layout.state_dir)
        layout.logs.mkdir(mode=0o755, exist_ok=True)
        for files in node_layouts:
            _prepare_node(files)
        layout.stopping.unlink(missing_ok=True)  # what starts now is not part of an earlier stop
        write_settings(layout, settings)
        isolation.record(layout)
        proxy_variables.pass_on(str(layout.run))
        if cluster.address_table:  # before any component starts, so that none sends the cluster's traffic elsewhere
            Cluster(cluster.address_table).create(settings.ranges)
        relocate(layout)
        reserve(settings.bridge, layout.settings)
        write_registries(cluster)
        docker_socket.prepare(cluster)
        _write_borrowed_port(cluster)
        if settings.control_plane.is_upstream and not settings.is_guest:
            write_kubeconfigs(cluster)
        if settings.cluster_name:
            write_component_records(cluster)
            publish_nodes(cluster)
        if settings.audit:
            replace_file(audit_policy_file(cluster), settings.audit_policy or auditpolicy.DEFAULT, 0o600)
        layout.foreign_socket.unlink(missing_ok=True)
        if settings.runtime:
            layout.foreign_socket.symlink_to(settings.runtime.removeprefix("unix://"))
        make_private(layout)
    except OSError as err:
        raise NotWritable(layout.state_dir, err) from err


def check_paths(cluster: LocalCluster, needs_kubectl: bool = False) -> None:
    """Raise LocalClusterError if the cluster or its clients cannot work with the path of the state directory.

    What only the clients cannot use is accepted if the cluster has already run at this path, because it may hold data.
    """
    layout = cluster.layout
    has_moved = read_location(layout).moved_from is not None
    problem = docker_problem(layout) if has_moved or not layout.settings.exists() else ""
    if needs_kubectl and (has_moved or not layout.config.exists()):
        problem = problem or kubectl_problem(layout)
    problem = problem or length_problem(nodes(cluster.settings)[-1].files(layout).runtime_socket)
    if problem:
        raise LocalClusterError(f"{problem}: choose another directory with --state-dir or KNARR_STATE_DIR")


def _write_borrowed_port(cluster: LocalCluster) -> None:
    """Tell the runtimes, through a file, if only root may serve images on the registry's extra port (usually 5000).

    A flag would not work, because ``ctl image`` may have started a runtime before ``ctl up`` chose the ports.
    """
    settings = cluster.settings
    # Inside a user namespace, the listeners of root and of other users cannot be told apart.
    is_restricted = settings.borrowed_port and settings.pushes != "everybody" and settings.is_routed
    if is_restricted:
        ports = f"{settings.borrowed_port}={settings.port('registry')}\n"
        replace_file(cluster.layout.run / BORROWED_PORT_FILE, ports, 0o644, durable=False, shared=True)
    else:
        (cluster.layout.run / BORROWED_PORT_FILE).unlink(missing_ok=True)


def _prepare_node(layout: Layout) -> None:
    layout.run.mkdir(mode=0o755, parents=True, exist_ok=True)
    for directory in (layout.kubelet, layout.containers, layout.volumes):
        directory.mkdir(mode=0o700, exist_ok=True)
        directory.chmod(0o700)  # pods' volumes hold secrets, containers may hold setuid programs


def missing(layout: Layout, desired: Sequence[Component]) -> list[Component]:
    """Return the components in ``desired`` that are not running.

    Raises LocalClusterError if a component is running with different settings. Flags that differ only because of the
    knarr version are accepted.
    """
    absent = []
    before = stored_command_lines(layout)
    running = processes.find_all(desired, layout)
    for component in desired:
        process = running.get(component.name)
        if process is None:
            absent.append(component)
        elif before.get(component.name) != component.argv[1:] and (changed := changed_flags(component, process)):
            raise LocalClusterError(
                f"{component.name} runs with other settings ({', '.join(changed)} would change): "
                "take the cluster down first ('ctl down')"
            )
    return absent


def stored_command_lines(layout: Layout) -> dict[str, Sequence[str]]:
    """Return each component's arguments, as this version of knarr builds them from the stored settings."""
    try:
        return {component.name: component.argv[1:] for component in components(LocalCluster.load(layout))}
    except LocalClusterError, OSError:  # no cluster was up, or its settings cannot be read
        return {}


def changed_flags(component: Component, process: processes.Process) -> list[str]:
    """Return the component's expected flags that the running process lacks."""
    if not (running := processes.command_line(process.pid)):
        return []
    return [flag for flag in component.argv[1:] if flag not in running]


async def converge(
    layout: Layout,
    desired: Sequence[Component],
    report: Reporter,
    then: ReadyCheck | None = None,
    launch: Launch = supervisor_client.launch,
) -> list[str]:
    """Start the stopped components in dependency order, wait until all are healthy, and finally await ``then``.

    Returns the names of the started components. On failure, these components are stopped again. Raises AddressTaken or
    NetworkTaken before starting anything, and ComponentFailed in an exception group afterwards.
    """
    absent = missing(layout, desired)
    check_available(absent)
    ready = {component.name: asyncio.Event() for component in desired}
    started: list[processes.Running] = []
    fork_server = asyncio.Lock()  # the fork server cannot import and fork at the same time

    async def start(component: Component) -> processes.Running:
        async with fork_server:
            started.append(launch(component, layout))
        return started[-1]

    try:
        async with TaskGroup() as tasks:
            for component in supervisor_client.in_load_order(desired):
                if component in absent and not supervisor_client.loads_itself(component, absent):
                    async with fork_server:  # if it were still importing, it would outlive a failed start
                        await shielded(supervisor_client.load(component, layout))
                tasks.create_task(_bring_up(component, start if component in absent else None, layout, ready, report))
                await asyncio.sleep(0)  # it starts now if it can, and initializes while the next one is loaded
        names = [running.component.name for running in started]
        if then is not None:
            await then(names)
    except BaseException:
        await _stop_started(layout, started)
        raise
    finally:
        for running in started:
            running.release()
    return names


async def _bring_up(
    component: Component,
    start: Callable[[Component], Awaitable[processes.Running]] | None,
    layout: Layout,
    ready: dict[str, asyncio.Event],
    report: Reporter,
) -> None:
    for name in component.needs:
        if name in ready:
            await ready[name].wait()
    log = layout.log(component.name)
    since = processes.log_size(log)
    if start is not None:
        running = await start(component)
        await _wait_healthy_or_exited(running, layout, log, since)
        if shows_details():
            report(f"{component.name} is up (pid {running.process.pid})")
    else:
        await _wait_healthy(component, layout, log, since)
    ready[component.name].set()


async def _wait_healthy_or_exited(running: processes.Running, layout: Layout, log: Path, since: int) -> None:
    """Wait until the component is healthy. Raises ComponentFailed as soon as its process exits, or on timeout."""

    async def fail_on_exit() -> None:
        status = await running.wait_for_exit_status()
        raise ComponentFailed(running.component.name, status, log, processes.log_tail(log, since))

    await race(_wait_healthy(running.component, layout, log, since), fail_on_exit())


async def _wait_healthy(component: Component, layout: Layout, log: Path, since: int) -> None:
    try:
        healthy = race(health.wait_until_healthy(component, layout), health.fail_if_refused(component, layout))
        with waiting_for(f"{component.name} to become healthy", log):
            await wait_adjusted_for_load(healthy, lambda: processes.find(component, layout), HEALTH_DEADLINE_S)
    except TimeoutError:
        reason = f"was not healthy after {HEALTH_DEADLINE_S:.0f} s"
        raise ComponentFailed(component.name, reason, log, processes.log_tail(log, since)) from None


async def _stop_started(layout: Layout, started: Sequence[processes.Running]) -> None:
    """Stop the processes in the reverse order of their start."""
    for running in reversed(started):
        await subprocesses.stop(running.process, STOP_GRACE_S)
        layout.pid_file(running.component.name).unlink(missing_ok=True)
