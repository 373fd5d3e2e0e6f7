"""Maps the paths that manifests expect on a node to those of this host. Pure."""

from collections.abc import Sequence
from pathlib import Path, PurePosixPath

from knarr.containers.node_files import NodeMount
from knarr.protos.cri import runtime_pb2 as cri

STANDARD_ROOT = Path("/var/lib/kubelet")


def relocate(path: str, root: Path) -> Path:
    """``path`` on a node whose kubelet has the directory ``root`` in place of the standard one."""
    original = Path(path)
    if original.is_relative_to(STANDARD_ROOT) and not original.is_relative_to(root):
        return root / original.relative_to(STANDARD_ROOT)
    return original


def covering_mount(node_mounts: Sequence[NodeMount], subpath: str) -> NodeMount | None:
    """The innermost of a volume's ``node_mounts`` that contains ``subpath``."""
    path = PurePosixPath(subpath)
    return next((mount for mount in reversed(node_mounts) if path.is_relative_to(mount.node_path)), None)


def with_node_mounts(mount: cri.Mount, node_mounts: Sequence[NodeMount], subpath: str) -> list[cri.Mount]:
    """A container's ``mount`` of a volume, followed by those of the volume's ``node_mounts`` below ``subpath``."""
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
    """Give a container no more access to a path of the host than its node has."""
    mount.readonly |= node_mount.is_read_only
    if node_mount.is_slave and mount.propagation == cri.PROPAGATION_BIDIRECTIONAL:
        mount.propagation = cri.PROPAGATION_HOST_TO_CONTAINER
