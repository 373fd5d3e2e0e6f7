"""The parts of the kernel that the engine uses without the runtime: bridges, host ports, mounts and the freezer."""

import errno
from collections.abc import Iterable
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from ipaddress import ip_network
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from sim.engine.history import History
from sim.runtime.daemon import SimulatedRuntime
from sim.world.process import Process
from sim.world.world import World

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.engine.volumes import Volume
from knarr.cri_runtime.network.bridge import POOLS
from knarr.cri_runtime.network.errors import NetworkError
from knarr.cri_runtime.network.hostports import HostPort, plan_host_ports
from knarr.linux.directories import remove_tree

IMAGE_FILE = "from-image"
"""The file that the image has in the directory of every volume."""


@dataclass
class Device:
    """A bridge in the kernel. It holds the address and the host ports of each endpoint."""

    addresses: dict[str, str] = field(default_factory=dict)
    ports: dict[str, list[HostPort]] = field(default_factory=dict)


class Host:
    """The state that outlives an engine, and the sockets that end with it."""

    version = "v1"
    """The version of cgroups."""

    def __init__(self, world: World, history: History, runtime: SimulatedRuntime) -> None:
        self.world = world
        self.devices: dict[str, Device] = {}
        self.frozen: set[str] = set()
        self.mounted: set[str] = set()
        self._history = history
        self._runtime = runtime
        self._sockets: dict[object, Process] = {}

    def freeze(self, cgroup: str, frozen: bool) -> None:
        (self.frozen.add if frozen else self.frozen.discard)(cgroup)
        for process in self._runtime.kernel.processes.values():
            if process.record.cgroup == cgroup:
                (process.freeze if frozen else process.thaw)()

    def is_frozen(self, cgroup: str) -> bool:
        return cgroup in self.frozen

    def mount(self, volume: Volume) -> None:
        self.mounted.add(volume.name)

    def unmount(self, volume: Volume) -> None:
        if volume.options:
            self.mounted.discard(volume.name)
            for container in self._history.containers.values():
                is_used = container.volume == volume.name and container.process
                self.world.check(not is_used, f"the volume was unmounted while {container.key} was running")

    def fill_volumes(self, layout: object, volumes: Iterable[tuple[str, str]]) -> None:
        for _, directory in volumes:
            self.world.check(not any(Path(directory).iterdir()), "the image was copied into a volume that has files")
            Path(directory, IMAGE_FILE).touch()

    @property
    def sockets(self) -> list[object]:
        """The addresses that the engine has bound. Each is a host port, or the path of a namespace with DNS."""
        return [address for address, owner in self._sockets.items() if owner.is_alive]

    def bind(self, address: object, closers: Any) -> None:
        """Hold an address until the exit stack ``closers`` closes. Raises OSError."""
        if address in self.sockets:
            raise OSError(errno.EADDRINUSE, "Address already in use")
        self._sockets[address] = self.world.running
        closers.callback(self._sockets.pop, address)

    async def serve_dns(self, netns: Path, view: object) -> AsyncExitStack:
        self.bind(netns, stack := AsyncExitStack())
        return stack

    def forwarded_ports(self) -> list[HostPort]:
        """Return the host ports of the pod network and of all bridges."""
        networks = [self._runtime.network, *self.devices.values()]
        return [port for network in networks for ports in network.ports.values() for port in ports]

    def remove_bridge(self, directory: Path) -> None:
        device = self.devices.pop(directory.name, Device())
        self.world.check(not device.addresses, f"the bridge {directory.name} was removed while it had endpoints")
        remove_tree(directory)


class Bridge:
    """Takes the place of ``BridgeNetwork``. Like that class, it changes the kernel in a thread."""

    def __init__(self, host: Host, name: str, pod_cidr: str, directory: Path, user: Any, **_: object) -> None:
        self.table = name
        self._host = host
        self._records = directory / POOLS[0]
        self._subnet = ip_network(user.subnets[0].cidr)

    @property
    def _device(self) -> Device:
        return self._host.devices[self.table]

    async def setup(self) -> None:
        self._records.mkdir(exist_ok=True)
        await in_thread(lambda: self._host.devices.setdefault(self.table, Device()))

    async def aclose(self) -> None:
        await in_thread(lambda: None)

    def addresses_of(self, owner: str) -> list[str]:
        return [self._device.addresses[owner]] if owner in self._device.addresses else []

    async def join(self, owner: str, *_: object, lineage: str) -> SimpleNamespace:
        def allocate() -> None:
            addresses = self._device.addresses
            candidates = (str(self._subnet[offset]) for offset in range(2, 200))
            addresses.setdefault(owner, next(address for address in candidates if address not in addresses.values()))
            (self._records / owner).touch()

        if self._host.world.faults.happens("failed join", 0.12):
            raise NetworkError("simulated fault: failed join")
        await in_thread(allocate)
        return SimpleNamespace(ips=self.addresses_of(owner))

    async def publish(self, owner: str, mappings: Iterable[Any]) -> None:
        ports = plan_host_ports(mappings, self._device.addresses[owner])
        await in_thread(self._device.ports.update, {owner: ports})

    async def detach(self, owner: str) -> None:
        await in_thread(self._release, {owner})

    async def reconcile(self, live: set[str]) -> None:
        await in_thread(lambda: self._release(self._device.addresses.keys() - live))

    def _release(self, owners: set[str]) -> None:
        for owner in owners:
            self._device.addresses.pop(owner, None)
            self._device.ports.pop(owner, None)
            (self._records / owner).unlink(missing_ok=True)
