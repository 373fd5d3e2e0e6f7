"""Three machines and a client on a link: who answers for the addresses of services when machines are cut off."""

import asyncio
import socket
import threading
from collections.abc import Iterator
from contextlib import suppress
from typing import Any

import pytest
import uvloop
from machines import wait_for

from proxy.lan import LanAddresses, owner_of
from proxy.nodes import is_local
from proxy.routes import AnyIPRoutes, own_addresses

pytestmark = pytest.mark.root

HOMES = {"a": "192.0.2.1", "b": "192.0.2.2", "c": "192.0.2.3"}
RANGE = "192.0.2.128/26"
ADDRESS_OF = {owner_of(f"192.0.2.{number}", HOMES.values()): f"192.0.2.{number}" for number in range(129, 160)}
"""For each machine a service address for which it is its turn."""


class Machine:
    """The part of a proxy that answers for addresses, in a thread of a network namespace."""

    def __init__(self, ns: Any, homes: dict[str, str]) -> None:
        self.ns = ns
        self.addresses = LanAddresses(RANGE, AnyIPRoutes([]), is_local)
        self._homes, self._stop = homes, threading.Event()
        self._thread = threading.Thread(target=uvloop.run, args=(self._run(),))
        ns.call(self._thread.start)

    async def _run(self) -> None:
        self.addresses.follow(self._homes.values(), self._homes)
        for address in ADDRESS_OF.values():
            self.addresses.cover(address, True)
        running = asyncio.create_task(self.addresses.run())
        await asyncio.to_thread(self._stop.wait)
        running.cancel()

    def heard(self) -> list[str]:
        """The machines that it hears, and that hear all others."""
        heard = dict(self.addresses._neighbours._hearsay._heard)
        return [sender for sender, (_, theirs) in heard.items() if len(theirs) == len(self._homes) - 1]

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
            self.switch.connect_to(ns, f"to-{name}", f"{HOMES[name]}/24")
            self.switch.run("ip", "link", "set", f"to-{name}", "master", "br0")
            ns.run("sysctl", "-qw", "net.ipv4.conf.all.arp_ignore=1", "net.ipv4.ip_nonlocal_bind=1")
            self.machines.append(Machine(ns, {name: HOMES[name] for name in names}))
        wait_for(lambda: all(len(each.heard()) == len(names) - 1 for each in self.machines))
        return self.machines

    def cut(self, match: str) -> None:
        self.switch.run("nft", f"add rule bridge t cuts {match} drop")

    def serves(self, machine: Machine, address: str) -> bool:
        """Whether the client's connection to the address arrives at the machine."""
        with machine.ns.listen("0.0.0.0", 80), suppress(OSError):
            self.switch.call(socket.create_connection, (address, 80), 2.5).close()
            return True
        return False


@pytest.fixture
def link(ns: Any) -> Iterator[Link]:
    made = Link(ns)
    yield made
    for machine in made.machines:
        machine.close()
        machine.ns.close()


def test_a_machine_that_is_cut_off_takes_only_addresses_that_nobody_answers_for(link: Link) -> None:
    a, b, c = machines = link.start("a", "b", "c")
    assert a.ns.call(own_addresses) == ["127.0.0.1", HOMES["a"]]
    own = [ADDRESS_OF[home] for home in HOMES.values()]
    wait_for(lambda: all(link.serves(each, address) for each, address in zip(machines, own, strict=True)))
    link.cut('iifname "to-c"')
    link.cut('oifname "to-c"')
    wait_for(lambda: c.addresses.silent == {"a", "b", HOMES["a"], HOMES["b"]})
    wait_for(lambda: a.addresses.silent == {"c", HOMES["c"]} and own[2] in a.held() | b.held())
    assert c.held() == {own[2]}
    assert link.serves(a, own[0]) and link.serves(b, own[1])

    link.switch.run("sh", "-ec", "ip link set to-a down; ip link set to-b down; ip neighbour flush all")
    wait_for(lambda: link.serves(c, own[0]))  # the others have failed indeed


def test_clients_stay_with_the_machine_that_hears(link: Link) -> None:
    a, b = link.start("a", "b")
    link.cut('iifname "to-a"')
    wait_for(lambda: a.held() == b.held() == {*ADDRESS_OF.values()} and "b" in a.addresses.silent)
    for address in ADDRESS_OF.values():
        wait_for(lambda address=address: link.serves(a, address), 20)
