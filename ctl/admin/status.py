"""``ctl status``: shows each component's health, uptime and memory use, and the reason for its last exit."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import asdict
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from knarr.concurrency.tasks import both, gather
from knarr.control.api.cluster.nodes import HOLLOW, host_address
from knarr.control.api.formats.times import human_duration
from knarr.cri_runtime.pod.engine_record import read_engine_record
from knarr.ctl.client.advice import for_engine
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import render
from knarr.ctl.local.host import certificates, processes, supervisor_client
from knarr.ctl.local.host.clients import api_servers, client_of
from knarr.ctl.local.host.firewall import firewall_warnings
from knarr.ctl.local.host.health import check, disk_trouble, engine_problem
from knarr.ctl.local.host.port_conflicts import dead_redirects, forwarding_conflict, service_conflicts
from knarr.ctl.local.host.port_forwarder import start as outside
from knarr.ctl.local.host.restart import find_superseded
from knarr.ctl.local.host.rootless.namespaces import inside, read_record
from knarr.ctl.local.host.stacks import stacks_of
from knarr.ctl.local.membership import overview
from knarr.ctl.local.state.addresses import is_local
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, Probe, components
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.location import read_location, stopped_after_move
from knarr.ctl.local.state.nodes import Node
from knarr.ctl.local.state.nodes import nodes as local_nodes
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.linux import procfs
lazy from knarr.control.client import Client, errors
lazy from knarr.ctl.local.external_etcd.connection import health as etcd_health
lazy from knarr.ctl.local.host import external_runtime
lazy from knarr.ctl.local.membership.members import connect
lazy from knarr.protos.k8s import core_v1_pb2 as core
lazy from knarr.raftstore.client import Client as StoreClient
lazy from knarr.raftstore.errors import EtcdError

HEADER = ("COMPONENT", "STATUS", "PID", "UPTIME", "MEMORY", "ADDRESS", "RESTARTS", "REASON")

TIMEOUT_S = 3.0
"""How long the API server may take to list the nodes, in seconds."""


@cli.command()
def status(
    context: Context,
    stacks: str | None = cli.option(
        "--stacks", metavar="COMPONENT", help="Print the stacks of a component's tasks and threads, for a bug report."
    ),
) -> None:
    """Show components, their health, uptime and memory (proportional set size). Exit code 1 unless all are healthy.

    If the cluster has several hosts, a second table shows them all: their nodes, their store members, and how many log
    entries each member lags behind. Any problems follow, with their remedies, as do ports of Services that are in use.

    A component is unhealthy if it does not respond, or if one of its main loops makes no progress. It is restarted if
    that lasts. The container engine runs on demand, so it is listed only while it runs, or if it has failed before.

    A component that exits is restarted, immediately the first time, then after 10 s, 20 s and so on up to 5 min (proxy,
    runtime and port forwarder after 3 s); REASON shows how it last exited. The supervisor does this, and renews
    certificates. If the supervisor itself is stopped, 'ctl up' starts it.
    """
    layout = context.layout
    context.note_other_state_dir()
    if not layout.settings.exists():
        cli.inform(f"nothing is running ({layout.state_dir}); 'ctl up' starts a cluster")
        raise Failure(1)
    location = read_location(layout)
    if location.moved_from:  # its pid files, if there are any, are the original's
        location.check_was_stopped()
        cli.inform(stopped_after_move(layout))
        raise Failure(1)
    if stacks is not None:
        with inside(layout, "ctl status") if layout.rootless.exists() else nullcontext():
            cli.echo(stacks_of(LocalCluster.load(layout), stacks), nl=False)
        return
    blocked = [port for port in outside.forwarded_ports(layout.logs) if port["problem"]]
    conflicts = [forwarding_conflict(port) for port in blocked]  # the host's processes are hidden in the namespaces
    with inside(layout, "ctl status") if layout.rootless.exists() else nullcontext(), firewall_warnings(layout):
        settings = read_settings(layout)
        cluster = LocalCluster(layout, settings)
        rows = asyncio.run(_rows(cluster))
        if any(row[1] != "Stopped" for row in rows):
            rows += _forwarder_rows(layout) if layout.rootless.exists() else []
            rows.append(_supervisor_row(cluster))
            rows[:0] = [asyncio.run(_etcd_row(cluster))] if settings.store else []
            rows[:0] = [_external_runtime_row(settings)] if settings.runtime else []
        cli.echo(render(HEADER, rows), nl=False)
        if settings.control_plane.is_upstream_here:
            cli.inform(f"\nThe control plane is {settings.control_plane.name} ({settings.kubernetes_dir}).")
        if old := find_superseded(layout, components(cluster)):
            names = ", ".join(component.name for component in old)
            cli.echo(
                f"note: these components are older than the installed knarr, or come from another installation: "
                f"{names}. '{for_engine('ctl upgrade', context)}' restarts them.",
                err=True,
            )
        if ("proxy", "Healthy") in [row[:2] for row in rows]:
            conflicts += service_conflicts(settings) or ()
        elif layout.rootless.exists():  # its redirects are in its own network namespace, and do not affect the host
            conflicts = []
        else:
            conflicts = dead_redirects(cluster)
        for conflict in conflicts:
            cli.echo(f"warning: {conflict.message}\n  {conflict.remedy}", err=True)
        if not is_local(settings.node_ip):
            cli.inform(f"\nthis host has lost its address {settings.node_ip}: 'ctl up' switches to the new one.")
        hosts = asyncio.run(machines(layout))
        if table := overview.rows(hosts, time.time()):
            cli.echo("")
            cli.echo(render(overview.HEADER, table), nl=False)
            for sentence in overview.advice(hosts):
                cli.inform(f"\n{sentence}.")
    if any(row[1] not in ("Healthy", "Idle") for row in rows):
        raise Failure(1)


async def machines(layout: Layout) -> list[overview.Machine]:
    """Query the API servers, and return the status of every host that they know of."""
    settings = read_settings(layout)
    cluster = LocalCluster(layout, settings)
    servers = api_servers(cluster)
    if not settings.control_plane.is_upstream:
        members = await gather([_member(layout, server) for server in servers])
        working = [server for server, member in zip(servers, members, strict=True) if member and member.leader]
        nodes = await _nodes(cluster, working)
    else:
        nodes = await _nodes(cluster, [])
        responding = overview.Member(id=0, leader=1, term=0, applied_index=0, is_reported=False)
        members = [None if nodes is None else responding for _ in servers]
    hosts = [server.rpartition(":")[0].strip("[]") for server in servers]
    names = await _names(cluster) if {*hosts} - {host_address(node) for node in nodes or ()} else {}
    return overview.machines(nodes, dict(zip(hosts, members, strict=True)), names)


async def _nodes(cluster: LocalCluster, working: Sequence[str]) -> Sequence[Any] | None:
    """List the nodes from the first API server that responds, or return None if none does.

    ``working`` lists the servers to try. If it is empty, the cluster's default client is used.
    """
    clients = [partial(Client, server, cluster.layout.admin_tls()) for server in working]
    for create_client in clients or [partial(client_of, cluster)]:
        with suppress(errors.ApiError, OSError):
            async with create_client(timeout_s=TIMEOUT_S) as client:
                return (await client.list(core.Node, label_selector=f"!{HOLLOW}")).items
    return None


async def _names(cluster: LocalCluster) -> dict[str, str]:
    """Map host addresses to store member names. The result is empty unless this host runs a member."""
    if not cluster.settings.members:
        return {}
    try:
        async with connect(cluster) as store:
            return {
                urlsplit(url).hostname or "": member.name for member in await store.list() for url in member.peerURLs
            }
    except EtcdError:
        return {}


async def _member(layout: Layout, server: str) -> overview.Member | None:
    """Return the status of the store member on an API server's host, or None if the server does not respond."""
    try:
        async with StoreClient([f"https://{server}"], layout.admin_tls(), TIMEOUT_S) as store:
            status = await store.status()
    except EtcdError, OSError:
        return None
    return overview.Member(
        status.header.member_id,
        status.leader,
        status.raftTerm,
        status.raftAppliedIndex,
        status.isLearner,
        tuple(status.errors),
    )


