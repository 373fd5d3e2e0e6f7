"""Which machine a node is on, since one may play several nodes, and whose kubelet it runs. Pure."""

from protos.k8s.core_v1_pb2 import Node

MACHINE = "knarr.dev/machine"
"""Annotation of a node: the address of its machine, if other machines cannot reach the node's own."""
RELEASE = "knarr.dev/release"
"""Annotation of a node: the version of knarr that its machine runs."""
TUNNEL = "knarr.dev/wireguard"
"""Annotation of a node: the public key of its machine and the port, as ``KEY:PORT``, if traffic is encrypted."""
RESTRICTED = "knarr.dev/restricted"
"""Annotation of a node: its kubelet and proxy need no more than the node authorizer gives. A node cannot remove it."""
LEFT = "knarr.dev/left"
"""Annotation of a node: its machine has left the cluster. A node may not delete itself, so a controller does."""
ROOTLESS = "knarr.dev/rootless"
"""Label of a node that runs without root. Its machine routes no packets for its pods, so others use the tunnel."""
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
"""Label of the nodes whose machines are control planes, as with kubeadm."""

HOLLOW = "knarr.dev/hollow"
"""Label and taint of nodes that run no containers (``control/hollow``)."""

LEASE_NAMESPACE = "kube-node-lease"
UPGRADE_LEASE = ("kube-system", "knarr-upgrade")
"""Namespace and name of the Lease that a machine holds while it is upgraded."""

OURS = "-knarr"
"""The end of the version that our kubelets report."""


def is_ours(node: Node) -> bool:
    """Whether the node's kubelet is ours and speaks gRPC: it has told no version, or one of ours."""
    version = node.status.nodeInfo.kubeletVersion
    return not version or version.endswith(OURS)


def is_unrestricted(node: Node) -> bool:
    """Whether the node runs a version of knarr from before the node authorizer."""
    return node.status.nodeInfo.kubeletVersion.endswith(OURS) and RESTRICTED not in node.metadata.annotations


def administered_taints(node: Node) -> list[str]:
    """The keys of the taints that people have set. A node that has some cannot have itself deleted (``LEFT``), because
    it could come back without them."""
    keys = (taint.key for taint in node.spec.taints)
    return [key for key in keys if not key.startswith("node.kubernetes.io/") or key.endswith("/out-of-service")]


def release_of(node: Node) -> str:
    """The version of knarr that the node's machine runs; that of its kubelet if it is another's. Empty for a version of
    ours that does not tell."""
    return node.metadata.annotations.get(RELEASE) or ("" if is_ours(node) else node.status.nodeInfo.kubeletVersion)


def machine_of(node: Node) -> str:
    """The address at which other machines reach the node's machine. Empty if the node has told none."""
    internal = (address.address for address in node.status.addresses if address.type == "InternalIP")
    return node.metadata.annotations.get(MACHINE) or next(internal, "")
