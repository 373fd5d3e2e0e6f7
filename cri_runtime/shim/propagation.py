"""Keeps the mounts that the runtime adds to a container out of the host. Source: mount_namespaces(7), move_mount(2).

A volume with bidirectional propagation is a peer of its source. A mount below it, such as another volume or a mask,
would also appear on the host, cover the host's files, and stay after the container is gone. So the mount that receives
it leaves its peer group for that moment. What the container mounts by itself still propagates.
"""

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from knarr.linux import procfs
from knarr.linux.constants import MS_PRIVATE, O_PATH
from knarr.linux.mount import join_peer_group, mount_setattr, open_tree

TYPE_CHECKING = False
if TYPE_CHECKING:
    from knarr.cri_runtime.shim.spec import Spec


def has_shared_mounts(spec: Spec) -> bool:
    """Return whether any of the container's mounts can propagate to the host."""
    return any(entry["propagation"] == "shared" for entry in spec["mounts"])


@contextmanager
def contained(target: int, may_propagate: bool) -> Iterator[None]:
    """Prevent mounts that the ``with`` block makes on ``target`` from propagating to the host. Raises OSError.

    If ``may_propagate`` is false, nothing is done, which avoids reading the mount table.
    """
    with ExitStack() as stack:
        if may_propagate:
            # Before Linux 5.15, no mount can join a group again, so the mount propagates as with runc. It also does
            # in a user namespace if the volume has mounts of the host below it, but it cannot reach the host there.
            with suppress(OSError):
                _leave_peer_group(procfs.mount_id(target), stack)
        yield


def _leave_peer_group(mount_id: int, stack: ExitStack) -> None:
    """Make a shared mount private until ``stack`` is closed. If OSError is raised, the mount is unchanged."""
    point = next((entry.target for entry in procfs.mounts() if entry.id == mount_id and entry.is_shared), "")
    if not point:
        return
    stack.callback(os.close, shared := os.open(point, O_PATH | os.O_CLOEXEC))
    if procfs.mount_id(shared) != mount_id:  # the path has changed meanwhile
        return
    # The copy remembers the group. It leaves and joins first, which proves that the kernel allows that.
    stack.callback(os.close, copy := open_tree(shared, recursive=False))
    mount_setattr(copy, propagation=MS_PRIVATE)
    join_peer_group(copy, shared)
    mount_setattr(shared, propagation=MS_PRIVATE)
    stack.callback(join_peer_group, shared, copy)
