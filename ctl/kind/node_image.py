"""The image that ``docker inspect`` reports for a node. Scripts read the version of Kubernetes from its tag."""

from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.nodes import Node
from knarr.ctl.local.state.settings import Settings
from knarr.installation.release import KUBERNETES_MINOR

IMAGE_FILE = "node-image"
"""The name of the file that stores a node's requested image, in the kubelet's directory."""


def version_of(settings: Settings) -> str:
    """Return the version of Kubernetes whose API the cluster serves, such as ``v1.34.3``."""
    return f"v{settings.kubernetes_version or f'{KUBERNETES_MINOR}.0'}"


def image_of(cluster: LocalCluster, node: Node) -> str:
    """Return the image that was requested for a node, or else kind's image for the cluster's version."""
    try:
        return (node.files(cluster.layout).kubelet / IMAGE_FILE).read_text()
    except OSError:
        return f"kindest/node:{version_of(cluster.settings)}"
