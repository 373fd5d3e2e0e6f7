"""Chooses and validates the settings for a cluster's start, from stored values, flags and the state of the host."""

import atexit
import os
import re
import socket
from collections.abc import Callable, Collection, Container, Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address, IPv4Network, ip_address
from pathlib import Path
from typing import Any

from knarr.ctl.local.state import topology
from knarr.ctl.local.state.addresses import interface_of, interfaces, is_local, source_for
from knarr.ctl.local.state.errors import LocalClusterError, NeedsNamespaces
from knarr.ctl.local.state.isolation import ISOLATION_VARIABLE, WITH_PTRACE, WITHOUT_PTRACE, current_isolation
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.lock import claim_network
from knarr.ctl.local.state.node_specs import check_node_name, spec_of
from knarr.ctl.local.state.ranges import NETWORKS, find_overlap
from knarr.ctl.local.state.reservations import is_reserved, offsets, reserving_clusters
from knarr.ctl.local.state.settings import GPU_SHARES_MAX, GRACE_S_MIN, HOLLOW_MAX, NODES_MAX, PORTS, Settings
from knarr.ctl.local.state.settings_file import read_settings
from knarr.linux import resolver
from knarr.linux.port_holder import servers
from knarr.linux.privileges import NO_CONTAINERS, may_isolate


def resolve_settings(layout: Layout, **requested: Any) -> Settings:
    """Return the stored or default settings, overridden by the values in ``requested`` that are not None.

    Raises LocalClusterError if a name violates RFC 1123, a port would be out of range, or every network is taken.
    """
    before, is_stored = _stored_or_default(layout)
    changes = {name: value for name, value in requested.items() if value is not None}
    _check_no_node_is_removed(layout, before, changes)
    specs = changes.pop("node_specs", ())
    if specs:  # the flag is repeatable, and an empty value only clears the stored ones
        changes["node_specs"] = " ".join(spec for spec in specs if spec)
        _check_resize(layout, before, changes["node_specs"])
    changes |= _audit_changes(layout, before, changes)
    if changes.get("network", before.network) != before.network and layout.config.exists():
        raise LocalClusterError(
            f"the nodes and services of this cluster have addresses of --network {before.network}: only a new "
            "cluster can have another"
        )

    requested_address = changes.pop("node_ip", None)
    settings = _apply_published(layout, before)
    settings = _with_current_address(layout, settings, requested_address)
    settings = replace(settings, **changes)
    # A cluster keeps the ports that it has, even if a neighbor appears later: its clients have stored them.
    keeps_ports = is_stored and settings.port_offset == before.port_offset
    if not keeps_ports:
        settings = avoid_port_collisions(settings, offsets(exclude=layout.settings) | _running_offsets())
    if settings.rest:  # never turned off again, because existing pods need their tokens
        settings = replace(settings, tokens=True)
    if not (is_stored and _keeps_its_node(layout, settings)):
        settings = _with_isolation(layout, settings)

    check(settings)
    if settings.borrowed_port:
        _check_registry_port_is_unique(layout, settings)
    if layout.config.exists():
        topology.check_unchanged(before, settings)
    if not settings.is_guest and not layout.run.exists():  # a running cluster occupies its ranges itself
        topology.check_free_ranges(layout, settings)
    return settings


def _keeps_its_node(layout: Layout, settings: Settings) -> bool:
    """Return whether a cluster is running, so that its node cannot be adapted to this command's isolation.

    A killed cluster leaves its runtime directory behind, so that directory must not keep the old isolation alive.
    """
    if current_isolation() is WITH_PTRACE:
        return not settings.has_node and layout.pid_file("apiserver").exists()
    if settings.uses_ptrace:
        with suppress(OSError), socket.socket(socket.AF_UNIX) as runtime:
            runtime.connect(str(layout.runtime_socket))
            return True
        return False
    return settings.has_node and layout.run.exists()


def _with_isolation(layout: Layout, settings: Settings) -> Settings:
    """Return the settings of a stopped cluster, adapted to the isolation that the command has chosen."""
    if current_isolation() is WITHOUT_PTRACE:
        has_node = may_isolate() if os.geteuid() == 0 else settings.has_node  # root in a container cannot run pods
        return replace(settings, has_node=has_node, uses_ptrace=False)
    if needs_namespaces(layout) and os.environ.get(ISOLATION_VARIABLE) != "ptrace":
        return settings  # only containers will run, and the pods wait for their namespaces
    return replace(settings, has_node=True, uses_ptrace=True)


def needs_namespaces(layout: Layout) -> bool:
    """Return whether a cluster has run its pods with namespaces when it was last up. Raises LocalClusterError."""
    settings, is_stored = _stored_or_default(layout)
    # Root's cluster loses its node while the host allows no isolation, but the kubelet's directory remains.
    has_had_node = settings.has_node or (layout.kubelet / "pods").exists()
    return is_stored and has_had_node and not settings.uses_ptrace and layout.config.exists()


