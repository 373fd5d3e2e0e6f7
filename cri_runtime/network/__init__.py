"""Pod networks: the built-in bridge, and CNI plugins. Both implement ``cri_runtime.network.types.Network``."""

from knarr.cri_runtime.network.bridge import BridgeNetwork
from knarr.cri_runtime.network.cni import CNINetwork
from knarr.cri_runtime.network.types import Attachment, Network, PodIdentity, PortMapping

__all__ = ["Attachment", "BridgeNetwork", "CNINetwork", "Network", "PodIdentity", "PortMapping"]
