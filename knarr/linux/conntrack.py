"""Deletes or marks conntrack entries, because the kernel keeps applying old rules to existing connections.

A TCP client whose server is gone reconnects from a new port, which creates a new entry. A UDP client keeps its port, so
its old entry stays in use as long as packets flow. That entry may point to a deleted pod, or bypass a new one. So when
a UDP host port is added or removed, its entries are deleted.

Connections that a new network policy forbids are marked instead, and a rule drops marked traffic. If they were deleted,
the server's next packet would look like a new connection to the client, which the policy may allow.

Source: Linux uapi header linux/netfilter/nfnetlink_conntrack.h. The flags that filter a dump come from
libnetfilter_conntrack, and need kernel 5.8.
"""

import errno
import socket
import struct
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from ipaddress import IPv4Address

from knarr.linux.netlink import NLA_F_NESTED, NLM_F_DUMP, Message, Netlink, Request, attr, nested, parse_attrs

SUBSYSTEM = 1 << 8
SET, GET, DELETE = 0, 1, 2
CTA_TUPLE_ORIG, CTA_TUPLE_REPLY, CTA_STATUS, CTA_PROTOINFO, CTA_MARK, CTA_ZONE, CTA_FILTER = 1, 2, 3, 4, 8, 18, 25
CTA_TUPLE_IP, CTA_TUPLE_PROTO = 1, 2
CTA_IP_V4_SRC, CTA_IP_V4_DST = 1, 2
CTA_PROTO_NUM, CTA_PROTO_SRC_PORT, CTA_PROTO_DST_PORT = 1, 2, 3
BY_IP_SRC = 1 << 0
BY_PROTOCOL = 1 << 3
BY_PORT_DST = 1 << 5
TCP, UDP = 6, 17
SEEN_REPLY = 1 << 1
TCP_ESTABLISHED, TCP_LAST_ACK = 3, 6
GONE = frozenset({errno.ENOENT})

End = tuple[IPv4Address, int]
"""An address and a port."""


@dataclass(frozen=True)
class Connection:
    """An IPv4 connection in the kernel's conntrack table. Addresses are stored as integers.

    ``server`` and ``port`` are the destination after NAT, and the ``original_`` fields are the destination before NAT.
    ``protocol`` is the IP protocol number, and ``port`` is 0 for protocols without ports. ``is_open`` is False for a
    TCP connection that is not yet established or has ended.
    """

    client: int
    server: int
    protocol: int
    port: int
    mark: int
    identity: bytes
    original_address: int = 0
    original_port: int = 0
    is_open: bool = True


def connections(kernel: Netlink, protocol: int = 0) -> list[Connection]:
    """List the tracked connections of this network namespace, or those of one protocol. Raises NetlinkError."""
    pattern = nested(CTA_TUPLE_ORIG, nested(CTA_TUPLE_PROTO, attr(CTA_PROTO_NUM, bytes([protocol]))))
    body = pattern + nested(CTA_FILTER, attr(1, BY_PROTOCOL), attr(2, 0)) if protocol else b""
    return [_parse(message) for message in kernel.request(_request(GET, NLM_F_DUMP, body, "list connections"))]


def original_endpoints(
    kernel: Netlink, protocol: int, client: tuple[str, int], server: tuple[str, int]
) -> tuple[tuple[str, int], tuple[str, int]]:
    """Return the client and server of a connection before NAT, given those after NAT. Raises NetlinkError."""
    addresses = attr(CTA_IP_V4_SRC, socket.inet_aton(server[0])) + attr(CTA_IP_V4_DST, socket.inet_aton(client[0]))
    ports = attr(CTA_PROTO_SRC_PORT, server[1].to_bytes(2)) + attr(CTA_PROTO_DST_PORT, client[1].to_bytes(2))
    transport = nested(CTA_TUPLE_PROTO, attr(CTA_PROTO_NUM, bytes([protocol])), ports)
    reply = nested(CTA_TUPLE_REPLY, nested(CTA_TUPLE_IP, addresses), transport)
    message = kernel.request(_request(GET, 0, reply, "find a connection"))[0]
    original = parse_attrs(parse_attrs(message.payload[4:])[CTA_TUPLE_ORIG])
    hosts, numbers = parse_attrs(original[CTA_TUPLE_IP]), parse_attrs(original[CTA_TUPLE_PROTO])
    source = socket.inet_ntoa(hosts[CTA_IP_V4_SRC]), int.from_bytes(numbers[CTA_PROTO_SRC_PORT])
    destination = socket.inet_ntoa(hosts[CTA_IP_V4_DST]), int.from_bytes(numbers[CTA_PROTO_DST_PORT])
    # If tracking began in the middle of the connection, with a packet from the server, the entry is reversed.
    return (client, server) if (source, destination) == (server, client) else (source, destination)


def forget(kernel: Netlink, stale: Iterable[Connection]) -> None:
    """Delete conntrack entries, ignoring any that no longer exist. Raises NetlinkError."""
    for connection in stale:
        kernel.request(_request(DELETE, 0, connection.identity, "delete a connection", GONE))


def mark(kernel: Netlink, targets: Iterable[Connection], number: int) -> None:
    """Set the conntrack mark of connections, ignoring any that no longer exist. Raises NetlinkError."""
    value = attr(CTA_MARK, struct.pack("!I", number))
    for connection in targets:
        kernel.request(_request(SET, 0, connection.identity + value, "mark a connection", GONE))


