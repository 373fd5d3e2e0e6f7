"""The bridge's nftables table: what it does to packets. It is always replaced as a whole.

The functions below build it as netlink messages. In nft's own language, which nft(8) explains, it reads as follows, for
bridge ``B`` with pod CIDR ``P`` and the cluster's other ranges ``C``, ``S``... ``nft list table inet knarr_B`` shows it
on a node::

    table inet knarr_B {
        map hostports    { type inet_proto . inet_service : ipv4_addr . inet_service }
        map hostports_at { type ipv4_addr . inet_proto . inet_service : ipv4_addr . inet_service }
        set private      { type ipv4_addr }                               # Docker containers and build steps

        chain guard      { type filter hook prerouting priority raw
                           iifname B ip daddr 127.0.0.0/8 drop            # route_localnet must not open our loopback,
                           iifname B ip saddr 127.0.0.0/8 drop }          # nor let a pod pose as this host
        chain prerouting { type nat hook prerouting priority dstnat
                           iifname != loopback0 ip daddr 127.0.0.0/8 return  # not our loopback: a neighbor sent it
                           jump hostports }
        chain output     { type nat hook output priority dstnat;      jump hostports }
        chain hostports  { ip daddr != P ip daddr C return                # another node on this host has it
                           ip daddr != P ip daddr S return                # service addresses are local too (AnyIP)
                           fib daddr type local dnat ip to ip daddr . meta l4proto . th dport map @hostports_at
                           fib daddr type local dnat ip to meta l4proto . th dport map @hostports }
        chain postrouting { type nat hook postrouting priority srcnat
                           ct status dnat ip saddr P ip daddr P masquerade   # a pod reaches a pod by host port
                           ip saddr 127.0.0.0/8 oifname B masquerade         # this host uses localhost
                           ip saddr P ip daddr C return                      # pods see each other's own addresses
                           ip saddr P ip daddr != P oifname != B masquerade }
        chain shield     { type filter hook forward priority -150
                           oifname B iifname != B ip daddr @private jump inbound }
        chain inbound    { ct state established,related accept
                           ct status dnat accept                             # published ports
                           iifname "knarr*" ip saddr C accept                # pods of the other nodes of this host
                           drop }

        # Other filters must not drop these packets: the mark is set before they run, and cleared after them.
        chain forwarded  { type filter hook forward priority -140
                           iifname B mark                                    # pods may connect to anything
                           oifname B ct state established,related mark
                           oifname B ct status dnat mark }                   # published ports
        chain sent       { type filter hook output priority -140;  oifname B mark }
        chain entered    { type filter hook input priority -140;   iifname B ct state established,related mark }
        chain forwarded_clear, sent_clear, entered_clear { ... priority 290; clear the mark }
    }

The table of a user's network, see :class:`UserNetwork`, also masquerades IPv6. All its members are private, so it has
this chain in place of ``shield``::

        chain isolate    { type filter hook forward priority -150
                           iifname B oifname != B drop                       # these two only if it is internal
                           oifname B iifname != B drop
                           ct state established,related accept
                           ct status dnat accept                             # published ports
                           oifname B iifname "knarr*" ip saddr != C accept   # only in the network "kind"
                           oifname B iifname != B drop                       # without ICC: oifname B drop
                           iifname B oifname != B ip daddr C drop }

A node with a :class:`HostNetwork` has the address ``N``, and its bridge has ``G``. Its host ports are not ports of the
host, so it has this chain in place of ``hostports``. Its link gets the same marks as the bridge::

        chain node_address { ip daddr N dnat ip to ... map @hostports_at, @hostports
                           ip daddr N tcp dport 6443 dnat ip to API_SERVER   # only in a named cluster
                           ip daddr N th dport { KUBELET, 30000-32767 } dnat ip to G }  # the kubelet and the proxy

Inside the namespace of that host network, a table with the same maps and ``guard`` does the same for local clients::

        chain output     { type nat hook output priority dstnat
                           th dport PORT return                              # a hostNetwork pod has declared it
                           fib daddr type local dnat ip to ... map @hostports_at, @hostports
                           fib daddr type local th dport { KUBELET, 30000-32767 } dnat ip to G }
        chain postrouting { type nat hook postrouting priority srcnat
                           ip saddr 127.0.0.0/8 oifname eth0 masquerade }
"""

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Address, IPv4Network

from knarr.containers.kind import API_PORT
from knarr.cri_runtime.network.types import HostNetwork, UserNetwork
from knarr.linux import nft
from knarr.linux.firewall import marks
from knarr.linux.netlink import Request

