"""Builds netlink requests for nftables tables, chains and rules. This module is pure (it does no I/O)."""

import errno
import struct
from collections.abc import Iterable
from dataclasses import replace

from knarr.linux.netlink import (
    NLM_F_APPEND,
    NLM_F_CREATE,
    NLM_F_DUMP,
    Request,
    attr,
    nested,
)
from knarr.linux.nft.values import (
    BATCH_BEGIN,
    BATCH_END,
    DELCHAIN,
    DELRULE,
    DELTABLE,
    GETTABLE,
    NEWCHAIN,
    NEWRULE,
    NEWTABLE,
    NFPROTO_ANY,
    NFPROTO_INET,
    SUBSYSTEM,
    TABLE_OWNED,
    be32,
)


def request(
    message: int,
    flags: int,
    body: bytes,
    what: str,
    tolerated: frozenset[int] = frozenset(),
    family: int = NFPROTO_INET,
) -> Request:
    """Build one nftables message. ``what`` describes it in errors. Errnos in ``tolerated`` count as success."""
    header = struct.pack("=BBH", family, 0, 0)
    return Request(SUBSYSTEM << 8 | message, flags, header + body, what, tolerated)


def in_family(family: int, message: Request) -> Request:
    """Return a copy of an nftables request, with its address family changed from the default ``inet`` to ``family``."""
    if message.body[0] == family:
        return message
    return replace(message, body=bytes([family]) + message.body[1:])


def transaction(requests: Iterable[Request]) -> list[Request]:
    """Wrap ``requests`` into one atomic batch, for one :meth:`Netlink.request`.

    Only the last request asks for an acknowledgement: more than a few hundred would not fit into the socket's buffer.
    The kernel reports errors of all requests.
    """
    *leading, last = requests
    frame = struct.pack("!BBH", 0, 0, SUBSYSTEM)
    begin = Request(BATCH_BEGIN, 0, frame, "begin an nftables transaction", acknowledged=False)
    end = Request(BATCH_END, 0, frame, "end an nftables transaction", acknowledged=False)
    return [begin, *(replace(request, acknowledged=False) for request in leading), last, end]


def add_table(name: str, family: int = NFPROTO_INET, is_temporary: bool = False) -> Request:
    """Create a table if it does not exist.

    A temporary table is removed when the netlink socket closes, and needs Linux 5.12.
    """
    flags = attr(2, be32(TABLE_OWNED)) if is_temporary else b""
    return request(NEWTABLE, NLM_F_CREATE, attr(1, name) + flags, f"add nftables table {name}", family=family)


def delete_table(name: str, tolerated: frozenset[int] = frozenset(), family: int = NFPROTO_INET) -> Request:
    """Delete a table and everything in it."""
    return request(DELTABLE, 0, attr(1, name), f"delete nftables table {name}", tolerated, family)


def get_table(name: str) -> Request:
    """Look up a table. There is no response if it does not exist."""
    return request(GETTABLE, 0, attr(1, name), f"look up nftables table {name}", frozenset({errno.ENOENT}))


def add_base_chain(table: str, name: str, kind: str, hook: int, priority: int, family: int = NFPROTO_INET) -> Request:
    """Create a base chain that is attached to a netfilter hook. ``kind`` is ``nat`` or ``filter``."""
    hook_attr = nested(4, attr(1, be32(hook)), attr(2, be32(priority)))
    body = attr(1, table) + attr(3, name) + hook_attr + attr(7, kind)
    return request(NEWCHAIN, NLM_F_CREATE, body, f"add nftables chain {name}", family=family)


def add_chain(table: str, name: str) -> Request:
    """Create a regular chain, which rules jump to."""
    return request(NEWCHAIN, NLM_F_CREATE, attr(1, table) + attr(3, name), f"add nftables chain {name}")


def add_rule(table: str, chain: str, *expressions: bytes) -> Request:
    """Append a rule."""
    encoded = nested(4, *(attr(1 | 0x8000, expression) for expression in expressions))
    return request(NEWRULE, NLM_F_CREATE | 0x800, attr(1, table) + attr(2, chain) + encoded, f"add a rule to {chain}")


def insert_rule(
    family: int,
    table: str,
    chain: str,
    expressions: Iterable[bytes],
    userdata: bytes = b"",
    before: int = 0,
    xt_protocol: int = 0,
) -> Request:
    """Add a rule to a chain of any family: before the rule with the handle ``before``, or at the end if that is 0.

    An iptables match that is specific to a protocol needs its number as ``xt_protocol``.
    """
    encoded = nested(4, *(attr(1 | 0x8000, expression) for expression in expressions))
    body = attr(1, table) + attr(2, chain) + encoded
    body += nested(5, attr(1, be32(xt_protocol)), attr(2, be32(0))) if xt_protocol else b""
    body += attr(6, struct.pack("!Q", before)) if before else b""
    body += attr(7, userdata) if userdata else b""
    flags = NLM_F_CREATE | (0 if before else NLM_F_APPEND)
    return request(NEWRULE, flags, body, f"add a rule to chain {chain} of table {table}", family=family)


def comment(text: str) -> bytes:
    """Encode a rule comment in the user data format of ``nft``."""
    encoded = text.encode() + b"\0"
    return bytes([0, len(encoded)]) + encoded


def delete_rule(family: int, table: str, chain: str, handle: int) -> Request:
    """Delete one rule."""
    body = attr(1, table) + attr(2, chain) + attr(3, struct.pack("!Q", handle))
    return request(DELRULE, 0, body, f"delete a rule of chain {chain} of table {table}", family=family)


def dump(message: int, family: int = NFPROTO_ANY, table: str = "") -> Request:
    """List all tables (GETTABLE), all chains (GETCHAIN) or the rules of one ``table`` (GETRULE)."""
    return request(message, NLM_F_DUMP, attr(1, table) if table else b"", "list the packet filter", family=family)


def flush_chain(table: str, name: str) -> Request:
    """Delete all rules of a chain."""
    return request(DELRULE, 0, attr(1, table) + attr(2, name), f"flush nftables chain {name}")


def delete_chain(table: str, name: str) -> Request:
    """Delete a chain with its rules. Fails with EBUSY while something jumps to it."""
    return request(DELCHAIN, 0, attr(1, table) + attr(3, name), f"delete nftables chain {name}")
