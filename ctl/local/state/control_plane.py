"""Describes whether a cluster runs knarr's control plane or the upstream Kubernetes binaries.

Only knarr's control plane serves the gRPC API, can be replicated, renews expired node certificates, and lets a node
request its own deletion. This module is pure (it does no I/O).
"""

from dataclasses import dataclass

from knarr.ctl.local.state.errors import LocalClusterError


@dataclass(frozen=True)
class ControlPlane:
    """The kind of control plane. If ``is_upstream`` is true, it is real Kubernetes, at ``version`` if known."""

    is_upstream: bool = False
    version: str = ""
    directory: str = ""
    """The directory of Kubernetes' programs, if this host runs them."""

    @property
    def name(self) -> str:
        """The display name, such as "knarr" or "Kubernetes 1.34.3"."""
        return f"Kubernetes {self.version}".strip() if self.is_upstream else "knarr"

    @property
    def is_upstream_here(self) -> bool:
        """Whether the upstream Kubernetes control plane runs on this host."""
        return bool(self.directory)

    def require_replicas(self) -> None:
        """Raise LocalClusterError unless the cluster can have several control planes."""
        if self.is_upstream:
            raise LocalClusterError(
                f"a cluster with several control planes needs knarr's API server, but this cluster runs {self.name}"
            )