HOSTPORTS = "hostports"
HOSTPORTS_AT = "hostports_at"
PRIVATE = "private"
ISOLATE = "isolate"
NODE_ADDRESS = "node_address"
NODE_PORTS = range(30000, 32768)
TCP, UDP = 6, 17
CLUSTER_DEVICES = "knarr*"
"""The name pattern that matches this host's node bridges and its tunnels to other hosts."""
WSL_LOOPBACK = "loopback0"
"""The device on which connections from Windows to localhost arrive, if WSL 2 uses mirrored networking."""
LOOPBACK = IPv4Network("127.0.0.0/8")
PRIORITY_RAW = -300
PRIORITY_DSTNAT = -100
PRIORITY_SRCNAT = 100


def table_of(bridge: str) -> str:
    """Return the name of a bridge's nftables table."""
    return f"knarr_{bridge}"


def link_of(bridge: str) -> str:
    """Return the name of the veth device that links the host to a node's hostNetwork namespace."""
    return f"{bridge}h"


def replace_table(
    bridge: str,
    pods: IPv4Network,
    cluster: Sequence[IPv4Network],
    entries: Iterable[Request],
    user: UserNetwork | None = None,
    host: HostNetwork | None = None,
) -> list[Request]:
    """Return the netlink transaction that replaces the bridge's nftables table and adds the set ``entries``.

    ``cluster`` lists the cluster's CIDRs, starting with the pod CIDR. Traffic to these ranges is not masqueraded.
    """
    table = table_of(bridge)
    return nft.transaction(
        [
            *_empty_table(table),
            *_guard(table, bridge),
            *(
                _node_address(table, host, pods[1])
                if host
                # Cluster addresses are not matched against host ports. For a Docker network, the pod range is an
                # exception, so its ports are also published on the local addresses in that range.
                else _hostports(table, pods, cluster[1:] if user else cluster)
            ),
            *_postrouting(table, bridge, pods, cluster, user),
            *(_isolate(table, bridge, cluster, user) if user else _shield(table, bridge, cluster)),
            *_marks(table, [bridge, link_of(bridge)] if host else [bridge]),
            *_admit_api_clients(table, host),
            *entries,
        ]
    )


def replace_inner_table(
    table: str,
    device: str,
    host: HostNetwork,
    gateway: IPv4Address,
    listening: Iterable[tuple[int, int]],
    entries: Iterable[Request],
) -> list[Request]:
    """Return the netlink transaction that replaces the nftables table inside a node's hostNetwork namespace.

    ``listening`` lists the (protocol, port) pairs that hostNetwork pods serve themselves, which are not redirected.
    """
    local = [*nft.match_local_destination(), *nft.match_ipv4()]
    rules = [
        *(
            [*nft.match_protocol(protocol), *nft.match_ports(port, port), nft.verdict(nft.RETURN)]
            for protocol, port in listening
        ),
        *_to_pods(local),
        *_to_host(local, host, gateway),
    ]
    from_loopback = [*nft.match_ipv4(), *_network("source", LOOPBACK), *nft.match_device("out", device)]
    return nft.transaction(
        [
            *_empty_table(table),
            *_guard(table, device),
            nft.add_base_chain(table, "output", "nat", nft.OUTPUT, PRIORITY_DSTNAT),
            *(nft.add_rule(table, "output", *rule) for rule in rules),
            nft.add_base_chain(table, "postrouting", "nat", nft.POST_ROUTING, PRIORITY_SRCNAT),
            nft.add_rule(table, "postrouting", *from_loopback, nft.masquerade()),
            *entries,
        ]
    )


def _empty_table(table: str) -> list[Request]:
    """Return the requests that recreate the table with only its empty host port maps."""
    target = (nft.TYPE_IPV4, nft.TYPE_PORT)
    return [
        # Adding the table first keeps the deletion from failing if it does not exist.
        nft.add_table(table),
        nft.delete_table(table),
        nft.add_table(table),
        nft.add_map(table, HOSTPORTS, 1, (nft.TYPE_PROTO, nft.TYPE_PORT), target),
        nft.add_map(table, HOSTPORTS_AT, 2, (nft.TYPE_IPV4, nft.TYPE_PROTO, nft.TYPE_PORT), target),
    ]


def _guard(table: str, bridge: str) -> list[Request]:
    from_pods = [*nft.match_device("in", bridge), *nft.match_ipv4()]
    return [
        nft.add_base_chain(table, "guard", "filter", nft.PRE_ROUTING, PRIORITY_RAW),
        *(
            nft.add_rule(table, "guard", *from_pods, *_network(end, LOOPBACK), nft.verdict(nft.DROP))
            for end in ("destination", "source")
        ),
    ]


