"""The nodes of a local cluster, all on this machine. Each has its own runtime, kubelet, bridge and address. Pure.

The first node has the name and address of the machine. The others have the addresses of their bridges, and their files
are in ``X/nodes/NAME``. The kernel routes between the bridges, and one proxy serves all nodes.
"""

from dataclasses import dataclass

from ctl.local.state.layout import Layout
from ctl.local.state.settings import Settings


@dataclass(frozen=True)
class Node:
    """``mark`` is the suffix in the names of a node's components, certificates and devices; empty for the first
    node. ``pod_cidr`` is empty if the control plane on another machine chooses it."""

    name: str
    ip: str
    mark: str
    bridge: str
    pod_cidr: str

    @property
    def kubelet(self) -> str:
        """The name of its kubelet."""
        return f"kubelet{self.mark}"

    @property
    def runtime(self) -> str:
        """The name of its runtime."""
        return f"cri_runtime{self.mark}"

    def files(self, layout: Layout) -> Layout:
        """The paths of this node's files in the cluster of ``layout``."""
        return Layout(layout.state_dir / "nodes" / self.name) if self.mark else layout


def nodes(settings: Settings) -> list[Node]:
    """All nodes in order."""
    cidr = settings.far_cidr if settings.runtime else settings.pod_cidr
    cidr = cidr if settings.began_here and not settings.restored else ""
    first = Node(settings.node_name, settings.node_ip, "", settings.bridge, cidr)
    return [first, *(_further(settings, number) for number in range(2, settings.nodes + 1))]


def _further(settings: Settings, number: int) -> Node:
    name, mark = f"{settings.node_name}-{number}", f"-{number}"
    network = settings.pod_cidr.removesuffix(".0.0/24")
    return Node(
        name=name,
        ip=f"{network}.{number - 1}.1",
        mark=mark,
        bridge=settings.bridge + mark,
        pod_cidr=f"{network}.{number - 1}.0/24",
    )