def _parse(message: Message) -> Connection:
    attributes = parse_attrs(message.payload[4:])
    original, reply = (parse_attrs(attributes[kind]) for kind in (CTA_TUPLE_ORIG, CTA_TUPLE_REPLY))
    protocol = parse_attrs(reply[CTA_TUPLE_PROTO])
    client = parse_attrs(original[CTA_TUPLE_IP])
    # Attribute 1 is CTA_PROTOINFO_TCP, and attribute 1 inside it is CTA_PROTOINFO_TCP_STATE.
    states = parse_attrs(parse_attrs(attributes.get(CTA_PROTOINFO, b"")).get(1, b""))
    return Connection(
        client=int.from_bytes(client[CTA_IP_V4_SRC]),
        server=int.from_bytes(parse_attrs(reply[CTA_TUPLE_IP])[CTA_IP_V4_SRC]),
        protocol=int.from_bytes(protocol[CTA_PROTO_NUM]),
        port=int.from_bytes(protocol.get(CTA_PROTO_SRC_PORT, b"")),
        mark=int.from_bytes(attributes.get(CTA_MARK, b"")),
        identity=_identity(attributes),
        original_address=int.from_bytes(client[CTA_IP_V4_DST]),
        original_port=int.from_bytes(parse_attrs(original[CTA_TUPLE_PROTO]).get(CTA_PROTO_DST_PORT, b"")),
        is_open=1 not in states or TCP_ESTABLISHED <= states[1][0] <= TCP_LAST_ACK,
    )


def forget_port(kernel: Netlink, port: int) -> int:
    """Delete the UDP connections that clients opened to ``port``, and return how many. Raises NetlinkError."""
    proto = nested(
        CTA_TUPLE_PROTO, attr(CTA_PROTO_NUM, bytes([UDP])), attr(CTA_PROTO_DST_PORT, struct.pack("!H", port))
    )
    return _forget(kernel, nested(CTA_TUPLE_ORIG, proto), BY_PROTOCOL | BY_PORT_DST, 0)


def forget_ports(kernel: Netlink, ports: Collection[int]) -> None:
    """Delete the UDP connections that clients opened to any of ``ports``. Raises NetlinkError."""
    if len(ports) == 1:
        forget_port(kernel, *ports)
    elif ports:  # each search takes the kernel some 15 ms, and a range may have thousands of ports
        forget(
            kernel, (entry for entry in connections(kernel) if entry.protocol == UDP and entry.original_port in ports)
        )


def forget_pod(kernel: Netlink, address: IPv4Address, protocol: str = "UDP") -> int:
    """Delete the conntrack entries that lead to a pod, and return their number. Raises NetlinkError.

    For TCP, only connections that have not received a reply are deleted.
    """
    number = TCP if protocol == "TCP" else UDP
    ip = nested(CTA_TUPLE_IP, attr(CTA_IP_V4_SRC, address.packed))
    proto = nested(CTA_TUPLE_PROTO, attr(CTA_PROTO_NUM, bytes([number])))
    pattern = nested(CTA_TUPLE_REPLY, ip, proto)
    return _forget(kernel, pattern, 0, BY_IP_SRC | BY_PROTOCOL, exclude=SEEN_REPLY if number == TCP else 0)


def forget_unanswered(
    kernel: Netlink, protocol: int, client: End, server: End, is_translated: bool
) -> Connection | None:
    """Delete and return the entry of a UDP connection or an unanswered TCP connection, or return None.

    ``server`` is the destination after NAT if ``is_translated`` is set, and otherwise the original destination. Raises
    NetlinkError.
    """
    kind, source, target = (CTA_TUPLE_REPLY, server, client) if is_translated else (CTA_TUPLE_ORIG, client, server)
    ip = nested(CTA_TUPLE_IP, attr(CTA_IP_V4_SRC, source[0].packed), attr(CTA_IP_V4_DST, target[0].packed))
    ports = attr(CTA_PROTO_SRC_PORT, struct.pack("!H", source[1])) + attr(
        CTA_PROTO_DST_PORT, struct.pack("!H", target[1])
    )
    pattern = nested(kind, ip, nested(CTA_TUPLE_PROTO, attr(CTA_PROTO_NUM, bytes([protocol])), ports))
    for message in kernel.request(_request(GET, 0, pattern, "find a connection", GONE)):
        status = int.from_bytes(parse_attrs(message.payload[4:]).get(CTA_STATUS, b""))
        if protocol == UDP or not status & SEEN_REPLY:
            connection = _parse(message)
            forget(kernel, [connection])
            return connection
    return None


def _forget(kernel: Netlink, pattern: bytes, original_by: int, reply_by: int, exclude: int = 0) -> int:
    """Delete the connections that match the pattern, except those with the status bit ``exclude``."""
    dump_filter = nested(CTA_FILTER, attr(1, original_by), attr(2, reply_by))
    matches = kernel.request(_request(GET, NLM_F_DUMP, pattern + dump_filter, "list connections"))
    attributes = [parse_attrs(message.payload[4:]) for message in matches]
    deletions = [
        _request(DELETE, 0, _identity(entry), "delete a connection", GONE)
        for entry in attributes
        if not int.from_bytes(entry.get(CTA_STATUS, b"")) & exclude
    ]
    for deletion in deletions:  # the acknowledgments of a large batch would overflow the socket's buffer
        kernel.request(deletion)
    return len(deletions)


def _identity(connection: dict[int, bytes]) -> bytes:
    zone = attr(CTA_ZONE, connection[CTA_ZONE]) if CTA_ZONE in connection else b""
    return attr(CTA_TUPLE_ORIG | NLA_F_NESTED, connection[CTA_TUPLE_ORIG]) + zone


def _request(message: int, flags: int, body: bytes, operation: str, tolerated: frozenset[int] = frozenset()) -> Request:
    header = struct.pack("=BBH", socket.AF_INET, 0, 0)
    return Request(SUBSYSTEM | message, flags, header + body, operation, tolerated)
