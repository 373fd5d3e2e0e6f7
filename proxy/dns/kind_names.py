"""Lets the pods of a named cluster resolve the containers in the Docker network ``kind``, and other clusters' nodes."""

import asyncio
import time
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from dnslib import QTYPE, RR, A, DNSRecord

from knarr.containers.kind import NETWORK, differences
from knarr.containers.kind.network import (
    RECORD,
    ClusterRecord,
    Container,
    address_in_network,
    find_member,
    list_containers,
    read_records,
)
from knarr.dns.upstream import Upstream

TTL_S = 5
CACHE_S = 1.0
"""How long to cache the Docker network's member list, so that a burst of DNS queries needs only one request."""
TIMEOUT_S = 2.0
"""How long a query may wait for Docker. Clients usually give up after five seconds."""


class KindUpstream(Upstream):
    """Answers queries for the members of the network ``kind``, and forwards all others, as Docker's DNS server does.

    ``state_dir`` is the directory of the proxy's own cluster. Those of the other named clusters are beside it.
    """

    def __init__(self, resolv_conf: Path, exclude: Sequence[str], state_dir: Path) -> None:
        super().__init__(resolv_conf, exclude)
        self._state_dir = state_dir
        self._own = next(iter(read_records([state_dir / RECORD])), ClusterRecord({}, is_routed=False))
        self._lock = asyncio.Lock()
        self._expires_at = 0.0
        self._containers: list[Container] = []
        self._nodes: dict[str, str] = {}

    async def resolve(self, query: bytes, tcp: bool = False) -> bytes:
        """Return the response to a query. Raises NoResponse."""
        request = DNSRecord.parse(query)
        name = str(request.q.qname).rstrip(".").lower()
        address = await self._find_address(name)
        if not address:
            return await super().resolve(query, tcp)
        if not self._own.is_routed and address not in self._own.addresses.values():
            text = f"a pod has looked up {name}, but without root, pods cannot reach the Docker network {NETWORK}"
            with suppress(OSError):
                differences.record(self._state_dir / "kubelet", [text])
            return await super().resolve(query, tcp)
        reply = request.reply(ra=1, aa=1)
        if request.q.qtype == QTYPE.A:
            reply.add_answer(RR(request.q.qname, QTYPE.A, ttl=TTL_S, rdata=A(address)))
        return bytes(reply.pack())

    async def _find_address(self, name: str) -> str:
        async with self._lock:
            if time.monotonic() >= self._expires_at:
                await self._list_members()
                self._expires_at = time.monotonic() + CACHE_S
        if container := find_member(self._containers, name):
            return address_in_network(container)
        return self._nodes.get(name.removesuffix(f".{NETWORK}"), "")

    async def _list_members(self) -> None:
        clusters = read_records(self._state_dir.parent.glob(f"*/{RECORD}"))
        self._nodes = {node: address for cluster in clusters for node, address in cluster.addresses.items()}
        if self._own.docker_socket:
            self._containers = await list_containers(Path(self._own.docker_socket), TIMEOUT_S)