async def _rows(cluster: LocalCluster) -> list[tuple[str, ...]]:
    layout = cluster.layout
    history = supervisor_client.history(layout)
    checks = [_row(layout, component, history.get(component.name, {})) for component in components(cluster)]
    checks += [_engine_row(layout, node) for node in local_nodes(cluster.settings)]
    return [row for row in await gather(checks) if row]


async def _engine_row(layout: Layout, node: Node) -> tuple[str, ...]:
    """Return the status row of a node's container engine, or an empty tuple. This does not start an idle engine."""
    files = node.files(layout)
    record = read_engine_record(files.runtime_state)
    if not (record.is_running() or record.reason) or processes.read_pid_file(layout.pid_file(node.runtime)) is None:
        return ()
    engine = Component(node.engine, (), f"unix://{files.engine_socket}", Probe.HTTP)
    history = {**asdict(record), "starts_in_s": max(0.0, record.starts_at - time.time())}
    if not record.is_running():
        return _cells(engine, stopped_status(history) if record.starts_at else "Idle", None, history)
    process = processes.identify(record.pid)
    problem = await engine_problem(str(files.engine_socket))
    return _cells(engine, "Unhealthy" if problem else "Healthy", process, history, problem)


async def _row(layout: Layout, component: Component, history: Mapping[str, Any]) -> tuple[str, ...]:
    process = processes.find(component, layout)
    if process is None:
        return _cells(component, stopped_status(history), None, history)
    (is_serving, stall), problem = await both(check(component, layout), certificates.served_problem(component, layout))
    if is_serving and not problem and component.name == "store":
        problem = await disk_trouble(component, layout)
    is_healthy = is_serving and not problem
    return _cells(component, "Healthy" if is_healthy else "Unhealthy", process, history, problem or stall)


