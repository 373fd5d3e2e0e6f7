"""Computes the name, address and bridge of each node that runs on this host.

The first node uses the host's network, unless ``--node-networks`` is set. Every other node has its own network
namespace (``cri_runtime/network/hostnet.py``), and a directory below ``nodes/``. Each node has a runtime and a kubelet,
and one proxy serves them all. This module is pure (it does no I/O).
"""

from dataclasses import dataclass
from pathlib import Path

from knarr.containers.node_files import NodeFiles
from knarr.ctl.local.state.isolation import Isolation
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.ranges import address_in
from knarr.ctl.local.state.settings import Settings
lazy from knarr.control.api.cluster.nodes import CONTROL_PLANE

NODE_ADDRESS = 254
"""The last octet of a simulated node's own IP address within its pod CIDR."""


@dataclass(frozen=True)
class Node:
    """A node that runs on this host.

    ``mark`` is a suffix such as "-2" for the node's component and device names, and is empty for the first node.
    ``pod_cidr`` is empty if the control plane assigns the range.
    """

    name: str
    ip: str
    mark: str
    bridge: str
    pod_cidr: str
    has_own_network: bool = False
    directory: str = ""
    """The node's subdirectory in ``nodes/``. It is empty for the first node, which uses the state directory itself."""
    isolation: Isolation = Isolation()  # noqa: RUF009 - it has no state

    @property
    def number(self) -> int:
        """The node's position on this host, counted from 1."""
        return int(self.mark.removeprefix("-") or 1)

    @property
    def kubelet(self) -> str:
        """The component name of the node's kubelet."""
        return f"kubelet{self.mark}"

    @property
    def runtime(self) -> str:
        """The component name of the node's container runtime."""
        return f"cri_runtime{self.mark}"

    @property
    def engine(self) -> str:
        """The name of the node's container engine in ``ctl status``."""
        return f"engine{self.mark}"

    @property
    def listen_ip(self) -> str:
        """The IP address on which the kubelet listens.

        For a node with its own network, this is the bridge's address, or with ptrace the address that stands for it.
        """
        if not self.has_own_network:
            return self.ip
        return self.isolation.address_on_host(address_in(self.pod_cidr, 1))

    def files(self, layout: Layout) -> Layout:
        """The paths of this node's files in the cluster of ``layout``."""
        return Layout(layout.state_dir / "nodes" / self.directory) if self.directory else layout


def nodes(settings: Settings) -> list[Node]:
    """Return all nodes that run on this host, in order."""
    cidr = settings.external_runtime_cidr if settings.runtime else settings.pod_cidr
    # These nodes get their range from the API server. However, on a host without a network, the API server listens on
    # the bridge of that range, so the node cannot wait for it.
    is_assigned = (settings.restored or not settings.is_founding_host) and settings.ip_for_pods == settings.node_ip
    if is_assigned and settings.isolation.has_bridges and not settings.node_networks:
        cidr = ""
    address = address_in(cidr, NODE_ADDRESS) if settings.node_networks else settings.node_ip
    first = Node(settings.node_name, address, "", settings.bridge, cidr, settings.node_networks, "", settings.isolation)
    return [first, *(_additional_node(settings, number) for number in range(2, settings.nodes + 1))]


def _additional_node(settings: Settings, number: int) -> Node:
    mark = f"-{number}"
    pod_cidr = settings.node_range(number - 1)
    chosen_name = settings.spec_of(number).name
    default_name = settings.node_name + mark
    return Node(
        name=chosen_name or default_name,
        ip=address_in(pod_cidr, NODE_ADDRESS),
        mark=mark,
        bridge=settings.bridge + mark,
        pod_cidr=pod_cidr,
        has_own_network=True,
        directory=str(number) if chosen_name else default_name,  # a long name may not fit into the path of a socket
        isolation=settings.isolation,
    )


def gpu_shares_of(settings: Settings, node: Node) -> int:
    """Return how many pods of ``node`` may share each GPU, or 0 if the node must not offer the host's GPUs.

    Only one node offers them, or else pods on different nodes would get the same GPU. It is the first node without the
    taint of a control plane. An external runtime cannot resolve the names of the GPUs that knarr has discovered.
    """
    numbers = range(1, settings.nodes + 1)
    workers = (n for n in numbers if all(key != CONTROL_PLANE for key, _ in settings.spec_of(n).taints))
    return settings.gpu_shares if node.number == next(workers, None) and not settings.runtime else 0


def own_files(layout: Layout, settings: Settings, node: Node) -> NodeFiles:
    """The directory tree and the mounts that a node has with ``--node-files``."""
    files = node.files(layout)
    socket = Path(settings.runtime.removeprefix("unix://")) if settings.runtime else files.runtime_socket
    return NodeFiles.of(files.kubelet, socket, settings.spec_of(node.number).mounts)
