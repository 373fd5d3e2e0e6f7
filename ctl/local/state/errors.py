"""Errors of the local cluster. Each message names the remedy.

LocalClusterError
  NotRoot            the cluster belongs to root
  ClusterPurged      another command has purged the rootless cluster whose namespaces this one had entered
  NotWritable        the state directory cannot be written
  AddressTaken       another process listens on the address of a component
  NetworkTaken       another cluster has this one's network
  ComponentFailed    a component did not become healthy; its log's last lines are in the text
  Leftovers          resources of the cluster are still in the kernel after everything was stopped
"""

import sys
from collections.abc import Sequence
from pathlib import Path

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.sudo import with_sudo
from knarr.storage import full_disk
lazy from knarr.network.loopback.addresses import NEEDS_NAMESPACES


class LocalClusterError(CtlError):
    """The base class for errors in managing the local cluster."""


class ClusterPurged(LocalClusterError):
    """A rootless cluster was purged after this process had entered its namespaces, which it cannot leave again."""

    def __init__(self, state_dir: Path) -> None:
        super().__init__(f"another command has just removed the cluster in {state_dir}: run this command again")


class NeedsNamespaces(LocalClusterError):
    """A feature does not work on a node that isolates its containers with ptrace."""

    def __init__(self, feature: str) -> None:
        super().__init__(f"{NEEDS_NAMESPACES.format(feature)}: 'ctl doctor' shows how to get namespaces")


class NotRoot(LocalClusterError):
    """Raised if an ordinary user tries to manage a cluster that root has started."""

    def __init__(self, what: str) -> None:
        words = sys.argv[1:] if what.startswith("ctl ") else ["..."]  # other programs may have passwords in their flags
        needs = f"{what} needs root, because root has started this cluster"
        super().__init__(f"{needs}: run it with sudo, as {with_sudo(words)}")


class NotWritable(LocalClusterError):
    """The state directory, or a part of its path, cannot be written."""

    def __init__(self, path: Path, cause: OSError) -> None:
        remedy = full_disk.remedy(path) if cause.errno in full_disk.ERRNOS else "choose another with --state-dir"
        super().__init__(f"the state directory {path} is not writable ({cause.strerror}): {remedy}")


class AddressTaken(LocalClusterError):
    """Raised if a component's port is already in use.

    ``holder`` describes the process that uses the port, if known. ``remedy`` is a command that selects other ports.
    """

    def __init__(
        self, component: str, address: str, holder: str = "", remedy: str = "ctl up --port-offset 300"
    ) -> None:
        self.component = component
        self.address = address
        self.holder = holder
        by = f" by {holder}" if holder else ""
        super().__init__(
            f"{component} cannot listen on {address}: the port is taken{by}; "
            f"stop that process, or shift every port with '{remedy}'"
        )

    @property
    def port(self) -> int:
        """The port that is taken."""
        return int(self.address.rpartition(":")[2])


class NetworkTaken(LocalClusterError):
    """Raised if another cluster is using this cluster's bridge and address ranges."""

    def __init__(self, bridge: str, root: str) -> None:
        super().__init__(
            f"the network of this cluster ({bridge}) was taken by another while it was down, the one in "
            f"{root.removesuffix('/cri')}: stop that cluster first, with 'ctl --state-dir DIR down'"
        )


class ComponentFailed(LocalClusterError):
    """``component`` exited, or was not healthy in time."""

    def __init__(self, component: str, reason: str, log: Path, tail: Sequence[str]) -> None:
        lines = "".join(f"\n  | {line}" for line in tail)
        super().__init__(f"{component} {reason}; the full log is {log}, its last lines:{lines or ' (it is empty)'}")


class Leftovers(LocalClusterError):
    """Raised if mounts, cgroups or other resources remain after the cluster has been stopped."""

    def __init__(self, resources: Sequence[str]) -> None:
        super().__init__("these resources were left behind:" + "".join(f"\n  {resource}" for resource in resources))
