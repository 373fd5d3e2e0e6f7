"""The cluster's DNS server. ``records.py`` resolves the cluster's names."""

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager

from knarr.dns import server
from knarr.dns.upstream import PORT, Upstream
from knarr.linux.host_access import HOST_NAMES
from knarr.network.cluster_addresses import addresses
from knarr.proxy.dns.records import Directory, authority, resolve, resolve_route
from knarr.proxy.userspace.redirects import PROTOCOLS, Redirects
from knarr.proxy.userspace.sockets import mark_for_firewall

log = logging.getLogger(__name__)

RETRY_S = 5.0


class Resolver(server.Resolver):
    """Resolves the cluster's names locally, and forwards all other queries to ``upstream``."""

    def __init__(self, zone: str, directory: Directory, upstream: Upstream) -> None:
        super().__init__(upstream, (authority(zone),))
        self.zone = zone
        self.directory = directory
        self.on_extra_name: Callable[[str], None] = lambda _: None
        """A callback that receives each resolved name that is a knarr extension, such as ``host.docker.internal``."""
        self.is_internal: Callable[[str], Awaitable[bool]] | None = None
        """A callback that returns whether an address belongs to a pod that must not reach beyond the cluster."""

    async def may_forward(self, client: str) -> bool:
        """Return whether the queries from the address ``client`` may be sent to upstream servers."""
        return self.is_internal is None or not await self.is_internal(client)

    def find(self, name: str, kind: int) -> server.LookupResult | None:
        """Resolve a cluster name or the hostname of an HTTP route. Return None for any other name."""
        in_cluster = resolve(name, kind, self.zone, self.directory)
        result = in_cluster or resolve_route(name, kind, self.directory)
        if result is not None and (in_cluster is None or name in HOST_NAMES):
            self.on_extra_name(name)
        return result


async def serve(resolver: Resolver, address: str, redirects: Redirects) -> None:
    """Run the DNS server until canceled. If it cannot listen, keep retrying so that the proxy stays up."""
    while True:
        try:
            port = redirects.claim(resolver, address, PORT, PROTOCOLS)
            async with serving(resolver, redirects.to_bind(address), port):
                log.info("cluster DNS is up", extra={"address": address})
                await asyncio.Event().wait()
        except OSError as err:
            log.error("cluster DNS cannot listen", extra={"address": address, "cause": str(err), "retry_s": RETRY_S})
        finally:
            redirects.release(resolver)
        await asyncio.sleep(RETRY_S)


@asynccontextmanager
async def serving(resolver: Resolver, address: str, port: int = PORT) -> AsyncIterator[int]:
    """Serve DNS over UDP and TCP within the block, and yield the port. Raises OSError if the port is in use."""
    tcp, udp = server.bind_sockets(address, port)
    mark_for_firewall(tcp)
    mark_for_firewall(udp)
    addresses().protect(udp)
    async with server.serving(resolver, tcp, udp, addresses().client_of):
        yield tcp.getsockname()[1]