def _stored_or_default(layout: Layout) -> tuple[Settings, bool]:
    """Return the stored settings and True, or the default settings and False if none are stored."""
    with suppress(PermissionError):  # the state directory may be another user's
        if layout.settings.exists():
            return read_settings(layout), True
    return _default_settings(), False


def _check_no_node_is_removed(layout: Layout, settings: Settings, changes: Mapping[str, Any]) -> None:
    """Raise LocalClusterError if ``changes`` would remove nodes, or all hollow nodes, from a running cluster."""
    nodes = changes.get("nodes") or settings.nodes  # check() reports --nodes 0 as out of range
    if nodes < settings.nodes and layout.run.exists():
        raise LocalClusterError(
            f"there are {settings.nodes} nodes: to have fewer take the cluster down first ('ctl down')"
        )
    if changes.get("hollow") == 0 and settings.hollow > 0 and layout.run.exists():
        raise LocalClusterError(f"there are {settings.hollow} hollow nodes: take the cluster down first ('ctl down')")


def _audit_changes(layout: Layout, settings: Settings, changes: Mapping[str, Any]) -> dict[str, bool]:
    """Validate the audit flags, and return ``{"audit": True}`` if a policy was given. Raises LocalClusterError."""
    is_turned_off = changes.get("audit") is False
    if changes.get("audit_policy"):
        if is_turned_off:
            raise LocalClusterError("--audit-policy turns the audit log on: omit it, or omit --no-audit-log")
        return {"audit": True}
    if is_turned_off and settings.audit and layout.pid_file("apiserver").exists():
        raise LocalClusterError("the API server writes an audit log: take the cluster down first ('ctl down')")
    return {}


def _check_resize(layout: Layout, settings: Settings, specs: str) -> None:
    """Raise LocalClusterError if ``specs`` would change a node that is running."""
    if not layout.pid_file("kubelet").exists():
        return
    for number in range(1, settings.nodes + 1):
        if spec_of(specs.split(), number) != settings.spec_of(number):
            raise LocalClusterError(f"--node-spec would change node {number}: take the cluster down first ('ctl down')")


def _apply_published(layout: Layout, settings: Settings) -> Settings:
    """Update the settings with the load balancer range and API servers that the kubelet has saved to disk."""
    with suppress(OSError):
        settings = replace(settings, lan=layout.lan.read_text())
    if settings.joined and not settings.is_guest and not layout.run.exists():  # running components read the file
        with suppress(OSError):
            servers = layout.servers.read_text().split()
            if servers:
                settings = replace(settings, joined=",".join(servers))
    return settings


def _with_current_address(layout: Layout, settings: Settings, requested: str | None) -> Settings:
    """Return the settings with the node IP set to ``requested``, or else to this host's current address."""
    has_other_hosts = bool(settings.joined) or layout.servers.exists()
    address = requested or _current_address(settings, has_other_hosts, is_running=layout.run.exists())
    interface = interface_of(address) or settings.card
    updated = replace(settings, node_ip=address, card=interface)
    if address == settings.node_ip:
        return updated

    # The host has moved. Its entry in the store's NAME=URL list contains its address.
    members = settings.members.replace(f"={settings.store_peer}", f"={updated.store_peer}")
    moved_from = ""
    if has_other_hosts:  # they may still know it by any earlier address, if it has moved more than once
        moved_from = ",".join(previous for previous in settings.addresses if previous != address)
    return replace(updated, members=members, moved_from=moved_from)


def _current_address(settings: Settings, has_other_hosts: bool, is_running: bool) -> str:
    """Return the stored node IP if the host still has it, and otherwise another address of the same interface.

    A multi-host cluster avoids switching interfaces, because the other hosts may not be able to reach a different one.
    """
    stored = ip_address(settings.node_ip)
    if stored.is_loopback:  # it had no network; a running cluster keeps the address
        return settings.node_ip if is_running else node_address()
    if is_local(settings.node_ip):
        return settings.node_ip

    on_interface = [address for address, name in interfaces().items() if name == settings.card]
    in_same_subnet = [address for address in on_interface if stored in address.network]
    candidates = in_same_subnet or on_interface
    if candidates:
        return str(candidates[0].ip)

    has_interface = any(name == settings.card for _, name in socket.if_nameindex())
    if has_other_hosts and has_interface:  # it has no address yet, as before its DHCP lease
        return settings.node_ip
    return source_for(settings.node_ip)


def _running_offsets() -> set[int]:
    """Return the port offsets at which both a store and an API server seem to listen on this host.

    This finds the clusters of other users, whose reservations are in a different directory.
    """
    listening = {server.port for server in servers(socket.IPPROTO_TCP)}
    candidates = {port - PORTS["store"] for port in listening}
    return {offset for offset in candidates if listening & {PORTS["apiserver"] + offset, PORTS["rest"] + offset}}


