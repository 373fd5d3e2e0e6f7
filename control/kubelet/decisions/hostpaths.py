"""Maps the paths that manifests expect on a node to those of this host. This module is pure (it does no I/O)."""

from collections.abc import Sequence
from pathlib import Path, PurePosixPath

from knarr.containers.node_files import NodeMount
from knarr.protos.cri import runtime_pb2 as cri

STANDARD_ROOT = Path("/var/lib/kubelet")


def relocate(path: str, root: Path) -> Path:
    """Translate a path under /var/lib/kubelet to the kubelet's actual root directory."""
    original = Path(path)
    if original.is_relative_to(STANDARD_ROOT) and not original.is_relative_to(root):
        return root / original.relative_to(STANDARD_ROOT)
    return original


def covering_mount(node_mounts: Sequence[NodeMount], subpath: str) -> NodeMount | None:
    """Return the innermost mount that contains ``subpath``, or None."""
    path = PurePosixPath(subpath)
    return next((mount for mount in reversed(node_mounts) if path.is_relative_to(mount.node_path)), None)


def with_node_mounts(mount: cri.Mount, node_mounts: Sequence[NodeMount], subpath: str) -> list[cri.Mount]:
    """Return a volume's mount, followed by a mount for each host directory that must appear inside the volume."""
    outer = cri.Mount()
    outer.CopyFrom(mount)
    if covering := covering_mount(node_mounts, subpath):
        _restrict(outer, covering)
    mounts = [outer]
    top = PurePosixPath(subpath)
    for node_mount in node_mounts:
        if top in node_mount.node_path.parents:
            target = mount.container_path / node_mount.node_path.relative_to(top)
            inner = cri.Mount(
                host_path=str(node_mount.host_path),
                container_path=str(target),
                propagation=mount.propagation,
                readonly=mount.readonly,
            )
            _restrict(inner, node_mount)
            mounts.append(inner)
    return mounts


def _restrict(mount: cri.Mount, node_mount: NodeMount) -> None:
    """Restrict a container's mount so that it allows no more access than the node's own mount of that path."""
    mount.readonly |= node_mount.is_read_only
    if node_mount.is_slave and mount.propagation == cri.PROPAGATION_BIDIRECTIONAL:
        mount.propagation = cri.PROPAGATION_HOST_TO_CONTAINER
