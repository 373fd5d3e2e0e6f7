"""Keep the endpoints of the ``kubernetes`` Service in sync with the running API servers.

Each API server stores its address under a key with a lease, and builds the endpoints from the keys of all servers. A
server that crashes is removed when its lease expires. A server that shuts down removes itself immediately. The keys and
values use Kubernetes' format, so kube-apiserver can share the store.

Source: Kubernetes' lease endpoint reconciler.
"""

import asyncio
import logging
import time
from collections import defaultdict
from collections.abc import Iterable, Iterator
from ipaddress import ip_address
from typing import Any

from knarr.concurrency.clock import until_tick
from knarr.concurrency.tasks import shielded
from knarr.control.api import errors, meta
from knarr.control.api.codec import MAGIC, DecodeError, from_envelope, to_envelope
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import by_name
from knarr.control.api.meta import ApiObject
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.store.storage import key_of
from knarr.protos.k8s.core_v1_pb2 import Endpoints
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta
from knarr.raftstore.client import Client, prefix_end
from knarr.raftstore.client import errors as etcd_errors

log = logging.getLogger(__name__)

PREFIX = b"/registry/masterleases/"
TTL_S, ROUND_S = 15, 5.0
"""The lifetime of an API server's etcd lease, and the interval between checks for other servers, in seconds."""
STORE_TIMEOUT_S = 10.0
"""If the store does not respond for this many seconds, all watches are closed.

Otherwise clients could not tell that their watches are stale. On a slow host, a response can take several seconds.
"""
WRITE_TRIES = 5
LEAVE_S = 2.0
"""How long a stopping API server tries to remove its address from the endpoints, in seconds."""
ENDPOINTS = by_name("endpoints")
SLICES = by_name("endpointslices")
NAME, NAMESPACE = "kubernetes", "default"
SERVICE_NAME = "kubernetes.io/service-name"
SKIP_MIRROR = "endpointslice.kubernetes.io/skip-mirror"

Address = tuple[str, int]
"""IP address and port of the HTTP API of a server."""


def endpoints_of(servers: Iterable[Address]) -> tuple[Endpoints, dict[str, EndpointSlice]]:
    """Build the Endpoints and the EndpointSlices (by name) for the API servers.

    There is one slice per port and IP family.
    """
    groups: dict[tuple[int, int], list[str]] = defaultdict(list)
    for ip, port in sorted(set(servers)):
        groups[port, ip_address(ip).version].append(ip)
    endpoints = Endpoints(metadata=ObjectMeta(name=NAME, namespace=NAMESPACE, labels={SKIP_MIRROR: "true"}))
    slices: dict[str, EndpointSlice] = {}
    for (port, version), ips in sorted(groups.items()):
        ports = [{"name": "https", "port": port, "protocol": "TCP"}]
        endpoints.subsets.add(addresses=[{"ip": ip} for ip in ips], ports=ports)
        name = f"{NAME}-ipv{version}-{port}" if slices else NAME
        slices[name] = EndpointSlice(
            metadata=ObjectMeta(name=name, namespace=NAMESPACE, labels={SERVICE_NAME: NAME}),
            addressType=f"IPv{version}",
            endpoints=[{"addresses": [ip], "conditions": {"ready": True}} for ip in ips],
            ports=ports,
        )
    return endpoints, slices


