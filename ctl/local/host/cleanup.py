"""Finds and removes the routes, cgroups and mounts that a stopped cluster leaves behind.

The runtime cleans up after itself (see ``cri_runtime/teardown.py``). The proxy leaves its routes to other
hosts, and also its Service routes if it was killed. The kubelet leaves cgroups and subPath mounts, because it stops
before the pods do.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Network
from pathlib import Path

from knarr.containers.emulated_mounts import emulated_mounts_in, remove_emulated_mounts
from knarr.containers.shared_memory import SharedMemory
from knarr.cri_runtime.cgroups.detect import NO_CGROUPS
from knarr.cri_runtime.linux import links
from knarr.ctl.local.host.ports import network_owner
from knarr.ctl.local.state.addresses import KernelRoute, kernel_routes
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import POD_LOGS, runtime
from knarr.ctl.local.state.isolation import current_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.settings import Settings
from knarr.linux import procfs, unmounting
from knarr.linux.constants import RTPROT_PODS
from knarr.linux.netlink import Netlink, NetlinkError, Request
from knarr.network import tunnels
lazy from knarr.control.kubelet.logs.paths import remove_logs

LOCAL_TABLE, RTPROT_PROXY = 255, 75
RTM_DELROUTE = 25


def remove_routes(settings: Settings) -> None:
    """Remove the local routes of the service address ranges, and the routes and tunnels to other hosts' pods."""
    routes = [*_pod_routes(settings), *_service_routes(settings)]
    # As 'ip route flush' does, identify each route by sending back the kernel's own description of it.
    requests = [Request(RTM_DELROUTE, 0, route.payload, f"delete the route to {route.network}") for route in routes]
    cluster = ",".join(filter(None, (settings.service_cidr, settings.load_balancer_cidr)))
    requests += [links.delete_link(device) for device in tunnels.devices_of(cluster)]
    # Most of these requests fail because the tunnel does not exist, but the kernel still processes the others. If a
    # Service route remains, leftovers() reports it.
    with Netlink() as kernel, suppress(NetlinkError):
        kernel.request(*requests)


def _pod_routes(settings: Settings) -> list[KernelRoute]:
    pods = IPv4Network(settings.cluster_cidr)
    is_unknown_range = settings.is_guest and not settings.pods
    routes = (route for route in kernel_routes() if route.protocol == RTPROT_PODS)
    return [route for route in routes if is_unknown_range or pods.overlaps(route.network)]


def _service_routes(settings: Settings) -> list[KernelRoute]:
    ranges = {settings.service_cidr, settings.load_balancer_cidr}
    offline = f"{settings.node_ip}/32", RTPROT_PROXY  # proxy/hosts/offline.py
    routes = ((str(route.network), route) for route in kernel_routes() if route.table == LOCAL_TABLE)
    return [route for cidr, route in routes if cidr in ranges or (cidr, route.protocol) == offline]


def remove_pod_cgroups(layout: Layout) -> None:
    """Remove the pod cgroups that no longer contain any processes."""
    for top in _pod_cgroups(layout):
        for path, _, _ in os.walk(top, topdown=False):
            with suppress(OSError):
                Path(path).rmdir()


def has_pod_cgroups(layout: Layout) -> bool:
    """Return whether any pod cgroups exist, even if they contain no processes."""
    return bool(_pod_cgroups(layout))


def _pod_cgroups(layout: Layout) -> list[Path]:
    tops = (hierarchy / layout.cgroup_root.lstrip("/") for hierarchy in _hierarchies())
    return [top for top in tops if top.is_dir()]


def unmount_volumes(layout: Layout) -> None:
    """Unmount everything below the directories of the kubelet, the Docker volumes and the Docker containers.

    A node that uses ptrace has the Secrets of its pods on the disk instead of in mounts, so they are deleted. So are
    its directories in the host's shared memory.
    """
    remove_emulated_mounts(layout.kubelet / "pods")
    for home in (layout.runtime_state / "pods", layout.containers):
        SharedMemory(home).remove_all()
    with suppress(OSError):  # leftovers() reports the rest, which may be below the mount that has failed
        for point in unmounting.mounts_below(layout.kubelet, layout.volumes, layout.containers):
            unmounting.unmount(point)


def remove_pod_logs(layout: Layout) -> None:
    """Remove pod logs that are outside the node's own directories. They are found by the pods' uids."""
    pods = layout.kubelet / "pods"
    if pods.is_dir():
        for pod in [*pods.iterdir()]:
            remove_logs([Path(POD_LOGS)], pod.name)


def _hierarchies() -> list[Path]:
    """Mount points of cgroup hierarchies, v1 and v2."""
    mounts = procfs.mounts()
    if any(mount.source == NO_CGROUPS for mount in mounts):  # it hides the host's, and goes away with the namespaces
        return []
    return [Path(mount.target) for mount in mounts if mount.filesystem in ("cgroup", "cgroup2")]


def leftovers(cluster: LocalCluster) -> Iterator[str]:
    """Yield a description of each mount, cgroup, route and bridge that the cluster has left behind."""
    yield from (f"mount {point}" for point in leftover_mounts(cluster))
    for node in nodes(cluster.settings):
        yield from (f"directory {path}" for path in emulated_mounts_in(node.files(cluster.layout).kubelet / "pods"))
    all_nodes = nodes(cluster.settings)
    if current_isolation().has_cgroups:
        yield from (f"cgroup {top}" for node in all_nodes for top in _pod_cgroups(node.files(cluster.layout)))
    if not current_isolation().has_bridges:
        return
    if network_owner(runtime(cluster, all_nodes[0])):
        return  # another cluster got this network while this one was down
    for route in _service_routes(cluster.settings):
        if route.network.prefixlen < 32:  # clusters share the route for the host's own address
            yield f"route local {route.network} dev lo"
    devices = {name for _, name in socket.if_nameindex()}
    yield from (f"bridge {node.bridge}" for node in all_nodes if node.bridge in devices)


def leftover_mounts(cluster: LocalCluster) -> list[Path]:
    """Return the mounts left in the cluster's directories. Top-level mounts are assumed to be the user's disks."""
    tops = {node.files(cluster.layout).state_dir.resolve() for node in nodes(cluster.settings)}
    return [point for point in mounts_below(cluster.layout) if point.parent not in tops]


def mounts_below(layout: Layout) -> list[Path]:
    """Mount points inside the cluster's directories, outer ones first."""
    return unmounting.mounts_below(layout.state_dir, layout.run)
