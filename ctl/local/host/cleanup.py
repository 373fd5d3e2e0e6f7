"""Finds and removes the routes, cgroups and mounts that a stopped cluster leaves behind.

The runtime cleans up after itself (``python -m knarr.cri_runtime --teardown``). The proxy leaves its routes to other
hosts, and also its Service routes if it was killed. The kubelet leaves cgroups and subPath mounts, because it stops
before the pods do.
"""

import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import ip_network
from pathlib import Path
from typing import TYPE_CHECKING, Any

from knarr.cri_runtime.cgroups.detect import NO_CGROUPS
from knarr.ctl.local.host.ports import network_owner
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.components import POD_LOGS, runtime
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.settings import Settings
from knarr.linux import procfs, unmounting
from knarr.linux.constants import RTPROT_PODS
from knarr.network import tunnels

if TYPE_CHECKING:  # 'ctl up' imports this module, but rarely uses it
    from pyroute2 import IPRoute

LOCAL_TABLE, RTPROT_PROXY = 255, 75


def remove_routes(settings: Settings) -> None:
    """Remove the local routes of the service address ranges, and the routes and tunnels to other hosts' pods."""
    from pyroute2 import IPRoute, NetlinkError

    with IPRoute() as ip:
        _remove_pod_routes(ip, settings)
        for cidr, route in _service_routes(ip, settings):
            with suppress(NetlinkError):  # it may be gone already; leftovers() reports it if not
                ip.route("del", dst=cidr, **{key: route[key] for key in ("table", "type", "scope", "proto")})


def _remove_pod_routes(ip: "IPRoute", settings: Settings) -> None:
    from pyroute2 import NetlinkError

    pods = ip_network(settings.cluster_cidr)
    for route in list(ip.get_routes(family=socket.AF_INET, proto=RTPROT_PODS)):
        cidr = f"{route.get_attr('RTA_DST')}/{route['dst_len']}"
        is_unknown_range = settings.is_guest and not settings.pods
        if route["proto"] == RTPROT_PODS and (is_unknown_range or pods.overlaps(ip_network(cidr))):
            with suppress(NetlinkError):
                ip.route("del", dst=cidr, proto=RTPROT_PODS)
    for device in tunnels.devices_of(",".join(filter(None, (settings.service_cidr, settings.load_balancer_cidr)))):
        with suppress(NetlinkError):
            for index in ip.link_lookup(ifname=device):
                ip.link("del", index=index)


def _service_routes(ip: "IPRoute", settings: Settings) -> list[tuple[str, Any]]:
    ranges = {settings.service_cidr, settings.load_balancer_cidr}
    routes = ((f"{route.get_attr('RTA_DST')}/{route['dst_len']}", route) for route in ip.get_routes(table=LOCAL_TABLE))
    offline = f"{settings.node_ip}/32", RTPROT_PROXY  # proxy/hosts/offline.py
    return [(cidr, route) for cidr, route in routes if cidr in ranges or (cidr, route["proto"]) == offline]


def remove_pod_cgroups(layout: Layout) -> None:
    """Remove the pod cgroups that no longer contain any processes."""
    for top in _pod_cgroups(layout):
        for path, _, _ in os.walk(top, topdown=False):
            with suppress(OSError):
                Path(path).rmdir()


def has_pod_cgroups(layout: Layout) -> bool:
    """Whether there are cgroups of pods, in use or not."""
    return bool(_pod_cgroups(layout))


def _pod_cgroups(layout: Layout) -> list[Path]:
    tops = (hierarchy / layout.cgroup_root.lstrip("/") for hierarchy in _hierarchies())
    return [top for top in tops if top.is_dir()]


def unmount_volumes(layout: Layout) -> None:
    """Unmount everything below the directories of the kubelet, the Docker volumes and the Docker containers."""
    with suppress(OSError):  # leftovers() reports the rest, which may be below the mount that has failed
        for point in unmounting.mounts_below(layout.kubelet, layout.volumes, layout.containers):
            unmounting.unmount(point)


def remove_pod_logs(layout: Layout) -> None:
    """Remove pod logs that are outside the node's own directories. They are found by the pods' uids."""
    from knarr.control.kubelet.logs.paths import remove_logs  # imported late: it is large and rarely needed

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
    from pyroute2 import IPRoute, NetlinkError

    yield from (f"mount {point}" for point in leftover_mounts(cluster))
    all_nodes = nodes(cluster.settings)
    yield from (f"cgroup {top}" for node in all_nodes for top in _pod_cgroups(node.files(cluster.layout)))
    if network_owner(runtime(cluster, all_nodes[0])):
        return  # another cluster got this network while this one was down
    with IPRoute() as ip:
        routes = (cidr for cidr, _ in _service_routes(ip, cluster.settings))
        yield from (f"route local {cidr} dev lo" for cidr in routes if not cidr.endswith("/32"))  # clusters share that
        for node in all_nodes:
            with suppress(NetlinkError):
                if ip.link_lookup(ifname=node.bridge):
                    yield f"bridge {node.bridge}"


def leftover_mounts(cluster: LocalCluster) -> list[Path]:
    """Return the mounts left in the cluster's directories. Top-level mounts are assumed to be the user's disks."""
    tops = {node.files(cluster.layout).state_dir.resolve() for node in nodes(cluster.settings)}
    return [point for point in mounts_below(cluster.layout) if point.parent not in tops]


def mounts_below(layout: Layout) -> list[Path]:
    """Mount points inside the cluster's directories, outer ones first."""
    return unmounting.mounts_below(layout.state_dir, layout.run)