def avoid_port_collisions(settings: Settings, others: Container[int]) -> Settings:
    """Shift the API ports slightly if they would collide with a cluster at one of the port offsets ``others``.

    The HTTP and gRPC ports are 1,000 apart, so offsets that differ by 1,000 collide. The two ports are shifted by
    different amounts, so that shifted ports do not collide either.
    """
    distance = PORTS["apiserver"] - PORTS["rest"]
    # The gRPC API of the cluster below has this one's HTTP port, and the HTTP API of the one above has its gRPC port.
    is_rest_taken = settings.port_offset - distance in others
    is_api_taken = settings.port_offset + distance in others
    return replace(settings, rest_step=1 if is_rest_taken else 0, api_step=2 if is_api_taken else 0)


def check(settings: Settings) -> Settings:
    """Return ``settings`` if they are valid. Raises LocalClusterError."""
    try:
        check_node_name(settings.node_name)
    except ValueError as err:
        raise LocalClusterError(str(err)) from err
    _check_ports(settings)
    if settings.store_prefix and not settings.store:
        raise LocalClusterError("--store-prefix is for an external etcd cluster: specify it with --store-endpoints")
    if not settings.has_node and (settings.nodes > 1 or not settings.is_founding_host):
        raise LocalClusterError(NO_CONTAINERS)
    if settings.uses_ptrace:
        _check_without_namespaces(settings)
    if settings.joined and settings.rest:
        raise LocalClusterError(f"this host is a node of the cluster of {settings.joined}: --rest is not supported")
    if settings.joined and settings.audit:
        raise LocalClusterError(
            "this host is a worker node and has no API server: use --audit-log on the control planes"
        )
    if settings.members and not settings.rest:
        raise LocalClusterError("this cluster has several hosts, which need Kubernetes' HTTP API: do not use --no-rest")
    if settings.node_grace_s < GRACE_S_MIN:
        raise LocalClusterError(
            f"--node-monitor-grace-period must be at least {GRACE_S_MIN:.0f}s: a node reports every 10 s"
        )
    if settings.nodes > 1 and settings.runtime:
        raise LocalClusterError("--runtime-endpoint is for a host with one node: several nodes need a runtime each")
    if settings.nodes > 1 and not settings.is_founding_host:
        raise LocalClusterError("this host has joined a cluster as a single node: --nodes is not supported")
    if settings.lan:
        _check_load_balancer_range(settings.lan)
    if not 1 <= settings.nodes <= NODES_MAX:
        raise LocalClusterError(f"--nodes {settings.nodes} is out of range: 1 to {NODES_MAX}")
    topology.check(settings)
    if not 0 <= settings.gpu_shares <= GPU_SHARES_MAX:
        raise LocalClusterError(f"--gpu-shares {settings.gpu_shares} is out of range: 0 to {GPU_SHARES_MAX}")
    if settings.gpu_shares > 1 and settings.runtime:
        raise LocalClusterError(
            "--gpu-shares is for the built-in runtime: with --runtime-endpoint, use a device plugin"
        )
    if not 0 <= settings.hollow <= HOLLOW_MAX:
        raise LocalClusterError(f"--hollow {settings.hollow} is out of range: 0 to {HOLLOW_MAX}")
    if settings.hollow and not settings.is_founding_host:
        raise LocalClusterError("this host has joined a cluster: hollow nodes can only run on the host that created it")
    if not 0 <= settings.network < NETWORKS:
        raise LocalClusterError(f"--network {settings.network} is out of range: 0 to {NETWORKS - 1}")
    return settings


def _check_without_namespaces(settings: Settings) -> None:
    admits_hosts = settings.members and not settings.restored  # a restored store lists this host as its only member
    features = {
        "a cluster with several hosts": not settings.is_founding_host or admits_hosts,
        "--kubernetes": settings.kubernetes_dir,
        "--runtime-endpoint": settings.runtime,
        "--load-balancer-range": settings.lan,
        "--encrypt": settings.wireguard,
    }
    if feature := next(filter(features.get, features), None):
        raise NeedsNamespaces(feature)


def _check_load_balancer_range(cidr: str) -> None:
    try:
        IPv4Network(cidr)
    except ValueError as err:
        raise LocalClusterError(f"--load-balancer-range {cidr} is not a valid address range: {err}") from err


