"""Three hosts and a client on one link: which host announces the service addresses during a partition."""

import asyncio
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
import uvloop
from support.waiting import until

from knarr.proxy.hosts.lan import LanAddresses, owner_of
from knarr.proxy.hosts.nodes import is_local
from knarr.proxy.hosts.routes import AnyIPRoutes, own_addresses

pytestmark = pytest.mark.root

HOST_IPS = {"a": "192.0.2.1", "b": "192.0.2.2", "c": "192.0.2.3"}
RANGE = "192.0.2.128/26"
ADDRESS_OF = {owner_of(f"192.0.2.{number}", HOST_IPS.values()): f"192.0.2.{number}" for number in range(129, 160)}
"""For each host, a service address that it owns."""


class Machine:
    """The part of a proxy that announces addresses, running in a thread in a network namespace."""

    def __init__(self, ns: Any, homes: dict[str, str]) -> None:
        self.ns = ns
        self.addresses = LanAddresses(RANGE, AnyIPRoutes([]), is_local)
        self._node_hosts = homes
        self._stop = threading.Event()
        self._thread = threading.Thread(target=uvloop.run, args=(self._run(),))
        ns.call(self._thread.start)

    async def _run(self) -> None:
        self.addresses.follow(self._node_hosts.values(), self._node_hosts)
        for address in ADDRESS_OF.values():
            self.addresses.cover(address, True)
        running = asyncio.create_task(self.addresses.run())
        await asyncio.to_thread(self._stop.wait)
        running.cancel()

    def heard(self) -> list[str]:
        """Return the hosts whose heartbeats arrive here, and that receive heartbeats from all others."""
        heard = dict(self.addresses._heartbeats._detector._received)
        return [sender for sender, (_, theirs) in heard.items() if len(theirs) == len(self._node_hosts) - 1]

    def held(self) -> set[str]:
        return set(self.ns.run("ip", "route", "show", "table", "local", "proto", "75").split()) & {*ADDRESS_OF.values()}

    def close(self) -> None:
        self._stop.set()
        self._thread.join()


class Link:
    """A switch, which is also the client."""

    def __init__(self, switch: Any) -> None:
        self.switch = switch
        self.machines: list[Machine] = []
        switch.run("sh", "-ec", "ip link add br0 up type bridge; ip address add 192.0.2.9/24 dev br0")
        switch.run("nft", "add table bridge t; add chain bridge t cuts { type filter hook forward priority 0; }")

    def start(self, *names: str) -> list[Machine]:
        for name in names:
            ns = type(self.switch)()
            self.switch.connect_to(ns, f"to-{name}", f"{HOST_IPS[name]}/24")
            self.switch.run("ip", "link", "set", f"to-{name}", "master", "br0")
            ns.run("sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.ip_nonlocal_bind=1")
            self.machines.append(Machine(ns, {name: HOST_IPS[name] for name in names}))
        until(lambda: all(len(machine.heard()) == len(names) - 1 for machine in self.machines))
        return self.machines

    def cut(self, *matches: str) -> None:
        """Drop the matching frames. All rules take effect at the same moment."""
        self.switch.run("nft", "; ".join(f"add rule bridge t cuts {match} drop" for match in matches))

    def serves(self, machine: Machine, address: str) -> bool:
        """Return whether the client's connection to the address reaches this host."""
        with machine.ns.listen("0.0.0.0", 80), suppress(OSError):
            self.switch.call(socket.create_connection, (address, 80), 2.5).close()
            return True
        return False


@pytest.fixture
def link(ns: Any) -> Iterator[Link]:
    instance = Link(ns)
    yield instance
    for machine in instance.machines:
        machine.close()
        machine.ns.close()


def test_a_partitioned_host_takes_over_only_unclaimed_addresses(link: Link) -> None:
    a, b, c = machines = link.start("a", "b", "c")
    assert a.ns.call(own_addresses) == ["127.0.0.1", HOST_IPS["a"]]
    own = [ADDRESS_OF[host_ip] for host_ip in HOST_IPS.values()]
    until(lambda: all(link.serves(machine, address) for machine, address in zip(machines, own, strict=True)))
    link.cut('iifname "to-c"', 'oifname "to-c"')
    until(lambda: c.addresses.silent == {"a", "b", HOST_IPS["a"], HOST_IPS["b"]})
    until(lambda: a.addresses.silent == {"c", HOST_IPS["c"]} and own[2] in a.held() | b.held())
    assert c.held() == {own[2]}
    assert link.serves(a, own[0]) and link.serves(b, own[1])

    link.switch.run("sh", "-ec", "ip link set to-a down; ip link set to-b down; ip neighbor flush all")
    until(lambda: link.serves(c, own[0]))  # now the others really have failed


def test_clients_stay_with_the_host_that_still_receives_packets(link: Link) -> None:
    a, b = link.start("a", "b")
    link.cut('iifname "to-a"')
    until(lambda: a.held() == b.held() == {*ADDRESS_OF.values()} and "b" in a.addresses.silent)
    for address in ADDRESS_OF.values():
        until(lambda address=address: link.serves(a, address), timeout_s=20)
