"""Constants of the nftables interface, and encoders for register and attribute values.

This module is pure (it does no I/O).
"""

import socket
import struct

from knarr.linux.netlink import attr, nested

SUBSYSTEM = 10
BATCH_BEGIN, BATCH_END = 0x10, 0x11
NEWTABLE, DELTABLE, NEWCHAIN, NEWRULE, NEWSET, NEWSETELEM, GETSETELEM, DELSETELEM = 0, 2, 3, 6, 9, 12, 13, 14
GETTABLE, GETCHAIN, DELCHAIN, GETRULE, DELRULE, GETSET, DELSET = 1, 4, 5, 7, 8, 10, 11
NFPROTO_ANY, NFPROTO_INET, NFPROTO_IPV4, NFPROTO_BRIDGE, NFPROTO_IPV6 = 0, 1, 2, 7, 10

R0, R1, R2, R3, R4, R5 = range(8, 14)
TYPE_IPV4, TYPE_PROTO, TYPE_PORT, TYPE_MARK, TYPE_DEVICE, TYPE_DEVICE_NAME = 7, 12, 13, 19, 20, 41
"""The type codes for the fields of set keys. They only affect how ``nft list`` displays the values."""

DROP = 0
ACCEPT = 1
JUMP = -3
RETURN = -5
PRE_ROUTING, INPUT, FORWARD, OUTPUT, POST_ROUTING = 0, 1, 2, 3, 4
CT_STATUS_DNAT = 1 << 5
CT_STATUS_DYING = 1 << 9
CT_INVALID = 1 << 0
CT_ESTABLISHED = 1 << 1
CT_RELATED = 1 << 2
CT_NEW = 1 << 3
TCP_SYN = 1 << 1
TCP_RST = 1 << 2
TCP_ACK = 1 << 4
VERDICT = 0xFFFFFF00
"""The data type of a verdict map."""

SET_INTERVAL, SET_MAP, SET_TIMEOUT, SET_DYNAMIC = 0x4, 0x8, 0x10, 0x20
TABLE_OWNED = 0x2
END_OF_RANGE = 0x1
ADDRESS_MAX = 0xFFFFFFFF


def be32(number: int) -> bytes:
    """Encode a signed or unsigned number as 32 bits in network byte order."""
    return struct.pack("!I", number & 0xFFFFFFFF)


def type_of(*parts: int) -> int:
    """Combine field types into the type code of a concatenated key, using six bits for each field."""
    number = 0
    for part in parts:
        number = number << 6 | part
    return number


def ipv4(address: str) -> bytes:
    """Encode an address as a register holds it."""
    return socket.inet_aton(address)


def port(number: int) -> bytes:
    """Encode a port as a register holds it: in network byte order, padded to 4 bytes."""
    return struct.pack("!HH", number, 0)


def device_name(name: str) -> bytes:
    """Encode the name of a network device as four registers hold it."""
    return name.encode().ljust(16, b"\0")


def protocol(number: int) -> bytes:
    """Encode a protocol number as a register holds it."""
    return bytes([number, 0, 0, 0])


def verdict_value(code: int, chain: str = "") -> bytes:
    """Encode the verdict of a rule or of a verdict map entry."""
    return nested(2, attr(1, be32(code)), attr(2, chain) if chain else b"")