def _external_runtime_row(settings: Settings) -> tuple[str, ...]:
    is_healthy, detail = external_runtime.health(settings.runtime)
    return ("runtime", "Healthy" if is_healthy else "Unhealthy", "-", "-", "-", settings.runtime, "-", detail)


async def _etcd_row(cluster: LocalCluster) -> tuple[str, ...]:
    is_healthy, detail = await etcd_health(cluster)
    return ("store", "Healthy" if is_healthy else "Unhealthy", "-", "-", "-", cluster.settings.store, "-", detail)


def _is_forwarder(pid: int, keeper_pid: int) -> bool:
    return [*processes.command_line(pid)[2:5]] == ["-m", "knarr.ctl.outside", str(keeper_pid)]


def _forwarder_rows(layout: Layout) -> list[tuple[str, ...]]:
    """Return the status rows for a rootless cluster's network helpers: the port forwarder, and pasta or slirp4netns."""
    keeper_pid = read_record(layout).pid
    pid = next((pid for pid in procfs.pids() if _is_forwarder(pid, keeper_pid)), 0)
    helpers = [("forwarder", pid, outside.history(keeper_pid, layout.logs))]
    if uplink := outside.uplink(layout.logs):
        helpers.append((uplink["name"], uplink["pid"], uplink))
    rows = []
    for name, pid, history in helpers:
        process = processes.identify(pid) if pid else None
        rows.append(_cells(Component(name, (), "-", Probe.GRPC), "Healthy" if process else "BackOff", process, history))
    return rows


def _supervisor_row(cluster: LocalCluster) -> tuple[str, ...]:
    process = supervisor_client.running(cluster.layout)
    if process and (problem := certificates.renewal_problem(cluster)):
        return _cells(supervisor_client.supervisor(cluster.layout), "Unhealthy", process, {}, problem)
    return _cells(supervisor_client.supervisor(cluster.layout), "Healthy" if process else "Stopped", process, {})


def _cells(
    component: Component, status: str, process: processes.Process | None, history: Mapping[str, Any], problem: str = ""
) -> tuple[str, ...]:
    pid = "-"
    uptime = "-"
    memory = "-"
    if process is not None:
        pid = str(process.pid)
        uptime = human_duration(process.uptime_s())
        memory = f"{process.memory_bytes() / (1 << 20):.1f}Mi"
    restarts, last_exit = restart_cells(history, time.time())
    return (component.name, status, pid, uptime, memory, component.address, restarts, problem or last_exit)


def stopped_status(history: Mapping[str, Any]) -> str:
    """Return "BackOff" with the remaining delay if the component will be restarted, and "Stopped" otherwise."""
    wait_s = history.get("starts_in_s")
    return "Stopped" if wait_s is None else f"BackOff ({human_duration(wait_s)})"


def restart_cells(history: Mapping[str, Any], now: float) -> tuple[str, str]:
    """Return the RESTARTS and REASON cells of a component's status row."""
    if not history.get("reason"):
        return "0", ""
    return str(history["restarts"]), f"{human_duration(max(0.0, now - history['ended_at']))} ago: {history['reason']}"
