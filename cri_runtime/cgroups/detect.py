"""Detects the host's cgroup version and mount points."""

from pathlib import Path

from knarr.cri_runtime.cgroups.base import CgroupError, Cgroups
from knarr.cri_runtime.cgroups.emulated import EmulatedCgroups
from knarr.cri_runtime.cgroups.v1 import V1
from knarr.cri_runtime.cgroups.v2 import V2
from knarr.cri_runtime.linux.container_pids import traced_pids
from knarr.linux import procfs

V1_CONTROLLERS = (
    *("cpu", "cpuacct", "cpuset", "memory", "devices", "pids", "hugetlb", "freezer"),
    *("blkio", "net_cls", "net_prio", "perf_event", "rdma", "misc", "name=systemd"),
)
"""The cgroup v1 controllers, plus systemd's named hierarchy, which is mounted in the same way."""
TOP = Path("/sys/fs/cgroup")
NO_CGROUPS = "knarr-no-cgroups"
"""The name of the tmpfs that a rootless cluster mounts on /sys/fs/cgroup if its user has no cgroup."""
_emulated_top: Path | None = None


def emulate_in(state: Path) -> None:
    """Make this process emulate cgroups for traced containers, in the runtime's state directory ``state``."""
    global _emulated_top
    _emulated_top = state / "cgroups"


def detect() -> Cgroups:
    """Return the cgroup implementation that matches the host's mounts. Raises CgroupError if no cgroups are mounted."""
    if _emulated_top:
        _emulated_top.mkdir(exist_ok=True)
        return EmulatedCgroups(_emulated_top, traced_pids)
    mounts = procfs.read("self", "mountinfo")
    if f" - tmpfs {NO_CGROUPS} " in mounts:
        return EmulatedCgroups(TOP)
    tops, unified = parse(mounts)
    if "memory" in tops:
        return V1(tops, unified)
    if unified:
        return V2(unified)
    raise CgroupError("no cgroups are mounted: mount cgroup2 on /sys/fs/cgroup")


def parse(mountinfo: str) -> tuple[dict[str, Path], Path | None]:
    """Return the mount point of each cgroup v1 controller, and the cgroup v2 mount point if there is one."""
    tops: dict[str, Path] = {}
    unified: Path | None = None
    for mount in procfs.parse_mounts(mountinfo):
        mount_point = Path(mount.target)
        fstype = mount.filesystem
        if fstype == "cgroup2" and mount_point == TOP:  # it hides everything that was mounted there before
            tops = {}
            unified = mount_point
        elif fstype == "cgroup2":
            unified = unified or mount_point
        elif fstype == "cgroup":
            for controller in V1_CONTROLLERS:
                if controller in mount.options:
                    tops.setdefault(controller, mount_point)
    return tops, unified