class EndpointReconciler:
    """Lists this server as an endpoint of the ``kubernetes`` Service. ``address`` is None if pods cannot reach it."""

    def __init__(self, etcd: Client, registry: Registry, address: Address | None) -> None:
        self._etcd = etcd
        self._registry = registry
        self._address = address
        self._lease = 0
        self._is_leaving = False
        self._last_response_at = time.monotonic()
        """When the store last responded."""

    async def run(self) -> None:
        """Reconcile the endpoints until canceled. Suspend this server's watches while the store is unavailable."""
        feed = self._registry.feed
        while not self._is_leaving:
            await asyncio.sleep(until_tick(ROUND_S))
            try:
                async with asyncio.timeout(STORE_TIMEOUT_S):
                    await self._reconcile()
                feed.resume()
            except (errors.ApiError, etcd_errors.EtcdError, TimeoutError) as err:
                log.info("cannot update the endpoints of the apiservers yet", extra={"cause": str(err)})
                if time.monotonic() - self._last_response_at > STORE_TIMEOUT_S:
                    feed.suspend()

    async def enter(self) -> None:
        """Reconcile the endpoints for the first time. Raises ApiError, EtcdError."""
        if self._address is None and not await self._servers():
            await self._empty()
        await self._reconcile()

    async def _reconcile(self) -> None:
        """Renew the lease on this server's address in the store, and update the endpoints if they are out of date."""
        if self._address is not None and not self._is_leaving:
            await self._renew(self._address)
        await self._write()

    async def leave(self) -> None:
        """Remove this server from the endpoints. If that fails, it is removed when its lease expires."""
        if self._is_leaving:
            return
        self._is_leaving = True
        await shielded(self._withdraw())

    async def _withdraw(self) -> None:
        try:
            async with asyncio.timeout(LEAVE_S):
                if self._lease:
                    await self._etcd.lease_revoke(self._lease)
                    await self._write()
        except (errors.ApiError, etcd_errors.EtcdError, TimeoutError) as err:
            log.info("cannot remove this server from the apiserver endpoints", extra={"cause": str(err)})

    async def _renew(self, address: Address) -> None:
        if self._lease:
            try:
                await self._etcd.lease_keep_alive_once(self._lease)
                self._last_response_at = time.monotonic()
                return
            except etcd_errors.LeaseNotFound:
                log.info("the lease of this apiserver has expired")
        ip, port = address
        own_endpoints = Endpoints(subsets=[{"addresses": [{"ip": ip}], "ports": [{"port": port}]}])
        lease = (await self._etcd.lease_grant(TTL_S)).ID
        await self._etcd.put(PREFIX + f"{ip}:{port}".encode(), to_envelope(own_endpoints), lease)
        self._lease = lease

    async def _servers(self) -> list[Address]:
        response = await self._etcd.range(PREFIX, prefix_end(PREFIX))
        self._last_response_at = time.monotonic()
        return [address for kv in response.kvs for address in _addresses(kv.value)]

    async def _empty(self) -> None:
        """Remove the endpoints that earlier API servers left behind."""
        for kind, part in ((ENDPOINTS, "subsets"), (SLICES, "endpoints")):
            current = self._registry.feed.cache(kind).get(key_of(kind, NAMESPACE, NAME))
            if current is not None and getattr(current, part):
                emptied = meta.copy_of(current)
                emptied.ClearField(part)
                await self._registry.update(emptied)

    async def _write(self) -> None:
        """Update the Endpoints and EndpointSlices if they are out of date."""
        feed = self._registry.feed
        for _ in range(WRITE_TRIES):
            current = {
                (kind, entry.obj.metadata.name): entry.obj
                for kind in (ENDPOINTS, SLICES)
                for entry in feed.cache(kind).items(key_of(kind, NAMESPACE, NAME))
            }
            # Read the servers after the objects, so that a concurrent update causes a conflict and is not overwritten.
            servers = await self._servers()
            try:
                # The last server stays in the endpoints, because it may restart.
                return await self._replace(current, servers) if servers else None
            except errors.AlreadyExists, errors.Conflict, errors.NotFound:
                await feed.reach(await self._registry.revision(), ROUND_S)

    async def _replace(self, current: dict[tuple[Kind, str], Any], servers: list[Address]) -> None:
        """Replace the ``current`` endpoints. Raises AlreadyExists, Conflict or NotFound if they have changed."""
        endpoints, slices = endpoints_of(servers)
        await self._put(ENDPOINTS, current.get((ENDPOINTS, NAME)), endpoints, "subsets")
        for name, endpoint_slice in slices.items():
            await self._put(SLICES, current.get((SLICES, name)), endpoint_slice, "endpoints", "ports", "addressType")
        for kind, name in current:
            if kind is SLICES and name.startswith(f"{NAME}-ipv") and name not in slices:
                await self._registry.delete(SLICES, NAMESPACE, name)

    async def _put[ObjectT: ApiObject](
        self, kind: Kind, current: ObjectT | None, desired: ObjectT, *parts: str
    ) -> None:
        if current is None:
            await self._registry.create(desired)
        elif any(getattr(current, part) != getattr(desired, part) for part in parts) or any(
            current.metadata.labels.get(key) != value for key, value in desired.metadata.labels.items()
        ):  # without SKIP_MIRROR, which early releases did not write, a controller keeps a second slice
            desired.metadata.resourceVersion = current.metadata.resourceVersion
            try:
                await self._registry.update(desired)
            except errors.Invalid:  # a slice cannot change from IPv4 to IPv6 or back
                await self._registry.delete(kind, NAMESPACE, desired.metadata.name)
                await self._registry.create(desired)


def _addresses(value: bytes) -> Iterator[Address]:
    """Yield the addresses in an API server's lease entry.

    The port defaults to 6443, because kube-apiserver omits it.
    """
    try:
        endpoints = from_envelope(value, Endpoints) if value.startswith(MAGIC) else Endpoints()
    except DecodeError:
        return
    for subset in endpoints.subsets:
        port = subset.ports[0].port if subset.ports else 6443
        yield from ((address.ip, port) for address in subset.addresses)
