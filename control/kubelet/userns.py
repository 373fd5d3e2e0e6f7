"""User namespaces: allocates a range of the node's user and group ids to each pod with ``hostUsers: false``.

The range is recorded in the pod's directory, so the pod keeps it across kubelet restarts and reboots, and frees it when
the directory is removed. Volumes are mounted with mapped ids, so the owners of their files do not depend on it.
Source: Kubernetes' page "User Namespaces".
"""

import itertools
import zlib
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from knarr.containers import runtime_limits
from knarr.linux import procfs
from knarr.linux.privileges import PRIVILEGES
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.storage.files import make_directory, replace_file

RECORD = "userns"
LENGTH = 65536
RANGE_STARTS: range = range(10_000 * LENGTH, 15_000 * LENGTH, LENGTH)
"""The first host ID of each range that a pod can get.

The ranges lie above those that useradd assigns in /etc/subuid.
"""
if PRIVILEGES.is_confined:  # these are the only ids that a node without root has
    RANGE_STARTS = range(1, min(PRIVILEGES.uids, PRIVILEGES.gids) - LENGTH + 1, LENGTH)


def is_requested(pod: core.Pod) -> bool:
    """Whether the pod requests a user namespace."""
    return pod.spec.HasField("hostUsers") and not pod.spec.hostUsers


def require_support(status: cri.StatusResponse, handler: str) -> None:
    """Raise OSError if the runtime lacks user namespaces, because such a runtime would silently ignore the request."""
    for condition in status.status.conditions:
        if condition.type == runtime_limits.USER_NAMESPACES and not condition.status:
            raise OSError(f"hostUsers: false: {condition.message}")
    if not any(known.features.user_namespaces for known in status.runtime_handlers if known.name == handler):
        which = f'the runtime handler "{handler}"' if handler else "the container runtime"
        raise OSError(
            f"{which} of this node does not support user namespaces, which hostUsers: false needs: "
            "use knarr's runtime or containerd 2.0 or later, on Linux 6.3 or later"
        )


def free_range(uid: str, taken: Collection[int]) -> int:
    """Return the first ID of a free user ID range. Raises OSError if all ranges are taken."""
    # Start at an offset derived from the pod's UID, so that kubelets on one host rarely try the same range. Without
    # root, start at the first range, so that a pod probably owns the files that its predecessor wrote.
    start = 0 if PRIVILEGES.is_confined else zlib.crc32(uid.encode()) % len(RANGE_STARTS)
    for first in itertools.chain(RANGE_STARTS[start:], RANGE_STARTS[:start]):
        if first not in taken:
            return first
    if PRIVILEGES.is_confined:
        raise OSError(
            f"without root, this node has no user ids for {'another' if RANGE_STARTS else 'a'} pod "
            "with hostUsers: false: "
            f"each needs {LENGTH} of your subordinate ids in /etc/subuid and /etc/subgid"
        )
    raise OSError(f"all {len(RANGE_STARTS)} ranges of user ids are in use: delete finished pods with hostUsers: false")


def allocate(pod_dir: Path) -> None:
    """Allocate a user ID range to the pod, if it has no range yet. Raises OSError.

    Call this on the event loop, because concurrent threads could pick the same range.
    """
    if namespace_of(pod_dir) is None:
        recorded = (_read(record) for record in pod_dir.parent.glob(f"*/{RECORD}"))
        first = free_range(pod_dir.name, {*recorded, *_ranges_of_processes()})
        make_directory(pod_dir)
        replace_file(pod_dir / RECORD, f"{first}\n")


def namespace_of(pod_dir: Path) -> cri.UserNamespace | None:
    """Return the pod's user namespace settings, or None if no ID range is allocated to the pod."""
    if not (first := _read(pod_dir / RECORD)):
        return None
    ids = [cri.IDMapping(host_id=first, container_id=0, length=LENGTH)]
    return cri.UserNamespace(mode=cri.POD, uids=ids, gids=ids)


def shift_of(pod_dir: Path) -> int:
    """Return the offset to add to file owner IDs in a pod's volumes. The offset is nonzero only in rootless mode."""
    return _read(pod_dir / RECORD) if PRIVILEGES.is_confined else 0


def _read(record: Path) -> int:
    """Read the start of a pod's ID range from a file. Return 0 if the file is missing or invalid."""
    try:
        first = int(record.read_text())
    except FileNotFoundError, NotADirectoryError, ValueError:
        return 0
    return first if first in RANGE_STARTS else 0


def _ranges_of_processes() -> Iterator[int]:
    """Yield the first mapped host user ID of each process, to find ranges that other nodes on this host use."""
    for pid in procfs.pids():
        with suppress(OSError, IndexError):  # the process has exited, or has no mapping yet
            yield int(procfs.read(pid, "uid_map").split()[1])
