"""The nodes of a local cluster, all on this host. Each has its own runtime, kubelet, bridge and address. Pure.

The first node has the name, the address and the network of the host. Each other node has a host network of its
own (``cri_runtime/network/hostnet.py``) with the last address of its pod CIDR, and its files are in ``X/nodes/NAME``.
The kernel routes between the bridges, and one proxy serves all nodes.
"""

from dataclasses import dataclass

from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings


@dataclass(frozen=True)
class Node:
    """``mark`` is the suffix in the names of a node's components, certificates and devices; empty for the first
    node. ``pod_cidr`` is empty if the control plane on another host chooses it."""

    name: str
    ip: str
    mark: str
    bridge: str
    pod_cidr: str

    @property
    def number(self) -> int:
        """Its position among the nodes of this host, counted from 1."""
        return int(self.mark.removeprefix("-") or 1)

    @property
    def kubelet(self) -> str:
        """The name of its kubelet."""
        return f"kubelet{self.mark}"

    @property
    def runtime(self) -> str:
        """The name of its runtime."""
        return f"cri_runtime{self.mark}"

    @property
    def listen_ip(self) -> str:
        """The address on which its kubelet listens. For an additional node it is that of the bridge, to which the
        runtime forwards the kubelet's port."""
        return self.pod_cidr.replace(".0/24", ".1") if self.mark else self.ip

    def files(self, layout: Layout) -> Layout:
        """The paths of this node's files in the cluster of ``layout``."""
        return Layout(layout.state_dir / "nodes" / self.name) if self.mark else layout


def nodes(settings: Settings) -> list[Node]:
    """All nodes in order."""
    cidr = settings.external_runtime_cidr if settings.runtime else settings.pod_cidr
    cidr = cidr if settings.is_founding_host and not settings.restored else ""
    first = Node(settings.node_name, settings.node_ip, "", settings.bridge, cidr)
    return [first, *(_additional_node(settings, number) for number in range(2, settings.nodes + 1))]


def _additional_node(settings: Settings, number: int) -> Node:
    name, mark = f"{settings.node_name}-{number}", f"-{number}"
    network = settings.pod_cidr.removesuffix(".0.0/24")
    return Node(
        name=name,
        ip=f"{network}.{number - 1}.254",
        mark=mark,
        bridge=settings.bridge + mark,
        pod_cidr=f"{network}.{number - 1}.0/24",
    )
