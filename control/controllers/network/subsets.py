"""The canonical grouping of the addresses and ports of an Endpoints object.

This module is pure (it does no I/O).
"""

from collections import defaultdict
from collections.abc import Iterable

from knarr.protos.k8s import core_v1_pb2 as core

AddressKey = tuple[str, str]
"""An IP address and the UID of its pod. Pods in the host's network can share an address."""

NO_PORT = b""
"""A placeholder for the port of a subset that has no ports."""


def repack(subsets: Iterable[core.EndpointSubset]) -> list[core.EndpointSubset]:
    """Regroup subsets as Kubernetes does, so that each port is in exactly one subset.

    Ports share a subset if they have the same ready and unready addresses. An address that is listed as both ready and
    unready for a port is unready.
    """
    addresses: dict[AddressKey, core.EndpointAddress] = {}
    readiness: defaultdict[bytes, dict[AddressKey, bool]] = defaultdict(dict)  # by the serialized port
    for subset in subsets:
        ports = [port.SerializeToString() for port in subset.ports] or [NO_PORT]
        for is_ready, listed in ((True, subset.addresses), (False, subset.notReadyAddresses)):
            for address in listed:
                key = address.ip, address.targetRef.uid
                addresses.setdefault(key, address)
                for port in ports:
                    readiness[port][key] = is_ready and readiness[port].get(key, True)

    groups: defaultdict[tuple[tuple[AddressKey, bool], ...], list[bytes]] = defaultdict(list)
    for port, backends in readiness.items():
        groups[tuple(sorted(backends.items()))].append(port)
    packed = [
        core.EndpointSubset(
            addresses=[addresses[key] for key, is_ready in members if is_ready],
            notReadyAddresses=[addresses[key] for key, is_ready in members if not is_ready],
            ports=sorted((core.EndpointPort.FromString(port) for port in ports if port != NO_PORT), key=_order),
        )
        for members, ports in groups.items()
    ]
    return sorted(packed, key=lambda subset: [_order(port) for port in subset.ports])


def _order(port: core.EndpointPort) -> tuple[str, str, int]:
    return port.name, port.protocol, port.port
