"""Which control plane a cluster runs, knarr's or Kubernetes' own. Pure.

``Settings.control_plane`` makes the choice, and other code asks its result. Only knarr's control plane has the gRPC
API, can be replicated, renews expired certificates of nodes, and lets a node delete itself.
"""

from dataclasses import dataclass

from knarr.ctl.local.state.errors import LocalClusterError


@dataclass(frozen=True)
class ControlPlane:
    """``is_upstream``: it is Kubernetes' own. ``version`` is that of its programs, such as 1.34.3, if it is known."""

    is_upstream: bool = False
    version: str = ""
    directory: str = ""
    """The directory of Kubernetes' programs, if this host runs them."""

    @property
    def name(self) -> str:
        """Its name in messages."""
        return f"Kubernetes {self.version}".strip() if self.is_upstream else "knarr"

    @property
    def is_upstream_here(self) -> bool:
        """Whether this host runs Kubernetes' programs, and is not only a node of such a cluster."""
        return bool(self.directory)

    def require_replicas(self) -> None:
        """Raise LocalClusterError unless the cluster can have several control planes."""
        if self.is_upstream:
            raise LocalClusterError(
                f"a cluster with several control planes needs knarr's API server, but this cluster runs {self.name}"
            )
