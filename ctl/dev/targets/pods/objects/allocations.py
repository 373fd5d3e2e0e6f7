"""Checks whether the node ports and cluster IPs that Services request are available.

A server-side dry run is not enough. Kubernetes does not check cluster IPs or the node port range in a dry run, and
cannot know which Services are about to be deleted. This module is pure (it does no I/O).
"""

from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from ipaddress import ip_address, ip_network

from knarr.control.api.meta import copy_of
from knarr.ctl.lib.errors import fail
from knarr.protos.k8s.core_v1_pb2 import Service

Allocation = int | str
"""A node port or a cluster IP."""
NODE_PORTS = range(30000, 32768)
"""The valid node ports. The range is fixed, because the API does not report it and ``ctl up`` cannot change it."""


def allocations_of(*services: Service) -> set[Allocation]:
    """Return the node ports and cluster IPs in the given Services' specs."""
    allocations: set[Allocation] = set()
    for service in services:
        spec = service.spec
        allocations |= {spec.clusterIP, *spec.clusterIPs, spec.healthCheckNodePort}
        allocations |= {port.nodePort for port in spec.ports}
    return allocations - {0, "", "None"}


def find_blockers(lives: Iterable[Service], desired: Sequence[Service]) -> list[Service]:
    """Return the live Services that hold a node port or cluster IP that another Service requests."""
    blockers = []
    for live in lives:
        others = [service for service in desired if _name(service) != _name(live)]
        if allocations_of(live) & allocations_of(*others):
            blockers.append(live)
    return blockers


def require_available(desired: Service, rivals: Iterable[Service]) -> None:
    """Raise CtlError if a different Service in ``rivals`` uses one of the same node ports or cluster IPs."""
    for rival in rivals:
        shared = allocations_of(desired) & allocations_of(rival)
        if shared and _name(rival) != _name(desired):
            value = min(shared, key=str)
            kind = "node port" if isinstance(value, int) else "cluster IP"
            fail(
                f"the Services {_name(desired)} and {_name(rival)} cannot both have the "
                f"{kind} {value}: choose another, or omit it"
            )


def require_in_range(desired: Service, cidrs: Sequence[str]) -> None:
    """Raise CtlError if a Service requests a node port or cluster IP outside the allowed range."""
    networks = [ip_network(cidr, strict=False) for cidr in cidrs]
    for allocation in allocations_of(desired):
        if isinstance(allocation, int) and allocation not in NODE_PORTS:
            fail(
                f"the Service {_name(desired)} cannot have the node port {allocation}: "
                f"choose one from {NODE_PORTS[0]} to {NODE_PORTS[-1]}, or omit it"
            )
        if isinstance(allocation, int) or not networks:
            continue
        address = ip_address(allocation)
        usable = [network for network in networks if address not in (network[0], network[-1])]
        if not any(address in network for network in usable):
            fail(
                f"the Service {_name(desired)} cannot have the cluster IP {address}: "
                f"choose a host address of {', '.join(cidrs)}, or omit it"
            )


def without_allocations(desired: Service, freed: Collection[Allocation]) -> Service:
    """Return a copy of a Service without the node ports and IPs in ``freed``, for use in a dry run.

    Invalid requests are left in place, so that the dry run still rejects them.
    """
    result = copy_of(desired)
    spec = result.spec
    uses = Counter((port.protocol or "TCP", port.nodePort) for port in spec.ports)
    for port in spec.ports:
        is_unique = uses[port.protocol or "TCP", port.nodePort] == 1
        if port.nodePort in freed and is_unique and spec.type in ("NodePort", "LoadBalancer"):
            port.ClearField("nodePort")
    has_health_check = spec.type == "LoadBalancer" and spec.externalTrafficPolicy == "Local"
    if spec.healthCheckNodePort in freed and has_health_check:
        spec.ClearField("healthCheckNodePort")
    addresses = {spec.clusterIP, *spec.clusterIPs}
    if addresses.issubset(freed) and spec.type != "ExternalName":
        spec.ClearField("clusterIP")
        spec.ClearField("clusterIPs")
    return result


def _name(service: Service) -> str:
    return f"{service.metadata.namespace}/{service.metadata.name}"
