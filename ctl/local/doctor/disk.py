"""Checks of the state directory's disk. This module is pure (it does no I/O)."""

import shlex
from collections.abc import Iterator

from knarr.ctl.local.doctor.facts import Facts
from knarr.ctl.local.doctor.facts.host_platform import CONTAINER
from knarr.ctl.local.doctor.finding import Finding, as_root, error, note, ok, warning
from knarr.linux.shared_directories import is_shared_type

UNSUPPORTED_FILESYSTEMS = {
    *("overlay", "aufs", "squashfs", "iso9660", "ecryptfs"),
    *("vfat", "exfat", "msdos", "ntfs", "ntfs3", "hfs", "hfsplus"),
}
"""File systems that cannot hold the upper layer of overlayfs. Shared and FUSE file systems cannot either. Source:
the kernel's documentation of overlayfs."""
EVICTION_BYTES = 1 << 30
EVICTION_SHARE = 0.10
INODES_SHARE = 0.05
"""The fraction of free inodes below which the kubelet evicts pods."""
LOW_SPACE_BYTES = 5 << 30


def space(facts: Facts) -> Iterator[Finding]:
    """Check that the state directory has enough free space for images and logs."""
    disk = facts.disk
    free = f"{disk.free_bytes / (1 << 30):.1f} GiB are free in {disk.path}"
    if disk.free_bytes < min(EVICTION_BYTES, disk.total_bytes * EVICTION_SHARE):
        yield error(f"{free}: pods are evicted", _other_disk_remedy("free up space"))
    elif disk.free_bytes < LOW_SPACE_BYTES:
        yield note(f"{free}, enough for only a few images", f"{facts.ctl} image prune -a")
    else:
        yield ok(free)


def inodes(facts: Facts) -> Iterator[Finding]:
    """Check that the state directory's file system has enough free inodes."""
    disk = facts.disk
    if disk.total_inodes and disk.free_inodes < disk.total_inodes * INODES_SHARE:
        message = f"{disk.free_inodes} inodes are free in {disk.path}: pods are evicted"
        yield error(message, _other_disk_remedy("delete directories with many small files"))
    else:
        yield ok(f"{disk.free_inodes} inodes are free" if disk.total_inodes else "inodes are not limited")


def upper_layer(facts: Facts) -> Iterator[Finding]:
    """Check that the state directory's file system can hold the writable layers of overlayfs."""
    disk = facts.disk
    if "ro" in disk.options:
        yield error(f"{disk.path} is on a read-only file system", _other_disk_remedy())._replace(is_general=True)
    elif is_shared_type(disk.filesystem) and CONTAINER not in facts.places:
        message = f"{disk.path} is in a shared directory ({disk.filesystem}), which overlayfs cannot write to"
        yield error(
            f"{message}: containers do not start", "keep the cluster on this machine's own disk: ctl --state-dir DIR up"
        )
    elif (
        is_shared_type(disk.filesystem)
        or disk.filesystem in UNSUPPORTED_FILESYSTEMS
        or disk.filesystem.startswith("fuse")
    ):
        message = f"{disk.path} is on {disk.filesystem}, which overlayfs cannot write to: pods do not start"
        volume = f"start the container with a volume: -v knarr:{facts.layout.state_dir}"
        yield error(message, volume if CONTAINER in facts.places else _other_disk_remedy())
    elif not disk.has_xattrs:
        message = f"{disk.path} is on {disk.filesystem}, which lacks the extended attributes that overlayfs needs"
        yield error(f"{message}: containers cannot replace directories", _other_disk_remedy())
    else:
        yield ok(f"overlayfs can write to {disk.filesystem}")


def mount_options(facts: Facts) -> Iterator[Finding]:
    """Check whether the state directory is mounted with ``noexec`` or ``nodev``, which restrict pods' volumes."""
    disk = facts.disk
    options = [option for option in ("noexec", "nodev") if option in disk.options]
    if "noexec" in options:
        message = (
            f"{disk.mounted_on} is mounted with {', '.join(options)}: programs in a pod's volumes cannot be executed"
        )
        yield warning(message, as_root(f"mount -o remount,exec,dev {shlex.quote(disk.mounted_on)}"))
    elif options:
        yield note(f"{disk.mounted_on} is mounted with nodev: device files in volumes cannot be opened")
    else:
        yield ok(f"programs on {disk.mounted_on} can be executed")


def _other_disk_remedy(instead: str = "") -> str:
    return f"{instead + ', or ' if instead else ''}keep the cluster on another disk: ctl --state-dir DIR up"
