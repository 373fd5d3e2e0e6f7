"""The labels and annotations that knarr sets on nodes, and helpers to read them.

This module is pure (it does no I/O).
"""

from knarr.protos.k8s.core_v1_pb2 import Node

MACHINE = "knarr.dev/machine"
"""The node annotation with the host's address. It is set if other hosts cannot reach the node's own address."""
RELEASE = "knarr.dev/release"
"""The node annotation with the knarr version that the host runs."""
TUNNEL = "knarr.dev/wireguard"
"""The node annotation with the host's WireGuard public key and port, as ``KEY:PORT``, if traffic is encrypted."""
LEFT = "knarr.dev/left"
"""The annotation that marks a node whose host has left the cluster.

A controller then deletes the Node, because a node may not delete itself.
"""
POLICY_OBSTACLE = "knarr.dev/policy-obstacle"
"""The node annotation in which the kubelet says why its host cannot enforce NetworkPolicies."""
ALLOW_UNENFORCED = "knarr.dev/allow-unenforced-policies"
"""The node annotation that a user sets to allow new NetworkPolicies even though the node cannot enforce them."""
ROOTLESS = "knarr.dev/rootless"
"""The label of a rootless node. Its host cannot route pod traffic, so other nodes reach its pods through a tunnel."""
CONTROL_PLANE = "node-role.kubernetes.io/control-plane"
"""Label of the nodes on control plane hosts, as with kubeadm."""
NVIDIA_PRESENT = "nvidia.com/gpu.present"
"""The label of a node that has an NVIDIA GPU, as NVIDIA's GPU Operator sets it."""

HOLLOW = "knarr.dev/hollow"
"""Label and taint of nodes that run no containers (``control/hollow``)."""

LEASE_NAMESPACE = "kube-node-lease"
UPGRADE_LEASE = ("kube-system", "knarr-upgrade")
"""Namespace and name of the Lease that a host holds while it is being upgraded."""

VERSION_SUFFIX = "-knarr"
"""The suffix of the version that knarr's kubelets report."""


def runs_knarr_kubelet(node: Node) -> bool:
    """Return whether the node runs knarr's kubelet. Also return True if the node has not reported a version yet."""
    version = node.status.nodeInfo.kubeletVersion
    return not version or version.endswith(VERSION_SUFFIX)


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
