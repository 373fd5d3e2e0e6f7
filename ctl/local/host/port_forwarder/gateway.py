"""The router of the cluster's network namespace: a separate namespace, at the other end of the cluster's ``eth0``.

This lets the cluster route, filter and masquerade as on any host. The gateway passes its packets to pasta or
slirp4netns while one of them is running. Otherwise it redirects all TCP and UDP to the forwarder's own relays.
"""

import asyncio
import errno
import logging
import shutil
import socket
import struct
import time
from collections.abc import Sequence
from contextlib import closing
from ipaddress import IPv4Address, IPv4Interface
from pathlib import Path
from subprocess import DEVNULL
from typing import Any

from knarr.cri_runtime.linux import links
from knarr.cri_runtime.linux.namespace import unshare
from knarr.cri_runtime.network.relay import Endpoint
from knarr.ctl.local.host.port_forwarder.sockets import NetworkNamespace
from knarr.ctl.local.state.addresses import routes
from knarr.ctl.supervisor.policy import BACKOFF_SHORT_S, backoff_s, failures_after
from knarr.ctl.supervisor.spec import describe_exit
from knarr.linux import conntrack, nft
from knarr.linux.constants import CLONE_NEWNET
from knarr.linux.host_access import FORWARDED_HOST
from knarr.linux.netlink import NETLINK_NETFILTER, NLM_F_CREATE, Netlink, Request, attr
from knarr.network.forwarded_ports import Port
from knarr.processes.child import ChildGroup
from knarr.processes.subprocesses import wait_for_exit

log = logging.getLogger(__name__)

ADDRESS, PORT = "169.254.1.1", 1
"""The gateway's address, and the port of its relays."""
RELAYS = [Port(protocol, ADDRESS, PORT) for protocol in (conntrack.TCP, conntrack.UDP)]
INTERFACE = "eth0"
LINK = "cluster"
TABLE = "gateway"
MTU = 1500
MARK = LOCAL_TABLE = 1
RTM_NEWRULE, FRA_FWMARK, RTN_LOCAL, RT_SCOPE_HOST, TO_TABLE = 32, 10, 2, 254, 1

PROGRAMS = {
    "pasta": "--foreground --quiet --runas 0 --config-net --ipv4-only --no-map-gw --no-dhcp "
    "-a 169.254.2.100 -n 24 -g 169.254.2.2 -t none -u none -T none -U none --no-netns-quit --netns /proc/self/fd/0",
    "slirp4netns": "--configure --mtu 65520 --cidr 169.254.2.0/24 --disable-host-loopback --disable-dns "
    "--netns-type path /proc/self/fd/0 tap0",
}
"""The user-mode networking programs for outgoing traffic, in order of preference, with their arguments.

Each program receives the network namespace as stdin. Port forwarding and access to the host's loopback are disabled.
"""
START_S = 10.0


class Gateway(NetworkNamespace):
    """The network namespace that acts as a rootless cluster's router.

    ``program`` is "pasta" or "slirp4netns" while that program carries the outgoing traffic, and is empty otherwise.
    """

    def __init__(self, cluster: NetworkNamespace, namespace: int, addresses: Sequence[str]) -> None:
        """Create the gateway, and connect the cluster to it through an ``eth0`` with ``addresses``. Raises OSError."""
        super().__init__(lambda: unshare(CLONE_NEWNET))
        self.uplink: dict[str, Any] = {}
        """The name, pid and restart history of pasta or slirp4netns. This is empty until either has started."""
        self._filter = self.call(Netlink, NETLINK_NETFILTER)
        with cluster.call(Netlink) as inner, self.call(Netlink) as own:
            inner.request(links.set_link_up("lo"), links.delete_link(INTERFACE, frozenset({errno.ENODEV})))
            # On lo, this address outlasts a restart of the forwarder.
            inner.request(
                links.add_address(links.LOOPBACK_INDEX, IPv4Interface(FORWARDED_HOST), frozenset({errno.EEXIST}))
            )
            own.request(
                links.set_link_up("lo"), links.add_veth(LINK, 0, MTU, INTERFACE, b"\x0a\x58\0\0\0\1", namespace)
            )
            inner.request(*_configure_link(cluster.call(socket.if_nametoindex, INTERFACE), addresses, [ADDRESS]))
            inner.request(links.add_route(IPv4Address(ADDRESS)))
            own.request(
                *_configure_link(self.call(socket.if_nametoindex, LINK), [ADDRESS], addresses), *_reply_routes()
            )
        self._use("")

    def original_destination(self, port: Port, client: Endpoint) -> Endpoint:
        """Return the address that a client tried to reach before it was redirected to the relay. Raises OSError."""
        _, server = conntrack.original_endpoints(self._filter, port.protocol, client, (ADDRESS, PORT))
        return server

    async def serve_uplink(self) -> None:
        """Keep pasta or slirp4netns running, if either works. The built-in relays take over during restarts."""
        for name in filter(shutil.which, PROGRAMS):
            failures = 0
            while True:
                started = time.monotonic()
                try:
                    await self._run(name)
                except OSError as err:
                    reason = str(err) or "did not start in time"
                    log.warning("a program for outgoing traffic has failed", extra={"program": name, "cause": reason})
                self._use("")
                if not self.uplink:  # it has never worked
                    break
                restarts = self.uplink["restarts"] + 1
                failures = failures_after(failures, time.monotonic() - started)
                self.uplink = {"name": name, "pid": 0, "restarts": restarts, "reason": reason, "ended_at": time.time()}
                await asyncio.sleep(backoff_s(failures, BACKOFF_SHORT_S))

    def _use(self, program: str) -> None:
        self._filter.request(*_rules(is_relayed=not program))
        self.program = program

    async def _run(self, name: str) -> None:
        """Run pasta or slirp4netns, and route outgoing traffic through it. Raises OSError when the program exits."""
        with self.call(Path("/proc/thread-self/ns/net").open) as namespace:
            group = ChildGroup([name, *PROGRAMS[name].split()], stdin=namespace, stdout=DEVNULL)
        with closing(group):
            program = group.leader
            async with asyncio.timeout(START_S):
                while program.alive() and not any(route.gateway for route in self.call(routes)):  # noqa: ASYNC110
                    await asyncio.sleep(0.02)
            if program.alive():
                self.call(Path("/proc/sys/net/ipv4/ip_forward").write_text, "1")
                self._use(name)
                self.uplink = {"name": name, "restarts": 0, **self.uplink, "pid": program.pid}
            raise OSError(describe_exit(await wait_for_exit(program)))


