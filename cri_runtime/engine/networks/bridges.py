"""The bridges of user-defined networks on this host: subnet allocation, creation, repair and removal.

Each is a :class:`BridgeNetwork` with its records in a directory under the runtime's ``--state``. The runtime's teardown
finds the bridges through these directories.
"""

import asyncio
import fcntl
import socket
from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from ipaddress import ip_address, ip_network
from pathlib import Path
from typing import Protocol

from knarr.concurrency.tasks import TaskSet, in_thread
from knarr.cri_runtime.engine.errors import Conflict, Forbidden, NotFound, Unsupported
from knarr.cri_runtime.engine.model.docker_types import Endpoint
from knarr.cri_runtime.engine.networks.definition import Network, Pool, free_subnet, overlap, try_parse, with_gateway
from knarr.cri_runtime.linux.links import Address, Prefix
from knarr.cri_runtime.network import host_routes
from knarr.cri_runtime.network.bridge import POOLS, BridgeNetwork
from knarr.cri_runtime.network.bridge_repair import repair_forever
from knarr.cri_runtime.network.node import USER_BRIDGES, remove_user_bridge
from knarr.cri_runtime.network.types import Attachment, PortMapping
from knarr.cri_runtime.pod.isolation import isolation
from knarr.linux import forwarding, locks, resolver


class Bridge(Protocol):
    """The interface of a user-defined network. See :class:`BridgeNetwork` for the details of each method."""

    async def join(
        self, owner: str, netns: Path, requested: Sequence[Address], interface: str, *, lineage: str
    ) -> Attachment:
        """Connect a container."""

    async def publish(self, sandbox_id: str, port_mappings: Iterable[PortMapping]) -> None:
        """Replace the list of ports that are forwarded from the host to a container."""

    async def detach(self, sandbox_id: str) -> None:
        """Disconnect a container."""

    async def reconcile(self, live: set[str]) -> None:
        """Disconnect the containers that are not in ``live``."""

    def addresses_of(self, owner: str) -> list[str]:
        """Return the IP addresses of a container."""


class Bridges:
    """Manages the Linux bridges of user-defined networks.

    ``state`` is the runtime's state directory, and ``cluster`` lists the pod and service CIDRs.
    """

    def __init__(self, state: Path, cluster: list[str], tasks: TaskSet) -> None:
        self._tasks = tasks
        self._directory = state / USER_BRIDGES
        self._cluster = cluster
        self._active: dict[str, Bridge] = {}
        self._watched: dict[str, BridgeNetwork] = {}  # the same bridges, by the name of their table
        self._watcher: asyncio.Task[None] | None = None

    def check(self, endpoint: Endpoint) -> None:
        """Raise Unsupported if this node cannot apply an endpoint's settings.

        This implementation does nothing, because Linux bridges support all settings.
        """

    def lock(self) -> AbstractAsyncContextManager[None]:
        """Return the lock to hold while choosing a network's subnet and setting the network up."""
        return allocation_lock()

    def get(self, network: Network) -> Bridge | None:
        """The network's bridge, if it is set up."""
        return self._active.get(network.id)

    def has_bridge(self, network: Network) -> bool:
        """Whether an engine has created the network's bridge, and it still exists."""
        return (self._directory / network.bridge).exists() and _exists(network.bridge)

    def has_members(self, network: Network) -> bool:
        """Whether any IP address is recorded as allocated on the network's bridge."""
        return not network.is_predefined and any((self._directory / network.bridge).glob(f"{POOLS[0]}/*"))

    def place(self, network: Network, others: Iterable[Network], outside: Iterable[Prefix]) -> None:
        """Choose a new network's subnets. Subnets that the user has specified are kept, and are checked for conflicts.

        ``outside`` lists the host's routes, which are not visible in a rootless cluster's network namespace. The bridge
        must not exist yet, and the caller must hold :meth:`lock`. Raises EngineError.
        """
        others = [other for other in others if other is not network]
        if _exists(network.bridge) or any(other.bridge == network.bridge for other in others):
            raise Conflict(f"cannot create network {network.name}: the device name {network.bridge} is in use")
        versions = {*network.automatic, *(subnet.version for subnet in network.subnets)}
        if 6 in versions and not _has_ipv6():
            raise Unsupported(f"network {network.name} needs IPv6, which is disabled on this host")
        routes = host_routes.read()
        used = [*map(ip_network, self._cluster), *(subnet for other in others for subnet in other.subnets)]
        used += [route.destination for route in routes if route.is_connected]
        # Only automatic subnets avoid routes and name servers.
        avoided = [*used, *outside, *(route.destination for route in routes)]
        servers = (try_parse(ip_address, server) for server in resolver.servers(isolation().resolv_conf().text))
        avoided += map(ip_network, filter(None, servers))
        pools: dict[int, Pool] = {ip_network(pool["Subnet"]).version: pool for pool in network.pools}
        for version in versions:
            subnet = ip_network(pools[version]["Subnet"]) if version in pools else None
            if subnet and version not in network.automatic:
                if other := overlap(subnet, used):
                    text = "Pool overlaps with other one on this address space"
                    raise Forbidden(f"invalid pool request: {text}: {subnet} of network {network.name}, and {other}")
            elif subnet is None or overlap(subnet, avoided):
                try:
                    pools[version] = with_gateway({"Subnet": str(free_subnet(version, network.id, avoided))})
                except NotFound:  # if a VPN routes all private ranges, an existing network keeps its subnet
                    if subnet is None or overlap(subnet, used):
                        raise
        network.pools = [pools[version] for version in sorted(pools)]

    async def set_up(self, network: Network) -> Bridge:
        """Create or adopt a network's bridge, and monitor it for changes to repair. Raises NetworkError, OSError."""
        directory = self._directory / network.bridge
        directory.mkdir(parents=True, exist_ok=True)
        bridge = BridgeNetwork(
            network.bridge, "", directory, cluster_cidrs=self._cluster, mtu=network.mtu, user=network.kernel
        )
        try:
            await bridge.setup()
        except BaseException:
            await bridge.aclose()
            raise
        self._active[network.id] = self._watched[bridge.table] = bridge
        if self._watcher is None or self._watcher.done():
            self._watcher = self._tasks.start(repair_forever(self._watched), name="keep bridges")
        return bridge

    async def remove(self, name: str, id: str = "") -> None:
        """Remove the bridge ``name`` of the network ``id``, if this engine owns it. Raises OSError."""
        await self._close(id)
        if (self._directory / name).exists():
            await in_thread(remove_user_bridge, self._directory / name)

    async def remove_orphans(self, networks: Iterable[Network]) -> None:
        """Remove the bridges of networks whose creation or removal was interrupted. Raises OSError."""
        for name in {path.name for path in self._directory.glob("*")} - {network.bridge for network in networks}:
            await self.remove(name)

    async def _close(self, id: str) -> None:
        if bridge := self._active.pop(id, None):
            table = next(table for table, watched in self._watched.items() if watched is bridge)
            await self._watched.pop(table).aclose()


@asynccontextmanager
async def allocation_lock() -> AsyncIterator[None]:
    """Block subnet allocation by other engines on this host until the new subnets are visible on a bridge."""
    with locks.open_lock(locks.ALLOCATION) as file:
        await asyncio.to_thread(fcntl.flock, file, fcntl.LOCK_EX)
        yield


def _exists(device: str) -> bool:
    try:
        return bool(socket.if_nametoindex(device))
    except OSError:
        return False


def _has_ipv6() -> bool:
    disabled = forwarding.IPV6.devices / "default/disable_ipv6"
    return disabled.exists() and disabled.read_text().strip() == "0"
