"""Which control plane a cluster runs, knarr's or Kubernetes' own, and what it offers. Pure.

``Settings.control_plane`` makes the choice. Commands ask it for a feature; only the code that sets a cluster up needs
``is_upstream``.
"""

from dataclasses import dataclass
from enum import Enum

from knarr.ctl.local.state.errors import LocalClusterError


class Feature(Enum):
    """What only knarr's control plane offers. The value is the subject of an error message."""

    GRPC = "the gRPC API"
    REPLICAS = "a cluster with several control planes"
    LATE_RENEWAL = "renewing a node's certificate after it has expired"
    NODE_DEPARTURE = "deleting a node at its own request"


@dataclass(frozen=True)
class ControlPlane:
    """``version`` is that of Kubernetes' programs, such as 1.34.3, if it is known."""

    is_upstream: bool = False
    version: str = ""

    @property
    def name(self) -> str:
        """Its name in messages."""
        return f"Kubernetes {self.version}".strip() if self.is_upstream else "knarr"

    @property
    def features(self) -> frozenset[Feature]:
        """What it offers beyond the Kubernetes API."""
        return frozenset() if self.is_upstream else frozenset(Feature)

    def offers(self, feature: Feature) -> bool:
        """Whether it has ``feature``."""
        return feature in self.features

    def require(self, feature: Feature) -> None:
        """Raise LocalClusterError unless it has ``feature``."""
        if not self.offers(feature):
            raise LocalClusterError(f"{feature.value} needs knarr's API server, but this cluster runs {self.name}")
