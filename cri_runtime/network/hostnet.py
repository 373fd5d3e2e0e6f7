"""The host network of a node that shares its host with other nodes (``ctl up --nodes``).

The node's hostNetwork pods join a network namespace that has the node's address, so each node has its own ports. The
runtime, the kubelet, the proxy and the bridge stay in the host's namespace::

    pods ── bridge B, 10.244.1.1/24 ── host ── link Bh, 10.244.1.1/32 ── eth0, 10.244.1.254/32: hostNetwork pods

The link is routed, and not a port of the bridge. So every packet for the node's address passes the host's packet
filter, which redirects host ports, node ports and the kubelet's port without changing the source address that network
policies check. The address is in the pod CIDR, which other hosts already route; the bridge answers ARP requests
for it. Connections from the namespace to its own addresses never reach the host, so it has a table of its own.

A bind mount keeps the namespace alive while the runtime restarts. Everything else is derived from the settings and
the records of the host ports, and :meth:`HostNamespace.converge` restores whatever is missing.
"""

import errno
from ipaddress import IPv4Interface

from knarr.cri_runtime.linux import links
from knarr.cri_runtime.network import ruleset
from knarr.cri_runtime.network.hostports import HostPort, add_requests
from knarr.cri_runtime.network.node import DEVICES, table_exists
from knarr.cri_runtime.network.types import HostNetwork
from knarr.linux import netns
from knarr.linux.bridges import without_arp_proxy_delay
from knarr.linux.conntrack import UDP, forget_ports
from knarr.linux.firewall.kernel import TUNNEL_BYTES
from knarr.linux.netlink import NETLINK_NETFILTER, Netlink, NetlinkError

INTERFACE = "eth0"
GONE = frozenset({errno.ENODEV})
EXISTS = frozenset({errno.EEXIST})


class HostNamespace:
    """The network namespace for a node's hostNetwork pods, and its veth link to the real host.

    ``gateway`` is the bridge's address. The methods raise OSError and are not thread-safe.
    """

    def __init__(self, host: HostNetwork, bridge: str, gateway: str) -> None:
        self._host = host
        self._table = ruleset.table_of(bridge)
        self._gateway = IPv4Interface(gateway)
        self._address = IPv4Interface(host.address)
        self.link = ruleset.link_of(bridge)
        self._sockets: tuple[Netlink, Netlink] | None = None
        self._ports: list[HostPort] | None = None

    def converge(self, host_netlink: Netlink, bridge_index: int, mtu: int) -> None:
        """Create or adopt the namespace, its link, addresses and routes, and its table."""
        netns.ensure(self._host.netns)
        with netns.opened(self._host.netns) as descriptor:
            with netns.entered(descriptor):
                self._sockets = self._sockets or (Netlink(), Netlink(NETLINK_NETFILTER))
            routes, tables = self._sockets
            inner = _index_of(routes, INTERFACE) or self._connect(host_netlink, routes, descriptor, mtu)
            with netns.entered(descriptor):
                (DEVICES / INTERFACE / "route_localnet").write_text("1")  # for host ports on 127.0.0.1
        outer = _index_of(host_netlink, self.link)
        host_netlink.request(
            links.set_link_up(outer),
            links.add_address(outer, self._gateway, EXISTS),
            links.add_network_route(outer, self._gateway, EXISTS, self._address.network),
            links.add_arp_proxy(bridge_index, self._address.ip),
            without_arp_proxy_delay(bridge_index),
        )
        routes.request(
            links.set_link_up(links.LOOPBACK_INDEX),
            links.set_link_up(inner),
            links.add_address(inner, self._address, EXISTS),
            links.add_network_route(inner, self._address, EXISTS, self._gateway.network),
            links.add_route(self._gateway.ip, mtu - TUNNEL_BYTES, replaces=False),
        )
        if self._ports is not None and not table_exists(tables, self._table):  # a privileged pod has flushed it
            self._write_table(tables, self._ports)

    def publish(self, ports: list[HostPort]) -> None:
        """Make ``ports``, which are all host ports of the node, reachable from inside the namespace."""
        if self._sockets is None or ports == self._ports:
            return
        tables = self._sockets[1]
        changed = set(ports) ^ set(self._ports or ())
        self._write_table(tables, ports)
        self._ports = ports
        forget_ports(tables, {port.host_port for port in changed if port.protocol == UDP})

    def remove(self, routes: Netlink) -> None:
        """Remove the link and the mount. The kernel removes the namespace when its last pod has exited. Idempotent."""
        self.close()
        routes.request(links.delete_link(self.link, GONE))
        netns.remove(self._host.netns)

    def close(self) -> None:
        """Close the sockets without removing the namespace."""
        for kernel in self._sockets or ():
            kernel.close()
        self._sockets = self._ports = None

    def _connect(self, host_netlink: Netlink, routes: Netlink, descriptor: int, mtu: int) -> int:
        """Create the veth pair, and return the index of the namespace's end."""
        host_netlink.request(
            links.delete_link(self.link, GONE)
        )  # the kernel may still be removing an earlier namespace
        mac = links.mac_of(self._address)
        host_netlink.request(links.add_veth(self.link, 0, mtu, INTERFACE, mac, descriptor))
        host_netlink.request(links.without_link_local(self.link))
        routes.request(links.without_link_local(INTERFACE))
        return _index_of(routes, INTERFACE)

    def _write_table(self, tables: Netlink, ports: list[HostPort]) -> None:
        own = [(port.protocol, port.host_port) for port in ports if port.pod_ip == self._host.address]
        entries = add_requests(self._table, ports)
        gateway = self._gateway.ip
        tables.request(*ruleset.replace_inner_table(self._table, INTERFACE, self._host, gateway, own, entries))


def _index_of(kernel: Netlink, device: str) -> int:
    """Return the index of a device, or 0 if it does not exist."""
    try:
        return links.parse_link(kernel.request(links.get_link(device))[0]).index
    except NetlinkError as err:
        if err.errno != errno.ENODEV:
            raise
        return 0
