"""Classifies a container's mounts, because the owner that a file appears to have depends on its mount."""

from knarr.linux import procfs

RECORDED = "recorded"
"""A mount in which a file belongs to its stored owner, or to root if it has none. Used for the image and tmpfs."""
VOLUME = "volume"
"""A mount in which an owner is stored for every new file.

A file without a stored owner was written from outside or by knarr 0.8, and is treated as in a SHARED mount.
"""
SHARED = "shared"
"""A mount in which every file appears to belong to the caller, and no owners are stored.

This applies to bind mounts of the user's own files, and to terminals.
"""
PROC = "proc"
"""A mount of /proc, in which the files that describe a process belong to that process's user."""
FOREIGN = "foreign"
"""A FUSE file system that the container has mounted.

The emulator must not access these files, because the FUSE server may itself be waiting for the emulator.
"""

_KINDS_OF_FILESYSTEMS = {"proc": PROC, "devpts": SHARED, "mqueue": SHARED, "devtmpfs": SHARED}


class Mounts:
    """The category of each of a container's mounts, such as VOLUME or PROC, by mount ID."""

    def __init__(self, root_device: int, given: dict[int, str], table: list[procfs.Mount]) -> None:
        """``given`` has the categories that the container's spec sets, and ``table`` lists its initial mounts."""
        self.root_device = root_device
        self.has_foreign = False
        self._given = given
        self._first = {mount.id: mount for mount in table}
        self._kinds: dict[int, str] = {}

    def kind_of(self, mount_id: int, tid: int) -> str:
        """Return the category, such as VOLUME, of a mount that the thread ``tid`` can see. Raises OSError."""
        if (kind := self._kinds.get(mount_id)) is None:
            kind = self._given.get(mount_id)
            if kind is None:
                kind = self._derive(mount_id, {mount.id: mount for mount in procfs.mounts(tid)})
            self._kinds[mount_id] = kind
        return kind

    def forget(self) -> None:
        """Drop the cached categories, because the container is changing its mounts and their IDs may be reused."""
        self._kinds.clear()

    def _derive(self, mount_id: int, table: dict[int, procfs.Mount]) -> str:
        mount = table.get(mount_id) or self._first.get(mount_id)
        if mount is None:  # the kernel's own mounts, which hold pipes, sockets and other files without a name
            return SHARED
        if kind := self._given.get(mount_id) or _KINDS_OF_FILESYSTEMS.get(mount.filesystem):
            return kind
        # If the container has created a bind mount, that mount gets the category of its source.
        originals = [self._first[number] for number in self._given if number in self._first]
        originals = [known for known in originals if known.device == mount.device and _is_below(mount, known)]
        if originals:
            return self._given[max(originals, key=lambda known: len(known.root)).id]
        if mount.filesystem.startswith("fuse") and mount_id not in self._first:
            return FOREIGN
        is_in_shared = mount.parent_id in table and self._derive(mount.parent_id, table) == SHARED
        return RECORDED if mount.filesystem in ("tmpfs", "overlay") and not is_in_shared else SHARED


def _is_below(mount: procfs.Mount, other: procfs.Mount) -> bool:
    return f"{mount.root}/".startswith(f"{other.root.rstrip('/')}/")
