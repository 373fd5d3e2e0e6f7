"""The interface and data types shared by the built-in bridge network and the CNI network."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Protocol


class PortMapping(Protocol):
    """The fields of CRI's PortMapping message."""

    @property
    def protocol(self) -> int:
        """The protocol, where 0 is TCP, 1 is UDP and 2 is SCTP."""

    @property
    def container_port(self) -> int:
        """The port inside the pod."""

    @property
    def host_port(self) -> int:
        """The port on the node, or 0 if the container port is not published."""

    @property
    def host_ip(self) -> str:
        """The node address to publish the port on, or an empty string for all addresses."""


@dataclass(frozen=True)
class PodIdentity:
    """The Kubernetes identity of a pod, for plugins and logs."""

    namespace: str
    name: str
    uid: str
    annotations: Mapping[str, str] = field(default_factory=dict)
    dns: Mapping[str, Sequence[str]] = field(default_factory=dict)
    """The pod's DNS settings, if any, under the keys ``servers``, ``searches`` and ``options``."""
    lineage: str = ""
    """An optional key that lets this pod reuse the IP address of an earlier pod with the same key."""
    is_internal: bool = False
    """Whether the pod gets routes only to the cluster's ranges, instead of a default route."""


@dataclass(frozen=True)
class Attachment:
    """A pod's IP addresses (primary address first), and the name and MAC address of its network interface."""

    ips: list[str]
    interface: str
    mac: str


@dataclass(frozen=True)
class Subnet:
    """An IPv4 or IPv6 subnet of a Docker network."""

    cidr: str
    gateway: str = ""
    """The gateway address. If empty, the subnet's first host address is used."""
    dynamic: str = ""
    """The range from which addresses are allocated automatically. If empty, the whole subnet is used."""
    reserved: tuple[str, ...] = ()
    """Addresses that are never allocated."""


@dataclass(frozen=True)
class UserNetwork:
    """The settings of a user-defined Docker network."""

    subnets: tuple[Subnet, ...]
    """The subnet for IPv4, and optionally one for IPv6."""
    is_internal: bool = False
    """Whether all traffic to and from other networks is blocked."""
    has_icc: bool = True
    """Whether containers in this network may connect to each other (inter-container communication)."""
    masquerades: bool = True
    admits_clusters: bool = False
    """Whether the nodes and pods of this host's other clusters may connect to containers in this network."""


@dataclass(frozen=True)
class HostNetwork:
    """The settings of the separate network namespace in which a node's hostNetwork pods run."""

    netns: Path
    """The path at which the network namespace is mounted."""
    address: str
    """The node's address, in the pod CIDR."""
    hostname: str
    kubelet_port: int
    """The port on which the kubelet listens at the bridge's address."""
    api_server: str = ""
    """The ``IP:PORT`` to which the node's port 6443 is forwarded, or an empty string to forward nothing."""


class Network(Protocol):
    """The interface of a pod network. Every method can safely be repeated after a crash."""

    is_pod_independent: bool
    """Whether a namespace can be attached before it is known which pod will use it."""

    async def assign(self, pod_cidr: str) -> None:
        """Accept a pod CIDR from the control plane, unless one is configured. Raises NetworkError."""

    async def setup(self) -> None:
        """Create or reuse the resources that all pods share. Raises NetworkError."""

    async def attach(
        self, sandbox_id: str, netns: Path, pod: PodIdentity, port_mappings: Iterable[PortMapping] = ()
    ) -> Attachment:
        """Connect a pod's network namespace. On failure, roll back and raise NetworkError."""

    async def publish(self, sandbox_id: str, port_mappings: Iterable[PortMapping]) -> None:
        """Replace a pod's host ports. Raises NetworkError."""

    async def make_private(self, sandbox_id: str) -> None:
        """Let other hosts reach an attached sandbox only through its host ports. Raises NetworkError."""

    async def detach(self, sandbox_id: str, netns: Path | None = None) -> None:
        """Disconnect a pod and free its network resources. This is idempotent, and works if the namespace is gone."""

    async def reconcile(self, live: set[str]) -> None:
        """Free the network resources of all sandboxes that are not in ``live``, for example after a crash."""

    def ready(self) -> tuple[bool, str, str]:
        """Return the status, reason and message of CRI's NetworkReady condition."""

    async def keep(self) -> None:
        """Repair other programs' changes to the pod network, until canceled."""

    async def teardown(self) -> None:
        """Remove what :meth:`setup` created. Call it only when no pods remain."""

    async def aclose(self) -> None:
        """Release this object's resources, without disconnecting any pods."""