def _hostports(table: str, pods: IPv4Network, cluster: Sequence[IPv4Network]) -> list[Request]:
    local = [*nft.match_local_destination(), *nft.match_ipv4()]
    elsewhere = [*nft.match_ipv4(), *_network("destination", pods, equal=False)]  # the node's own address is in pods
    skipped = [[*elsewhere, *_network("destination", net), nft.verdict(nft.RETURN)] for net in cluster]
    return _translation(table, HOSTPORTS, [*skipped, *_to_pods(local)])


def _node_address(table: str, host: HostNetwork, gateway: IPv4Address) -> list[Request]:
    to_node = [*nft.match_ipv4(), *_network("destination", IPv4Network(host.address))]
    rules = [*_to_pods(to_node), *_to_host(to_node, host, gateway)]
    return _translation(table, NODE_ADDRESS, rules)


def _to_pods(match: list[bytes]) -> list[list[bytes]]:
    """The rules that redirect host ports to their pods."""
    anywhere = [nft.load_protocol(nft.R0), nft.load_port(nft.R1), nft.lookup(HOSTPORTS, 1, nft.R0, nft.R0)]
    one_address = [
        nft.load_ipv4("destination", nft.R0),
        nft.load_protocol(nft.R1),
        nft.load_port(nft.R2),
        nft.lookup(HOSTPORTS_AT, 2, nft.R0, nft.R0),
    ]
    return [[*match, *lookup, nft.dnat(nft.R0, nft.R1)] for lookup in (one_address, anywhere)]


def _to_host(match: list[bytes], host: HostNetwork, gateway: IPv4Address) -> list[list[bytes]]:
    """The rules that redirect the kubelet's port and node ports to the host, where their servers listen."""
    kubelet = (host.kubelet_port, host.kubelet_port)
    node_ports = (NODE_PORTS[0], NODE_PORTS[-1])
    translate = [nft.load(gateway.packed, nft.R0), nft.load_port(nft.R1), nft.dnat(nft.R0, nft.R1)]
    rules = [
        [*match, *nft.match_protocol(protocol), *nft.match_ports(*ports), *translate]
        for protocol, ports in ((TCP, kubelet), (TCP, node_ports), (UDP, node_ports))
    ]
    if host.api_server:
        address, _, port = host.api_server.partition(":")
        target = [nft.load(nft.ipv4(address), nft.R0), nft.load(nft.port(int(port)), nft.R1)]
        to_api = [*nft.match_protocol(TCP), *nft.match_ports(API_PORT, API_PORT)]
        rules.append([*match, *to_api, *target, nft.dnat(nft.R0, nft.R1)])
    return rules


def _admit_api_clients(table: str, host: HostNetwork | None) -> list[Request]:
    """Mark the connections that were redirected to the API server, so that the host's firewall lets them in."""
    if host is None or not host.api_server:
        return []
    address, _, port = host.api_server.partition(":")
    to_address = [*nft.match_ipv4(), *_network("destination", IPv4Network(address))]
    to_port = [*nft.match_protocol(TCP), *nft.match_ports(int(port), int(port))]
    return [nft.add_rule(table, "entered", *to_address, *to_port, *nft.match_dnatted(), *marks.set_mark())]


def _translation(table: str, chain: str, rules: Iterable[list[bytes]]) -> list[Request]:
    """Create ``chain`` with ``rules``, and send incoming and local connections through it."""
    enter = nft.verdict(nft.JUMP, chain)
    # This host's own connections are translated in the chain "output", so they never get here.
    forged = [*nft.match_device("in", WSL_LOOPBACK, equal=False), *nft.match_ipv4(), *_network("destination", LOOPBACK)]
    return [
        nft.add_chain(table, chain),
        *(nft.add_rule(table, chain, *rule) for rule in rules),
        nft.add_base_chain(table, "prerouting", "nat", nft.PRE_ROUTING, PRIORITY_DSTNAT),
        nft.add_rule(table, "prerouting", *forged, nft.verdict(nft.RETURN)),
        nft.add_rule(table, "prerouting", enter),
        nft.add_base_chain(table, "output", "nat", nft.OUTPUT, PRIORITY_DSTNAT),
        nft.add_rule(table, "output", enter),
    ]


