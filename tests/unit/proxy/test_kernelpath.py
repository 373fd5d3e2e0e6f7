"""The kernel's table follows every change of the listeners."""

import ctypes
import os
import random
import socket
import struct
from collections.abc import Iterator
from dataclasses import replace
from ipaddress import IPv4Address

import pytest
from support.abilities import require_root

from knarr.cri_runtime.linux import links
from knarr.linux import conntrack, nft
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink
from knarr.proxy.executors import Executors
from knarr.proxy.kernel.nflog import Accepted, NoResponse, Refused, parse_packet
from knarr.proxy.kernel.sets import BACKENDS, HAIRPIN, LISTENERS, OUTSIDE
from knarr.proxy.kernel.table import KernelTable
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.planning.services import Listener
from knarr.proxy.userspace.dataplane import DataPlane

WEB = Listener("a", "web", "", "TCP", "10.96.0.10", 80, "ClusterIP", (Backend("10.244.0.2", 8080),))


def header(protocol: int, source: str, size: int) -> bytes:
    return (
        struct.pack("!BBHHHBBH", 0x45, 0, 20 + size, 0, 0, 64, protocol, 0)
        + IPv4Address(source).packed
        + bytes([10, 96, 0, 10])
    )


def test_logged_packets_decode_to_first_connections_and_unresponsive_pods() -> None:
    def tcp(flags: int) -> bytes:
        return header(6, "10.244.0.2", 20) + struct.pack("!HHIIBBHHH", 5555, 80, 0, 0, 0x50, flags, 0, 0, 0)

    client = IPv4Address("10.244.0.2")
    assert parse_packet(tcp(0x12)) == Accepted((client, 5555))
    assert parse_packet(tcp(0x14)) == Refused(IPv4Address("10.96.0.10"), (client, 5555))
    assert parse_packet(tcp(0x02)) == NoResponse(6, (client, 5555), (IPv4Address("10.96.0.10"), 80))
    datagram = header(17, "10.244.0.2", 8) + struct.pack("!HHHH", 5555, 53, 8, 0)
    assert parse_packet(header(1, "10.244.0.3", 36) + bytes([3, 3, *bytes(6)]) + datagram) == NoResponse(
        17, (client, 5555), (IPv4Address("10.96.0.10"), 53), is_translated=True
    )
    assert [parse_packet(packet) for packet in (b"", datagram[:20], b"\x60" + bytes(60))] == [None] * 3


@pytest.fixture
def machine() -> Iterator[None]:
    """Run this thread in its own network namespace."""
    require_root()
    original = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
    libc = ctypes.CDLL(None, use_errno=True)
    assert libc.unshare(0x40000000) == 0
    yield
    assert libc.setns(original, 0x40000000) == 0
    os.close(original)


def sizes(table: str) -> list[int]:
    """How many elements the kernel has for listeners, and for their backends."""
    with Netlink(NETLINK_NETFILTER) as kernel:

        def size(name: str) -> int:
            return len(list(nft.parse_counters(kernel.request(nft.dump_elements(table, name)))))

        return [size(LISTENERS), size(OUTSIDE), sum(map(size, BACKENDS)), size(HAIRPIN)]


@pytest.mark.slow
@pytest.mark.root
def test_the_table_follows_every_change(machine: None) -> None:
    rng = random.Random(7)
    table = KernelTable("knarr_pods_test", True)
    table.place(["10.244.0.0/24"])
    desired: dict[str, list[Listener]] = {}
    for step in range(60):
        for _ in range(rng.randrange(4)):
            name = f"a/s{rng.randrange(8)}"
            pods = tuple(Backend(f"10.244.{n % 2}.{n}", 8080) for n in rng.sample(range(2, 9), rng.randrange(5)))
            ports = rng.sample((80, 81, 443), rng.randrange(4))
            listeners = [replace(WEB, address=f"10.96.0.{name[3:]}", port=port, backends=pods) for port in ports]
            outside = [replace(listener, from_outside=True) for listener in listeners if rng.randrange(2)]
            desired[name] = [*(listeners if pods else ()), *outside]
            table.replace(name, desired[name])
        if step == 30:  # another process flushes the table
            with Netlink(NETLINK_NETFILTER) as kernel:
                kernel.request(*nft.transaction([nft.delete_table(table.name)]))
            assert table.forget()
        table.keep()
        served = [listener for listeners in desired.values() for listener in listeners]
        inside = [listener for listener in served if not listener.from_outside]
        backends, selves = (sum(len(listener.backends) for listener in group) for group in (served, inside))
        if served:
            assert sizes(table.name) == [len(inside), len(served) - len(inside), backends, selves]
    table.close()
    assert sizes(table.name) == [len(inside), len(served) - len(inside), backends, selves], "it outlives the proxy"


@pytest.mark.root
def test_pods_are_served_by_the_proxy_alone_once_the_kernel_has_refused(
    machine: None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(nft, "log_packet", lambda _: nft.xt_match("missing", 0, b""))  # as without the module nft_log
    plane = DataPlane(lambda _address, _is_needed: None)
    executors = Executors(plane, KernelTable("knarr_pods_test", True))
    executors.place(["10.244.0.0/24"], [])
    executors.replace("a/web", [WEB, replace(WEB, from_outside=True)])
    executors.keep()
    assert sizes("knarr_pods_test") == [0, 1, 1, 0]
    assert not executors.kernel.is_stale
    executors.kernel.close()


@pytest.mark.root
def test_a_backend_with_many_udp_flows_can_be_removed(machine: None) -> None:
    with Netlink() as routes:
        routes.request(links.set_link_up(1))
    table = KernelTable("knarr_pods_test", True)
    table.replace("a/web", [WEB])
    table.keep()  # the rules turn connection tracking on
    table.close()
    with socket.socket(type=socket.SOCK_DGRAM) as client, Netlink(NETLINK_NETFILTER) as kernel:
        for port in range(1, 2001):
            client.sendto(b"?", ("127.0.0.2", port))
        assert conntrack.forget_pod(kernel, IPv4Address("127.0.0.2")) == 2000
        assert not list(conntrack.connections(kernel))
