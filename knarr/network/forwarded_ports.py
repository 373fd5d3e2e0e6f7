"""Decides which of the cluster's ports to publish on the host, and which host ports to mirror in the cluster.

A port normally keeps its IP address and number. However, load balancer addresses are mapped to loopback, and privileged
ports are shifted to higher numbers. This module is pure (it does no I/O).
"""

from collections.abc import Collection, Iterable
from socket import IPPROTO_TCP
from typing import NamedTuple

from knarr.linux.host_access import FORWARDED_HOST, shift_port

ANY = "0.0.0.0"
LOCALHOST = "127.0.0.1"
LOCALHOST6 = "::1"
LOAD_BALANCERS = "10.98."
LOAD_BALANCERS_ON_HOST = "127.98."
"""The loopback prefix that replaces "10.98." when a load balancer address is published on the host."""
FIRST_HIDDEN = 61_000
"""The first port of the range that is reserved for the targets of internal redirects."""
HIDDEN_MIRRORS = 2999
"""The number of internal ports for mirroring host ports. A prime avoids collisions between port offsets."""


class Port(NamedTuple):
    """An IPv4 address or ``::1``, and a port. ``protocol`` is ``socket.IPPROTO_TCP`` or ``socket.IPPROTO_UDP``."""

    protocol: int
    address: str
    number: int

    def __str__(self) -> str:
        address = f"[{self.address}]" if ":" in self.address else self.address
        return f"{address}:{self.number}{'' if self.protocol == 6 else '/udp'}"


def is_loopback(address: str) -> bool:
    """Whether an address is in 127.0.0.0/8, or is ``::1``."""
    return address.startswith("127.") or address == LOCALHOST6


def plan_inward(listening: Iterable[Port], shared: Collection[str], lowest: int) -> dict[Port, Port]:
    """Map each port to open on the host to the cluster port that it forwards to.

    Args:
        listening: the ports on which the cluster listens.
        shared: the non-loopback addresses that the host and the cluster have in common.
        lowest: the lowest port number that the user may bind.
    """
    plan: dict[Port, Port] = {}
    # If two ports conflict, one that keeps its number wins, then one that keeps its address.
    for port in sorted(listening, key=lambda port: (port.number < lowest, _is_load_balancer(port), _order(port))):
        if _is_load_balancer(port):
            addresses = [f"127{port.address.removeprefix('10')}", LOCALHOST]
        else:
            addresses = [port.address] if port.address in (ANY, *shared) or is_loopback(port.address) else []
        number = shift_port(port.number, lowest)
        for address in addresses:
            if address.startswith(LOAD_BALANCERS_ON_HOST) or Port(port.protocol, ANY, number) not in plan:
                plan.setdefault(Port(port.protocol, address, number), port)
    return plan


def plan_ipv6_aliases(inward: dict[Port, Port]) -> dict[Port, Port]:
    """Return extra listeners on ``::1`` for the published ports, for clients that resolve localhost to IPv6."""
    return {
        port._replace(address=LOCALHOST6): target
        for port, target in inward.items()
        if port.address == ANY or (port.address == LOCALHOST and _is_load_balancer(target))
    }


def loopback_numbers(ports: Iterable[Port]) -> set[int]:
    """Return the numbers of the TCP ports that are bound to 127.0.0.1 or 0.0.0.0."""
    return {port.number for port in ports if port.protocol == IPPROTO_TCP and port.address in (ANY, LOCALHOST)}


def plan_borrowed(borrowed: Iterable[Port], others: Iterable[Port], requested: Collection[int]) -> set[Port]:
    """Return the optional ports in ``borrowed`` that are neither used by ``others`` nor in ``requested``."""
    taken = loopback_numbers(others).union(requested)
    return {port for port in borrowed if port.number not in taken}


def plan_outward(
    listening: Iterable[Port], shared: Collection[str], borrowed: Collection[int] = ()
) -> dict[Port, Port]:
    """Map each port to open in the cluster to the host port that it forwards to.

    The numbers are the same, except that the localhost ports in ``borrowed`` are moved, so that the cluster can still
    bind them. A wildcard port is opened only on the host's addresses, so that it stays free on Service addresses. A
    loopback port stays on loopback, where containers cannot reach it.
    """
    ports = [
        port._replace(address=address)
        for port in listening
        for address in ((LOCALHOST, FORWARDED_HOST, *shared) if port.address == ANY else (port.address,))
        if port.address == ANY or address in shared or is_loopback(address)
    ]
    plan = {}
    for port in ports:
        is_moved = port.number in borrowed and port[:2] == (IPPROTO_TCP, LOCALHOST)
        relay = port._replace(number=FIRST_HIDDEN + port.number % HIDDEN_MIRRORS) if is_moved else port
        plan[relay] = port
    return plan


def _is_load_balancer(port: Port) -> bool:
    return port.address.startswith(LOAD_BALANCERS)


def _order(port: Port) -> list[int]:
    return [256, port.number] if port.address == LOCALHOST6 else [*map(int, port.address.split(".")), port.number]
