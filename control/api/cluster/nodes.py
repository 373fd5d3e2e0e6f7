"""Node labels and annotations: which host a node runs on (a host may run several), and whose kubelet it uses. Pure."""

from knarr.protos.k8s.core_v1_pb2 import Node

MACHINE = "knarr.dev/machine"
"""Node annotation: the address of its host, if other hosts cannot reach the node's own address."""
RELEASE = "knarr.dev/release"
"""Node annotation: the version of knarr that its host runs."""
TUNNEL = "knarr.dev/wireguard"
"""Node annotation: the public key and port of its host, as ``KEY:PORT``, if traffic is encrypted."""
RESTRICTED = "knarr.dev/restricted"
"""Node annotation: its kubelet and proxy need only what the node authorizer grants. A node cannot remove it."""
LEFT = "knarr.dev/left"
"""Node annotation: its host has left the cluster. A node may not delete itself, so a controller deletes it."""
ROOTLESS = "knarr.dev/rootless"
"""Label of a rootless node. Its host does not route packets for its pods, so other nodes use the tunnel."""
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
"""Label of the nodes on control plane hosts, as with kubeadm."""

HOLLOW = "knarr.dev/hollow"
"""Label and taint of nodes that run no containers (``control/hollow``)."""

LEASE_NAMESPACE = "kube-node-lease"
UPGRADE_LEASE = ("kube-system", "knarr-upgrade")
"""Namespace and name of the Lease that a host holds while it is being upgraded."""

VERSION_SUFFIX = "-knarr"
"""The suffix of the version that knarr's kubelets report."""


def runs_knarr_kubelet(node: Node) -> bool:
    """Whether the node runs knarr's kubelet, which speaks gRPC: it reports a knarr version, or no version yet."""
    version = node.status.nodeInfo.kubeletVersion
    return not version or version.endswith(VERSION_SUFFIX)


def is_unrestricted(node: Node) -> bool:
    """Whether the node runs a version of knarr from before the node authorizer."""
    return node.status.nodeInfo.kubeletVersion.endswith(VERSION_SUFFIX) and RESTRICTED not in node.metadata.annotations


def admin_taints(node: Node) -> list[str]:
    """The keys of the taints that administrators have set.

    A node with such taints cannot request its own deletion (``LEFT``), because it could rejoin without them.
    """
    keys = (taint.key for taint in node.spec.taints)
    return [key for key in keys if not key.startswith("node.kubernetes.io/") or key.endswith("/out-of-service")]


def release_of(node: Node) -> str:
    """The version of knarr on the node's host, or the kubelet version for a third-party kubelet.

    Empty for knarr releases that do not report their version.
    """
    return node.metadata.annotations.get(RELEASE) or (
        "" if runs_knarr_kubelet(node) else node.status.nodeInfo.kubeletVersion
    )


def host_address(node: Node) -> str:
    """The address at which other hosts reach the node's host. Empty if the node has not reported one."""
    internal = (address.address for address in node.status.addresses if address.type == "InternalIP")
    return node.metadata.annotations.get(MACHINE) or next(internal, "")