def _check_ports(settings: Settings) -> None:
    """Raise LocalClusterError if a port is out of range."""
    # The ports with a flag of their own come first, so that the error does not blame --port-offset for them.
    if settings.api_port > 65535:
        raise LocalClusterError(f"--apiserver-port {settings.api_port} is out of range: 1 to 65535")
    _check_registry_port(settings)
    for listener in PORTS:
        if listener == "registry-borrowed":  # it is optional, and 0 means none
            continue
        port = settings.port(listener)
        if not 1 <= port <= 65535:
            raise LocalClusterError(f"--port-offset {settings.port_offset} puts the {listener} on port {port}")


def _check_registry_port(settings: Settings) -> None:
    """Raise LocalClusterError if ``--registry-port`` is out of range or conflicts with another component."""
    port = settings.registry_port
    if not port:
        return
    if not 1024 <= port <= 65535:
        raise LocalClusterError(f"--registry-port {port} is out of range: 1024 to 65535, or 0 for none")
    if not settings.has_node:  # the registry itself then listens on that port
        return
    for listener in PORTS.keys() - {"registry-borrowed"}:
        if settings.port(listener) == port:
            raise LocalClusterError(f"--registry-port {port} is already the port of the {listener}: choose another")


def _check_registry_port_is_unique(layout: Layout, settings: Settings) -> None:
    """Raise LocalClusterError if another running cluster uses the same registry port."""
    for directory in reserving_clusters():
        other = Layout(directory)
        try:
            theirs = read_settings(other)
        except LocalClusterError, OSError:
            continue
        if theirs.borrowed_port != settings.borrowed_port:
            continue
        if theirs.port_offset == settings.port_offset:  # all ports conflict, and that error has the better remedy
            continue
        if other.run.exists() and directory.resolve() != layout.state_dir.resolve():
            raise LocalClusterError(
                f"port {settings.borrowed_port} leads to the registry of the cluster in {directory}: choose another "
                "with --registry-port, or 0 for none"
            )


def _default_settings() -> Settings:
    network = free_network(needed=needed_addresses())
    return Settings(node_name=node_name_of(socket.gethostname()), node_ip=node_address(), network=network)


def needed_addresses() -> list[IPv4Address]:
    """Return the addresses that must stay reachable, which a new cluster's ranges must therefore avoid.

    In a pod of another cluster, the host's own address, its resolver and its API server may be in the default ranges.
    """
    needed = [address.ip for address in interfaces()]
    for text in (*resolver.servers(resolver.read()), os.environ.get("KUBERNETES_SERVICE_HOST", "")):
        with suppress(ValueError):  # an IPv6 address or a name
            needed.append(IPv4Address(text))
    return needed


def node_name_of(hostname: str) -> str:
    """Convert a hostname to a node name, in lower case and with ``-`` in place of invalid characters."""
    name = re.sub(r"[^a-z0-9.-]+", "-", hostname.lower()).strip("-.")
    return name or "node"


_claimed: set[str] = set()


def _claim(bridge: str) -> bool:
    """Reserve ``bridge`` until this process exits. It may be called more than once."""
    if bridge in _claimed:
        return True
    reservation = claim_network(f"bridge {bridge}")
    if not reservation:
        return False
    _claimed.add(bridge)
    atexit.register(reservation.close)  # atexit's reference also keeps the reservation open until then
    return True


def free_network(
    exists: Callable[[str], bool] = lambda bridge: Path("/sys/class/net", bridge).exists(),
    claim: Callable[[str], bool] = _claim,
    is_reserved: Callable[[str], bool] = is_reserved,
    needed: Collection[IPv4Address] = (),
    networks: Iterable[int] = range(NETWORKS),
    avoided: Collection[IPv4Network] = (),
) -> int:
    """Choose and reserve a ``--network`` number whose bridge is not in use. Raises LocalClusterError.

    Networks that overlap ``needed``, ``avoided`` or another cluster's custom CIDRs are the last resort. Networks of
    stopped clusters are also avoided if possible.
    """
    candidates = {network: Settings(node_name="", node_ip="", network=network) for network in networks}
    needed_ranges = [IPv4Network(address) for address in needed]
    taken = dict.fromkeys([*needed_ranges, *avoided, *topology.chosen_ranges()], "")

    def drawbacks(network: int) -> tuple[bool, bool]:
        candidate = candidates[network]
        overlaps = bool(find_overlap(candidate.ranges, taken))
        return overlaps, is_reserved(candidate.bridge)

    for network in sorted(candidates, key=drawbacks):
        bridge = candidates[network].bridge
        if exists(bridge) or not claim(bridge):
            continue
        # Between the check and the claim, another process may have created the bridge and given up its own claim.
        if not exists(bridge):
            return network
    raise LocalClusterError(
        f"all {len(candidates)} networks are taken by other clusters: stop one with 'ctl --state-dir DIR down'"
    )


def node_address() -> str:
    """Return this host's source address for outgoing traffic, or 127.0.0.1 if there is no route."""
    return source_for("192.0.2.1")  # TEST-NET-1, which only a default route leads to
