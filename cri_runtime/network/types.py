"""The types that the runtime and its network share, and the interface that both networks implement."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol


class PortMapping(Protocol):
    """The shape of CRI's PortMapping message: protocol 0 TCP, 1 UDP, 2 SCTP; host_port 0 maps nothing; an empty
    host_ip means every address of the node."""

    @property
    def protocol(self) -> int:
        """0 TCP, 1 UDP, 2 SCTP."""

    @property
    def container_port(self) -> int:
        """The port inside the pod."""

    @property
    def host_port(self) -> int:
        """The port on the node; 0 maps nothing."""

    @property
    def host_ip(self) -> str:
        """The one address of the node to map; empty for all."""


@dataclass(frozen=True)
class PodIdentity:
    """The Kubernetes identity of a pod, for plugins and logs."""

    namespace: str
    name: str
    uid: str
    annotations: Mapping[str, str] = field(default_factory=dict)
    dns: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """``servers``, ``searches`` and ``options``, if it has its own."""
    lineage: str = ""
    """If not empty, it prefers the address of an earlier pod with the same value."""


@dataclass(frozen=True)
class Attachment:
    """A pod's attachment: its addresses (the first is the pod's IP), and its device's name and MAC."""

    ips: list[str]
    interface: str
    mac: str


@dataclass(frozen=True)
class Subnet:
    """The addresses of a network in one IP version."""

    cidr: str
    gateway: str = ""
    """The node's address; empty for the first of ``cidr``."""
    dynamic: str = ""
    """The part of ``cidr`` from which addresses are allocated automatically; empty for all of it."""
    reserved: tuple[str, ...] = ()
    """Addresses that are never allocated."""


@dataclass(frozen=True)
class UserNetwork:
    """How a network of the container engine differs from the pod network. Other networks reach only its host ports."""

    subnets: tuple[Subnet, ...]
    """The subnet for IPv4, and optionally one for IPv6."""
    is_internal: bool = False
    """No packet is forwarded to or from the network."""
    has_icc: bool = True
    """Its members reach each other."""
    masquerades: bool = True
    admits_clusters: bool = False
    """Whether the nodes and pods of this host's other clusters may connect to its members."""


@dataclass(frozen=True)
class HostNetwork:
    """The host network of a node that has its own network namespace: see ``hostnet.py``."""

    netns: Path
    """Where its network namespace is mounted."""
    address: str
    """The node's address, in the pod CIDR."""
    hostname: str
    kubelet_port: int
    """The port on which the kubelet listens at the bridge's address."""
    api_server: str = ""
    """The ``IP:PORT`` of the host to which port 6443 of the node's address leads, or "" if there is none."""


class Network(Protocol):
    """Gives pods their network. Every method may be repeated after a crash, and converges."""

    is_pod_independent: bool
    """Whether a namespace can be attached before it is known which pod will use it."""

    async def assign(self, pod_cidr: str) -> None:
        """Accept a pod CIDR from the control plane, unless one is configured. Raises NetworkError."""

    async def setup(self) -> None:
        """Create or adopt what all pods share. Raises NetworkError."""

    async def attach(
        self, sandbox_id: str, netns: Path, pod: PodIdentity, port_mappings: Iterable[PortMapping] = ()
    ) -> Attachment:
        """Connect a network namespace. Raises NetworkError, having left nothing behind."""

    async def publish(self, sandbox_id: str, port_mappings: Iterable[PortMapping]) -> None:
        """Replace the host ports of an attached pod, or of one in a :class:`HostNetwork`. Raises NetworkError."""

    async def make_private(self, sandbox_id: str) -> None:
        """Let other hosts reach an attached sandbox only through its host ports. Raises NetworkError."""

    async def detach(self, sandbox_id: str, netns: Path | None = None) -> None:
        """Disconnect a pod and free what it held. Idempotent; the namespace may be gone already."""

    async def reconcile(self, live: set[str]) -> None:
        """Free whatever belongs to no sandbox in ``live``: what a crash left behind."""

    def ready(self) -> tuple[bool, str, str]:
        """CRI's NetworkReady condition: status, reason, message."""

    async def keep(self) -> None:
        """Repair other programs' changes to the pod network, until canceled."""

    async def teardown(self) -> None:
        """Remove what :meth:`setup` created. Call it only when no pods remain."""

    async def aclose(self) -> None:
        """Stop; pods keep their network."""
