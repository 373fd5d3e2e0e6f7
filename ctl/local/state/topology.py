"""Validates the settings that shape a cluster's nodes and addresses."""

import socket
from collections.abc import Iterator
from contextlib import suppress
from ipaddress import IPv4Network
from itertools import combinations
from pathlib import Path

from knarr.ctl.local.state.addresses import interfaces, is_local, routes
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.node_specs import check_numbers
from knarr.ctl.local.state.nodes import nodes
from knarr.ctl.local.state.ranges import find_overlap, node_count
from knarr.ctl.local.state.reservations import reserving_clusters
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import read_settings

FLAGS = "--pod-network-cidr or --service-cidr"


def check(settings: Settings) -> None:
    """Raise LocalClusterError if the node specs or the address ranges contradict other settings."""
    try:
        check_numbers(settings.node_specs.split(), settings.nodes)
        specs = [settings.spec_of(number) for number in range(1, settings.nodes + 1)]
    except ValueError as err:
        raise LocalClusterError(f"{err}: change --nodes or --node-spec; --node-spec='' removes all") from err
    if settings.joined and specs[0].marks_text:
        raise LocalClusterError(
            "a worker node cannot label or taint itself: use 'ctl label' and 'ctl taint' on a control plane"
        )
    if settings.node_networks and (settings.runtime or not settings.is_founding_host):
        raise LocalClusterError("--node-networks needs the built-in runtime, on the host that creates the cluster")
    if any(spec.mounts for spec in specs) and not settings.node_files:
        raise LocalClusterError(
            "mount= in --node-spec needs --node-files: without it, a node has all files of the host"
        )
    ports = [port for spec in specs for port in spec.ports]
    if ports and not settings.node_networks:
        raise LocalClusterError("port= in --node-spec needs a cluster that was created with --node-networks")
    for port, other in combinations(ports, 2):
        if port.conflicts_with(other):
            raise LocalClusterError(f"--node-spec publishes the host's port {port.host_port} twice: choose another")
    if not settings.is_guest:
        _check_ranges(settings)
    names = [node.name for node in nodes(settings)]
    if repeated := [name for name in names if names.count(name) > 1]:
        raise LocalClusterError(f"two nodes would have the name {repeated[0]}: change name= in --node-spec")


def _check_ranges(settings: Settings) -> None:
    pods = settings.cluster_cidr
    services = settings.service_cidr
    if IPv4Network(pods).overlaps(IPv4Network(services)):
        raise LocalClusterError(f"the pods' range {pods} overlaps the Services' range {services}: change {FLAGS}")
    needed = settings.nodes + (2 if settings.runtime else 0)  # the built-in runtime runs beside an external one
    if node_count(pods) < needed:
        raise LocalClusterError(f"--pod-network-cidr {pods} is too small: this host needs {needed} ranges of size /24")


def check_unchanged(before: Settings, after: Settings) -> None:
    """Raise LocalClusterError if the new settings change an existing cluster's CIDRs, node networks or node names."""
    kept_numbers = range(2, min(before.nodes, after.nodes) + 1)
    is_renamed = any(before.spec_of(number).name != after.spec_of(number).name for number in kept_numbers)
    changes = {
        "--pod-network-cidr": before.cluster_cidr != after.cluster_cidr,
        "--service-cidr": before.service_cidr != after.service_cidr,
        "--node-networks": before.node_networks != after.node_networks,
        "name= in --node-spec": is_renamed,
    }
    if flag := next(filter(changes.get, changes), ""):
        raise LocalClusterError(f"only a new cluster can have another value of {flag}: omit it, or keep the value")


def check_free_ranges(layout: Layout, settings: Settings) -> None:
    """Raise LocalClusterError if custom CIDRs conflict with a running cluster or with the host's networks.

    Also check that ports are published only on addresses that this host has.
    """
    chosen = _chosen(settings)
    devices = {name for _, name in socket.if_nameindex()}
    for directory, other in _other_clusters(layout):
        if other.bridge in devices and (chosen or _chosen(other)):
            taken = dict.fromkeys(map(IPv4Network, other.ranges), f"the running cluster in {directory}")
            if overlap := find_overlap([settings.cluster_cidr, settings.service_cidr], taken):
                raise LocalClusterError(f"the range {overlap}: stop that cluster, or create one with other ranges")
    if chosen and not layout.config.exists() and (overlap := find_overlap(chosen, host_networks())):
        raise LocalClusterError(f"the range {overlap}, which would become unreachable: change {FLAGS}")
    for node in nodes(settings):
        for port in settings.spec_of(node.number).ports:
            if not is_local(port.address):
                raise LocalClusterError(f"cannot publish a port on {port.address}: this host lacks that address")


def host_networks() -> dict[IPv4Network, str]:
    """Map each network that the host reaches without its default route to the name of its interface."""
    networks = {address.network: name for address, name in interfaces().items()}
    # VPNs replace the default route by two halves.
    return networks | {route.network: route.card for route in routes() if route.network.prefixlen > 1}


def chosen_ranges() -> list[IPv4Network]:
    """Return the custom CIDRs that users have chosen for the clusters on this host."""
    return [IPv4Network(cidr) for _, other in _other_clusters() for cidr in _chosen(other)]


def _chosen(settings: Settings) -> list[str]:
    return [cidr for cidr in (settings.pods, settings.services) if cidr]


def _other_clusters(own: Layout | None = None) -> Iterator[tuple[Path, Settings]]:
    for directory in reserving_clusters():
        if own is None or directory != own.state_dir.absolute():
            with suppress(OSError, LocalClusterError):  # it was removed, or belongs to another user
                yield directory, read_settings(Layout(directory))
