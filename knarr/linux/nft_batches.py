"""Sends nftables updates of any size.

A transaction must fit into the socket's send buffer. Without real root, ``net.core.wmem_max`` limits that buffer, on
many hosts to 416 KiB.
"""

from collections.abc import Iterable, Sequence

from knarr.linux import nft
from knarr.linux.netlink import Netlink, Request, size_of

FRAME_BYTES = 64
"""Room for the two messages that begin and end a transaction."""


def commit(kernel: Netlink, groups: Iterable[Sequence[Request]]) -> None:
    """Apply the requests in order, in one transaction if they fit, and otherwise in several. Raises NetlinkError.

    A group is never split. The caller must order the groups so that the rules are safe after each of them.
    """
    sized = [(group, sum(map(size_of, group))) for group in groups if group]
    room = kernel.make_room(FRAME_BYTES + sum(size for _, size in sized)) - FRAME_BYTES
    batch: list[Request] = []
    used = 0
    for group, size in sized:
        if batch and used + size > room:
            kernel.request(*nft.transaction(batch))
            batch = []
            used = 0
        batch += group
        used += size
    if batch:
        kernel.request(*nft.transaction(batch))


def commit_each(kernel: Netlink, requests: Iterable[Request]) -> None:
    """Like :func:`commit`, for requests between any two of which a transaction may end."""
    commit(kernel, ([request] for request in requests))