def _configure_link(index: int, own: Sequence[str], others: Sequence[str]) -> list[Request]:
    """Bring a device up with the addresses ``own``, and route the addresses ``others`` to it."""
    return [
        links.set_link_up(index),
        *(links.add_address(index, IPv4Interface(address)) for address in own),
        *(
            _route(address, 32, index, links.RT_TABLE_MAIN, links.RT_SCOPE_LINK, links.RTN_UNICAST)
            for address in others
        ),
    ]


def _reply_routes() -> list[Request]:
    """Return the netlink requests for ``ip rule add fwmark 1 table 1; ip route add local default dev lo table 1``.

    The forwarder connects to the cluster from a remote client's address, so the replies must be delivered locally.
    """
    rule = struct.pack("=8BI", socket.AF_INET, 0, 0, 0, LOCAL_TABLE, 0, 0, TO_TABLE, 0) + attr(FRA_FWMARK, MARK)
    return [
        Request(RTM_NEWRULE, NLM_F_CREATE, rule, "add a routing rule"),
        _route("0.0.0.0", 0, links.LOOPBACK_INDEX, LOCAL_TABLE, RT_SCOPE_HOST, RTN_LOCAL),
    ]


def _route(address: str, length: int, index: int, table: int, scope: int, kind: int) -> Request:
    body = struct.pack("=8BI", socket.AF_INET, length, 0, 0, table, links.RTPROT_STATIC, scope, kind, 0)
    body += attr(links.RTA_DST, socket.inet_aton(address)) + attr(links.RTA_OIF, index)
    return Request(links.RTM_NEWROUTE, NLM_F_CREATE, body, f"add a route to {address}/{length}")


def _rules(is_relayed: bool) -> list[Request]:
    """Replace the gateway's table::

    chain replies { type filter hook prerouting priority -150;  iifname cluster ct direction reply meta mark set 1 }
    chain relayed { type nat hook prerouting priority dstnat;   meta l4proto { tcp, udp } dnat to 169.254.1.1:1 }
    chain routed  { type nat hook postrouting priority srcnat;  oifname != cluster masquerade }
    """
    from_cluster = [*nft.match_device("in", LINK), *nft.match_ipv4()]
    to_relay = [nft.load(nft.ipv4(ADDRESS), nft.R0), nft.load(nft.port(PORT), nft.R1), nft.dnat(nft.R0, nft.R1)]
    relayed = (conntrack.TCP, conntrack.UDP) if is_relayed else ()
    return nft.transaction(
        [
            *(nft.add_table(TABLE), nft.delete_table(TABLE), nft.add_table(TABLE)),
            nft.add_base_chain(TABLE, "replies", "filter", nft.PRE_ROUTING, -150),
            nft.add_rule(TABLE, "replies", *from_cluster, *nft.match_reply(), *nft.change_mark(0, MARK)),
            nft.add_base_chain(TABLE, "relayed", "nat", nft.PRE_ROUTING, -100),
            *(
                nft.add_rule(TABLE, "relayed", *from_cluster, *nft.match_protocol(protocol), *to_relay)
                for protocol in relayed
            ),
            nft.add_base_chain(TABLE, "routed", "nat", nft.POST_ROUTING, 100),
            nft.add_rule(TABLE, "routed", *nft.match_device("out", LINK, equal=False), nft.masquerade()),
        ]
    )
