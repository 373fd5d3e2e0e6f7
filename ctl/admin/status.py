"""``ctl status``: the components' health, uptime, memory, and why they last exited."""

import asyncio
import time
from collections.abc import Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from knarr.control.api.cluster.nodes import HOLLOW, host_address
from knarr.control.api.formats.times import human_duration
from knarr.ctl.client.context import Context
from knarr.ctl.lib.errors import Failure
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.printing.table import render
from knarr.ctl.local.host import certificates, processes, supervisor_client
from knarr.ctl.local.host.clients import api_servers, client_of
from knarr.ctl.local.host.firewall import firewall_warnings
from knarr.ctl.local.host.health import disk_trouble, is_healthy
from knarr.ctl.local.host.port_conflicts import dead_redirects, forwarding_conflict, service_conflicts
from knarr.ctl.local.host.port_forwarder import start as outside
from knarr.ctl.local.host.rootless.namespaces import inside, read_record
from knarr.ctl.local.membership import overview
from knarr.ctl.local.state.addresses import is_local
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import Component, Probe, components
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.installation.aliases import full_name
from knarr.linux import procfs

HEADER = ("COMPONENT", "STATUS", "PID", "UPTIME", "MEMORY", "ADDRESS", "RESTARTS", "REASON")

TIMEOUT_S = 3.0
"""How long the API server may take to list the nodes, in seconds."""


@cli.command()
def status(context: Context) -> None:
    """Show components, their health, uptime and memory (proportional set size). Exit code 1 unless all are healthy.

    If the cluster has several hosts, a second table shows them all: their nodes, their store members, and how many log
    entries each member lags behind. Any problems follow, with their remedies, as do ports of Services that are in use.

    A component that exits is restarted, immediately the first time, then after 10 s, 20 s and so on up to 5 min (proxy,
    runtime and port forwarder after 3 s); REASON shows how it last exited. The supervisor does this, and renews
    certificates. If the supervisor itself is stopped, 'ctl up' starts it.
    """
    layout = context.layout
    context.note_other_state_dir()
    if not layout.settings.exists():
        cli.echo(f"nothing is running ({layout.state_dir}); 'ctl up' starts a cluster")
        raise Failure(1)
    blocked = [port for port in outside.forwarded_ports(layout.logs) if port["problem"]]
    conflicts = [forwarding_conflict(port) for port in blocked]  # the host's processes are hidden in the namespaces
    with inside(layout, "ctl status") if layout.rootless.exists() else nullcontext(), firewall_warnings(layout):
        settings = read_settings(layout)
        cluster = LocalCluster(layout, settings)
        rows = asyncio.run(_rows(layout, components(cluster)))
        if any(row[1] != "Stopped" for row in rows):
            rows += _forwarder_rows(layout) if layout.rootless.exists() else []
            rows.append(_supervisor_row(cluster))
            rows[:0] = [asyncio.run(_etcd_row(cluster))] if settings.store else []
            rows[:0] = [_external_runtime_row(settings)] if settings.runtime else []
        cli.echo(render(HEADER, rows), nl=False)
        if settings.control_plane.is_upstream_here:
            cli.echo(f"\nThe control plane is {settings.control_plane.name} ({settings.kubernetes_dir}).")
        if ("proxy", "Healthy") in [row[:2] for row in rows]:
            conflicts += service_conflicts(settings) or ()
        elif layout.rootless.exists():  # its redirects are in its own network namespace, and do not affect the host
            conflicts = []
        else:
            conflicts = dead_redirects(cluster)
        for conflict in conflicts:
            cli.echo(f"warning: {conflict.message}\n  {conflict.remedy}", err=True)
        if not is_local(settings.node_ip):
            cli.echo(f"\nthis host has lost its address {settings.node_ip}: 'ctl up' switches to the new one.")
        hosts = asyncio.run(machines(layout))
        if table := overview.rows(hosts, time.time()):
            cli.echo("")
            cli.echo(render(overview.HEADER, table), nl=False)
            for sentence in overview.advice(hosts):
                cli.echo(f"\n{sentence}.")
    if any(row[1] != "Healthy" for row in rows):
        raise Failure(1)


