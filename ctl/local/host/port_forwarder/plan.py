"""Decides which ports of the cluster are published on the host, and which ports of the host in the cluster. Pure.

Both have the same addresses, so a port keeps its address and number. There are two exceptions: the host lacks the
addresses of load balancers, and a user may not listen on privileged ports.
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
"""The prefix of all load balancer addresses, in the cluster and on the host."""
FIRST_HIDDEN = 61_000
"""The ports from here on are only the targets of redirects."""
HIDDEN_MIRRORS = 2999
"""How many of them are for mirrors. The proxy prefers the later ones, and a prime keeps port offsets apart."""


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
    """Return the ports to open on the host, each with the cluster's port to which it forwards.

    Args:
        listening: the cluster's ports.
        shared: the addresses that both have, besides loopback.
        lowest: the first port on which the user may listen.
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
    """Return the ports to open on ``::1`` besides ``inward``, for clients that resolve ``localhost`` to it."""
    return {
        port._replace(address=LOCALHOST6): target
        for port, target in inward.items()
        if port.address == ANY or (port.address == LOCALHOST and _is_load_balancer(target))
    }


def loopback_numbers(ports: Iterable[Port]) -> set[int]:
    """Return the numbers of the TCP ports that include 127.0.0.1."""
    return {port.number for port in ports if port.protocol == IPPROTO_TCP and port.address in (ANY, LOCALHOST)}


def plan_borrowed(borrowed: Iterable[Port], others: Iterable[Port], requested: Collection[int]) -> set[Port]:
    """Return the ``borrowed`` ports to publish: those that ``others`` lack, and no cluster has requested."""
    taken = loopback_numbers(others).union(requested)
    return {port for port in borrowed if port.number not in taken}


def plan_outward(
    listening: Iterable[Port], shared: Collection[str], borrowed: Collection[int] = ()
) -> dict[Port, Port]:
    """Return the ports to open in the cluster for the host's ``listening`` ports, each with the one that it mirrors.

    That is the same port, unless another cluster has only ``borrowed`` it on 127.0.0.1. Such a port must stay free.

    A port on all addresses is opened only on those of the host, and on ``FORWARDED_HOST``. That leaves it free on the
    addresses of services. A port on the host's loopback stays on loopback, where containers cannot reach it.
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
