"""The networks that exist: their records, and their creation and removal.

A record is written before its bridge is made, and removed before its bridge is. So a bridge without a record is a
leftover, and a record without a bridge, as after a reboot, gets one when a container needs it.
"""

import asyncio
import logging
import secrets
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict
from ipaddress import ip_network
from pathlib import Path

from cri_runtime.engine import stored
from cri_runtime.engine.containers.record import Document
from cri_runtime.engine.errors import BadRequest, Conflict, EngineError, Forbidden, NotFound
from cri_runtime.engine.events import Events
from cri_runtime.engine.networks.bridges import Bridges, choosing
from cri_runtime.engine.networks.definition import (
    NAME,
    OF_PODS,
    PREDEFINED,
    Network,
    define,
    overlap,
    predefined,
    with_gateway,
)
from cri_runtime.engine.runtime import Runtime
from cri_runtime.network.bridge import BridgeNetwork
from cri_runtime.network.errors import AddressTaken, NetworkError
from cri_runtime.network.node import USER_BRIDGES
from cri_runtime.pod import files
from knarr.files import DRAFT_SUFFIX, make_directory, remove_durably, replace_file
from knarr.stored import from_stored

log = logging.getLogger(__name__)


class Catalog:
    """All networks, by name. Operations raise EngineError and OSError."""

    def __init__(self, runtime: Runtime, folder: Path, events: Events) -> None:
        self._runtime, self._folder, self._events = runtime, folder, events
        config = runtime.config
        self.cluster: list[str] = config["cluster_cidr"].split(",")
        """The ranges of the cluster: first that of its pods."""
        if config["pod_cidr"] and not overlap(ip_network(config["pod_cidr"]), [*map(ip_network, self.cluster)]):
            self.cluster.insert(0, config["pod_cidr"])
        self.bridges = Bridges(Path(config["state"]) / USER_BRIDGES, self.cluster)
        self._named = {name: predefined(name) for name in PREDEFINED}
        self.unreadable: list[str] = []
        """The files of damaged records."""
        self._lock = asyncio.Lock()  # held while a bridge is made or removed

    async def load(self) -> None:
        """Read the records, and remove the bridges that have none. Raises UnsupportedVersion."""
        for draft in self._folder.glob(f"*{DRAFT_SUFFIX}"):
            draft.unlink(missing_ok=True)
        for path in self._folder.glob("*.json"):
            try:
                network = from_stored(Network, stored.read(path))
                self._named[network.name] = network
            except stored.DAMAGED as err:
                self.unreadable.append(str(path))
                log.warning("cannot read a network's record", extra={"path": str(path), "cause": repr(err)})
        await self.bridges.remove_strays(self._named.values())

    def all(self) -> list[Network]:
        """All networks, in the order of their names."""
        return [self.find(name) for name in sorted(self._named)]

    def get(self, name: str) -> Network | None:
        """The network with exactly this name."""
        network, config = self._named.get(name), self._runtime.config
        if network and name in OF_PODS and not network.pools and not config["cni_conf_dir"]:
            # The control plane may give the runtime its range at any time.
            cidr = config["pod_cidr"] or files.read(f"{config['root']}/pod-cidr").strip()
            network.pools = [with_gateway({"Subnet": cidr})] if cidr else []
            network.options = {NAME: config["bridge"]}
        return network

    def find(self, name: str) -> Network:
        """The network with this id, this name, or an id that begins so. Raises NotFound, BadRequest."""
        matches = [each.name for each in self._named.values() if name and each.id.startswith(name)]
        if name in self._named and not (len(name) == 64 and matches):
            matches = [name]
        if len(matches) > 1:
            raise BadRequest(f"network {name} is ambiguous ({len(matches)} matches found based on ID prefix)")
        if not matches or (network := self.get(matches[0])) is None:
            raise NotFound(f"network {name} not found")
        return network

    async def create(self, request: Document) -> Network:
        """Create a network with its bridge, from a request in the shape ``definition.REQUEST``."""
        network = define(request, secrets.token_hex(32), time.time_ns())
        async with self._lock:
            if network.name in self._named:
                raise Conflict(f"network with name {network.name} already exists")
            try:
                await self._make_bridge(network)
            except (EngineError, OSError):
                if self._path(network).exists():
                    await self._erase(network)
                raise
            self._named[network.name] = network
        self.announce(network, "create")
        return network

    async def bridge_of(self, network: Network) -> BridgeNetwork:
        """The bridge of a user's network, which is set up now if it is not yet."""
        if bridge := self.bridges.get(network):
            return bridge
        async with self._lock:
            if bridge := self.bridges.get(network):
                return bridge
            if not self.bridges.is_there(network):
                return await self._make_bridge(network)
            with worded():
                return await self.bridges.set_up(network)

    async def _make_bridge(self, network: Network) -> BridgeNetwork:
        async with choosing():
            self.bridges.place(network, (each for each in self._named.values() if not each.is_predefined))
            make_directory(self._folder, 0o700)
            replace_file(self._path(network), stored.encode(asdict(network)), durable=True)
            with worded():
                return await self.bridges.set_up(network)

    async def remove(self, network: Network) -> None:
        """Remove a network that no container uses. From the call on, none can find it."""
        if network.is_predefined:
            raise Forbidden(f"{network.name} is a pre-defined network and cannot be removed")
        del self._named[network.name]
        async with self._lock:
            await self._erase(network)
        self.announce(network, "destroy")

    async def _erase(self, network: Network) -> None:
        remove_durably(self._path(network))
        await self.bridges.remove(network.bridge, network.id)

    def _path(self, network: Network) -> Path:
        return self._folder / f"{network.id}.json"

    def announce(self, network: Network, action: str, **more: str) -> None:
        """Publish an event of a network."""
        self._events.publish("network", action, network.id, {"name": network.name, "type": network.driver, **more})


@contextmanager
def worded() -> Iterator[None]:
    """Raise the errors of a bridge as those of the engine."""
    try:
        yield
    except NetworkError as err:
        raise (Forbidden if isinstance(err, AddressTaken) else EngineError)(str(err)) from err
