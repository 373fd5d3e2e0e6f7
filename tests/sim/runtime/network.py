"""The addresses and host ports of a node's pods."""

from collections.abc import Iterable
from ipaddress import ip_network
from types import SimpleNamespace

from sim.runtime.processes import Kernel

from knarr.cri_runtime.network.errors import AddressesExhausted, HostPortTaken, NetworkError
from knarr.cri_runtime.network.hostports import HostPort, plan_host_ports
from knarr.protos.cri import runtime_pb2 as cri


class Network:
    """A pod network. ``addresses`` and ``ports`` say what each sandbox holds, by the sandbox's ID."""

    def __init__(self, kernel: Kernel, cidr: str) -> None:
        self.addresses: dict[str, str] = {}
        self.ports: dict[str, list[HostPort]] = {}
        self._kernel = kernel
        self._range = ip_network(cidr)
        self._free = list(range(2, self._range.num_addresses - 1))  # a released address goes to the end
        self._offsets: dict[str, int] = {}

    def ready(self) -> tuple[bool, str, str]:
        return True, "", ""

    async def assign(self, cidr: str) -> None:
        """Ignore the control plane's range, as a runtime with ``--pod-cidr`` does."""

    async def make_private(self, sandbox_id: str) -> None:
        """Do nothing, because there is no traffic to block."""

    async def attach(self, sandbox_id: str, netns, pod, mappings: Iterable[cri.PortMapping] = ()) -> SimpleNamespace:
        if not self._free:
            raise AddressesExhausted(f"all addresses of {self._range} are taken: remove pods from this node")
        offset = self._offsets[sandbox_id] = self._free.pop(0)
        self.addresses[sandbox_id] = str(self._range[offset])
        try:
            await self.publish(sandbox_id, mappings)
        except NetworkError:
            await self.detach(sandbox_id)
            raise
        return SimpleNamespace(ips=[self.addresses[sandbox_id]])

    async def publish(self, sandbox_id: str, mappings: Iterable[cri.PortMapping]) -> None:
        await self._kernel.work()
        self.ports.pop(sandbox_id, None)
        requested = plan_host_ports(mappings, self.addresses[sandbox_id])
        for port in requested:
            for owner, held in self.ports.items():
                if any(port.key == other.key for other in held):
                    raise HostPortTaken(f"host port {port} belongs to sandbox {owner[:13]}")
        if requested:
            self.ports[sandbox_id] = requested

    async def detach(self, sandbox_id: str, netns=None) -> None:
        await self._kernel.work()
        self.ports.pop(sandbox_id, None)
        if self.addresses.pop(sandbox_id, None):
            self._free.append(self._offsets.pop(sandbox_id))