def _postrouting(
    table: str, bridge: str, pods: IPv4Network, cluster: Sequence[IPv4Network], user: UserNetwork | None
) -> list[Request]:
    from_pods = [*nft.match_ipv4(), *_network("source", pods)]
    leaving = nft.match_device("out", bridge, equal=False)
    rules = [
        [*from_pods, *nft.match_dnatted(), *_network("destination", pods), nft.masquerade()],
        [*nft.match_ipv4(), *_network("source", LOOPBACK), *nft.match_device("out", bridge), nft.masquerade()],
        *([*from_pods, *_network("destination", net), nft.verdict(nft.RETURN)] for net in cluster),
    ]
    if user is None or user.masquerades:
        rules.append([*from_pods, *_network("destination", pods, equal=False), *leaving, nft.masquerade()])
        if user and len(user.subnets) > 1:
            rules.append([*nft.match_ipv4(equal=False), *nft.match_device("in", bridge), *leaving, nft.masquerade()])
    chain = nft.add_base_chain(table, "postrouting", "nat", nft.POST_ROUTING, PRIORITY_SRCNAT)
    return [chain, *(nft.add_rule(table, "postrouting", *rule) for rule in rules)]


def _shield(table: str, bridge: str, cluster: Sequence[IPv4Network]) -> list[Request]:
    accept = nft.verdict(nft.ACCEPT)
    set_id = 3
    entering = [*nft.match_device("out", bridge), *nft.match_device("in", bridge, equal=False), *nft.match_ipv4()]
    to_private = nft.match_address("destination", PRIVATE, set_id)
    from_node = [*nft.match_device("in", CLUSTER_DEVICES), *nft.match_ipv4()]
    rules = [
        [*nft.match_established(), accept],
        [*nft.match_dnatted(), accept],
        *([*from_node, *_network("source", net), accept] for net in cluster),
        [nft.verdict(nft.DROP)],
    ]
    return [
        nft.add_set(table, PRIVATE, set_id, (nft.TYPE_IPV4,)),
        nft.add_chain(table, "inbound"),
        *(nft.add_rule(table, "inbound", *rule) for rule in rules),
        nft.add_base_chain(table, "shield", "filter", nft.FORWARD, marks.BEFORE - 10),
        nft.add_rule(table, "shield", *entering, *to_private, nft.verdict(nft.JUMP, "inbound")),
    ]


def _isolate(table: str, bridge: str, cluster: Sequence[IPv4Network], user: UserNetwork) -> list[Request]:
    drop = nft.verdict(nft.DROP)
    accept = nft.verdict(nft.ACCEPT)
    to_bridge = nft.match_device("out", bridge)
    from_bridge = nft.match_device("in", bridge)
    entering = [*to_bridge, *nft.match_device("in", bridge, equal=False)]
    leaving = [*from_bridge, *nft.match_device("out", bridge, equal=False)]
    from_other_cluster = [*nft.match_device("in", CLUSTER_DEVICES), *nft.match_ipv4()]
    for net in cluster:
        from_other_cluster += _network("source", net, equal=False)
    rules = [
        *([[*leaving, drop], [*entering, drop]] if user.is_internal else []),
        [*nft.match_established(), accept],
        [*nft.match_dnatted(), accept],
        *([[*to_bridge, *from_other_cluster, accept]] if user.admits_clusters and user.has_icc else []),
        [*(entering if user.has_icc else to_bridge), drop],
        # Frames within the bridge pass: the pods of a nested cluster may have addresses in the same ranges.
        *([*leaving, *nft.match_ipv4(), *_network("destination", net), drop] for net in cluster),
    ]
    chain = nft.add_base_chain(table, ISOLATE, "filter", nft.FORWARD, marks.BEFORE - 10)
    return [chain, *(nft.add_rule(table, ISOLATE, *rule) for rule in rules)]


def _marks(table: str, devices: Sequence[str]) -> list[Request]:
    to_pods, from_pods = ([nft.match_device(direction, device) for device in devices] for direction in ("out", "in"))
    rules = {
        ("forwarded", nft.FORWARD): [
            *from_pods,
            *([*match, *nft.match_established()] for match in to_pods),
            *([*match, *nft.match_dnatted()] for match in to_pods),
        ],
        ("sent", nft.OUTPUT): to_pods,
        ("entered", nft.INPUT): [[*match, *nft.match_established()] for match in from_pods],
    }
    return [
        request
        for (name, hook), matches in rules.items()
        for request in (
            nft.add_base_chain(table, name, "filter", hook, marks.BEFORE),
            *(nft.add_rule(table, name, *match, *marks.set_mark()) for match in matches),
            *marks.clear(table, f"{name}_clear", hook),
        )
    ]


def _network(end: str, network: IPv4Network, equal: bool = True) -> list[bytes]:
    return nft.match_network(end, network.network_address.packed, network.netmask.packed, equal)
