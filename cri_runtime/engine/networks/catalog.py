"""The store of networks: their records, creation and removal.

A record is written before its bridge is created, and removed before its bridge is removed. A bridge without a record is
therefore an orphan. A record without a bridge, for example after a reboot, gets one when a container needs it.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, replace
from ipaddress import ip_network
from pathlib import Path

from knarr.concurrency.tasks import TaskSet
from knarr.containers.kind import NETWORK as KIND_NETWORK
from knarr.containers.kind.network import ClusterRecord, follow_pointers
from knarr.cri_runtime.engine import stored
from knarr.cri_runtime.engine.errors import BadRequest, Conflict, EngineError, Forbidden, NotFound
from knarr.cri_runtime.engine.events import Events
from knarr.cri_runtime.engine.model.request_types import NetworkCreate
from knarr.cri_runtime.engine.networks.bridges import Bridge, Bridges
from knarr.cri_runtime.engine.networks.definition import (
    MTU,
    NAME,
    POD_NETWORKS,
    PREDEFINED,
    Network,
    from_request,
    overlap,
    predefined,
    with_gateway,
)
from knarr.cri_runtime.engine.runtime import Runtime
from knarr.cri_runtime.network import host_routes
from knarr.cri_runtime.network.assigned_cidr import LAST_RANGE
from knarr.cri_runtime.network.errors import AddressTaken, NetworkError
from knarr.cri_runtime.pod import files
from knarr.linux.firewall.kernel import mtu_of, uplink_mtu
from knarr.storage.files import TEMP_SUFFIX, make_directory, remove_durably, replace_file
from knarr.storage.stored_records import from_stored

log = logging.getLogger(__name__)


class Catalog:
    """All networks, by name. Operations raise EngineError and OSError."""

    def __init__(
        self, runtime: Runtime, directory: Path, events: Events, tasks: TaskSet, bridges: type[Bridges]
    ) -> None:
        self._runtime = runtime
        self._directory = directory
        self._events = events
        config = runtime.config
        self.cluster: list[str] = config["cluster_cidr"].split(",")
        """The cluster's address ranges, starting with the pod range."""
        if config["pod_cidr"] and not overlap(ip_network(config["pod_cidr"]), [*map(ip_network, self.cluster)]):
            self.cluster.insert(0, config["pod_cidr"])
        self.bridges = bridges(Path(config["state"]), self.cluster, tasks)
        set_up_at = Path(config["root"]).stat().st_mtime_ns  # these networks exist since the runtime was set up
        self._by_name = {name: replace(predefined(name), created_at=set_up_at) for name in PREDEFINED}
        self.unreadable: list[str] = []
        """The paths of network records that could not be loaded."""
        self._lock = asyncio.Lock()  # held while a bridge is created or removed

    async def load(self) -> None:
        """Load the stored networks, and remove bridges that belong to no network. Raises UnsupportedVersion."""
        for temporary in self._directory.glob(f"*{TEMP_SUFFIX}"):
            temporary.unlink(missing_ok=True)
        for path in self._directory.glob("*.json"):
            try:
                network = from_stored(Network, stored.read(path))
                self._by_name[network.name] = network
            except stored.DAMAGED as err:
                self.unreadable.append(str(path))
                log.warning("cannot read a network's record", extra={"path": str(path), "cause": repr(err)})
        await self.bridges.remove_orphans(self._by_name.values())

    def all(self) -> list[Network]:
        """All networks, in the order of their names."""
        return [self.find(name) for name in sorted(self._by_name)]

    def get(self, name: str) -> Network | None:
        """The network with exactly this name."""
        network = self._by_name.get(name)
        config = self._runtime.config
        if network and name in POD_NETWORKS and not network.pools and not config["cni_conf_dir"]:
            # The control plane may give the runtime its range at any time.
            cidr = config["pod_cidr"] or files.read(f"{config['root']}/pod-cidr").strip()
            cidr = cidr or files.read(f"{config['root']}/{LAST_RANGE}").strip()
            network.pools = [with_gateway({"Subnet": cidr})] if cidr else []
            mtu = mtu_of(config["bridge"]) or uplink_mtu()
            network.options = {NAME: config["bridge"], MTU: str(mtu)}
        return network

    def find(self, name: str) -> Network:
        """Look up a network by ID, name or ID prefix. Raises NotFound, BadRequest."""
        matches = [network.name for network in self._by_name.values() if name and network.id.startswith(name)]
        if name in self._by_name and not (len(name) == 64 and matches):
            matches = [name]
        if len(matches) > 1:
            raise BadRequest(f"network {name} is ambiguous ({len(matches)} matches found based on ID prefix)")
        if not matches or (network := self.get(matches[0])) is None:
            raise NotFound(f"network {name} not found")
        return network

    def clusters_in(self, network: Network) -> list[ClusterRecord]:
        """Return the running clusters of ``ctl kind`` whose nodes count as members of a network."""
        return follow_pointers(self._directory) if network.name == KIND_NETWORK else []

    async def create(self, request: NetworkCreate) -> Network:
        """Create a network with its bridge."""
        network = from_request(request, secrets.token_hex(32), time.time_ns())
        async with self._lock:
            if network.name in self._by_name:
                raise Conflict(f"network with name {network.name} already exists")
            try:
                await self._create_bridge(network)
            except EngineError, OSError:
                if self._path(network).exists():
                    remove_durably(self._path(network))
                    await self.bridges.remove(network.bridge, network.id)
                raise
            self._by_name[network.name] = network
        self.announce(network, "create")
        return network

    async def bridge_of(self, network: Network) -> Bridge:
        """Return the bridge of a user-defined network, and set it up first if necessary."""
        if bridge := self.bridges.get(network):
            return bridge
        async with self._lock:
            if bridge := self.bridges.get(network):
                return bridge
            if not self.bridges.has_bridge(network):
                return await self._create_bridge(network)
            with translate_network_errors():
                return await self.bridges.set_up(network)

    async def _create_bridge(self, network: Network) -> Bridge:
        outside = await host_routes.ask_forwarder()
        async with self.bridges.lock():
            self.bridges.place(network, (other for other in self._by_name.values() if not other.is_predefined), outside)
            make_directory(self._directory, 0o700)
            replace_file(self._path(network), stored.encode(asdict(network)), durable=True)
            with translate_network_errors():
                return await self.bridges.set_up(network)

    async def remove(self, network: Network) -> None:
        """Remove a network that no container uses. Lookups stop finding it immediately."""
        if network.is_predefined:
            raise Forbidden(f"{network.name} is a pre-defined network and cannot be removed")
        remove_durably(self._path(network))  # before the name is free, or a crash could leave two records with it
        del self._by_name[network.name]
        async with self._lock:
            await self.bridges.remove(network.bridge, network.id)
        self.announce(network, "destroy")

    def _path(self, network: Network) -> Path:
        return self._directory / f"{network.id}.json"

    def announce(self, network: Network, action: str, **extra: str) -> None:
        """Publish a network event."""
        self._events.publish("network", action, network.id, {"name": network.name, "type": network.driver, **extra})


@contextmanager
def translate_network_errors() -> Iterator[None]:
    """Convert the errors of a bridge to engine errors."""
    try:
        yield
    except NetworkError as err:
        raise (Forbidden if isinstance(err, AddressTaken) else EngineError)(str(err)) from err