async def machines(layout: Layout) -> list[overview.Machine]:
    """Query the API servers, and return the status of every host that they know of."""
    settings = read_settings(layout)
    cluster = LocalCluster(layout, settings)
    servers = api_servers(cluster)
    if not settings.control_plane.is_upstream:
        members = await asyncio.gather(*(_member(layout, server) for server in servers))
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
    from knarr.control.client import Client, errors
    from knarr.protos.k8s import core_v1_pb2 as core

    clients = [partial(Client, server, cluster.layout.admin_tls()) for server in working]
    for connect in clients or [partial(client_of, cluster)]:
        with suppress(errors.ApiError, OSError):
            async with connect(timeout_s=TIMEOUT_S) as client:
                return (await client.list(core.Node, label_selector=f"!{HOLLOW}")).items
    return None


async def _names(cluster: LocalCluster) -> dict[str, str]:
    """Map host addresses to store member names. The result is empty unless this host runs a member."""
    from knarr.ctl.local.membership.members import connect
    from knarr.raftstore.errors import EtcdError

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
    from knarr.raftstore.client import Client, errors

    try:
        async with Client([f"https://{server}"], layout.admin_tls(), TIMEOUT_S) as store:
            status = await store.status()
    except (errors.EtcdError, OSError):
        return None
    return overview.Member(
        status.header.member_id,
        status.leader,
        status.raftTerm,
        status.raftAppliedIndex,
        status.isLearner,
        tuple(status.errors),
    )


async def _rows(layout: Layout, all_components: list[Component]) -> list[tuple[str, ...]]:
    history = supervisor_client.history(layout)
    return list(
        await asyncio.gather(
            *(_row(layout, component, history.get(component.name, {})) for component in all_components)
        )
    )


async def _row(layout: Layout, component: Component, history: Mapping[str, Any]) -> tuple[str, ...]:
    process = processes.find(component, layout)
    if process is None:
        return _cells(component, stopped_status(history), None, history)
    is_serving, problem = await asyncio.gather(
        is_healthy(component, layout), certificates.served_problem(component, layout)
    )
    if problem:
        return (*_cells(component, "Unhealthy", process, history)[:-1], problem)
    if is_serving and component.name == "store" and (trouble := await disk_trouble(component, layout)):
        return (*_cells(component, "Unhealthy", process, history)[:-1], trouble)
    return _cells(component, "Healthy" if is_serving else "Unhealthy", process, history)


def _external_runtime_row(settings: Settings) -> tuple[str, ...]:
    from knarr.ctl.local.host.external_runtime import health

    is_healthy, detail = health(settings.runtime)
    return ("runtime", "Healthy" if is_healthy else "Unhealthy", "-", "-", "-", settings.runtime, "-", detail)


async def _etcd_row(cluster: LocalCluster) -> tuple[str, ...]:
    from knarr.ctl.local.external_etcd.connection import health

    is_healthy, detail = await health(cluster)
    return ("store", "Healthy" if is_healthy else "Unhealthy", "-", "-", "-", cluster.settings.store, "-", detail)


def _is_forwarder(pid: int, keeper_pid: int) -> bool:
    words = [full_name(word) for word in processes.command_line(pid)[2:5]]
    return words == ["-m", "knarr.ctl.outside", str(keeper_pid)]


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
        return (*_cells(supervisor_client.supervisor(cluster.layout), "Unhealthy", process, {})[:-1], problem)
    return _cells(supervisor_client.supervisor(cluster.layout), "Healthy" if process else "Stopped", process, {})


def _cells(
    component: Component, status: str, process: processes.Process | None, history: Mapping[str, Any]
) -> tuple[str, ...]:
    pid = "-"
    uptime = "-"
    memory = "-"
    if process is not None:
        pid = str(process.pid)
        uptime = human_duration(process.uptime_s())
        memory = f"{process.memory_bytes() / (1 << 20):.1f}Mi"
    return (component.name, status, pid, uptime, memory, component.address, *restart_cells(history, time.time()))


def stopped_status(history: Mapping[str, Any]) -> str:
    """Return "BackOff" with the remaining delay if the component will be restarted, and "Stopped" otherwise."""
    wait_s = history.get("starts_in_s")
    return "Stopped" if wait_s is None else f"BackOff ({human_duration(wait_s)})"


def restart_cells(history: Mapping[str, Any], now: float) -> tuple[str, str]:
    """Return the RESTARTS and REASON cells of a component's status row."""
    if not history.get("reason"):
        return "0", ""
    return str(history["restarts"]), f"{human_duration(max(0.0, now - history['ended_at']))} ago: {history['reason']}"
