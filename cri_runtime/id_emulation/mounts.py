"""Classifies a container's mounts, because the owner that a file appears to have depends on its mount."""

from knarr.cri_runtime.id_emulation.peeking import RootRecords
from knarr.cri_runtime.syscalls.files import PROC, RECORDED, SHARED
from knarr.cri_runtime.syscalls.threads import Container, Thread
from knarr.linux import procfs

FOREIGN = "foreign"
"""The kind of the FUSE file systems that the container itself has mounted.

The emulator must not access files in these mounts. That could deadlock, because the FUSE server may be waiting for the
emulator to handle a system call.
"""

_KINDS_OF_FILESYSTEMS = {"proc": PROC, "devpts": SHARED, "mqueue": SHARED, "devtmpfs": SHARED}


class Mounts:
    """Maps the ID of each of a container's mounts to a kind, such as VOLUME or PROC."""

    def __init__(self, root_device: int, given: dict[int, str], table: list[procfs.Mount]) -> None:
        """Prepare to classify the mounts of a new container. ``table`` lists the container's initial mounts.

        The container's spec assigns a kind, such as VOLUME, to some mounts. ``given`` maps the IDs of those mounts
        to their kinds. Any other mount is classified when it is first used.
        """
        self.root_device = root_device
        self.records = RootRecords(root_device)
        """The owner records of the files on ``root_device``."""
        self.has_foreign = False
        self._given = given
        self._first = {mount.id: mount for mount in table}
        self._kinds: dict[int, str] = {}

    def kind_of(self, mount_id: int, tid: int) -> str:
        """Return the kind, such as VOLUME, of a mount that the thread ``tid`` can see. Raises OSError."""
        if (kind := self._kinds.get(mount_id)) is None:
            kind = self._given.get(mount_id)
            if kind is None:
                kind = self._derive(mount_id, {mount.id: mount for mount in procfs.mounts(tid)})
            self._kinds[mount_id] = kind
        return kind

    def forget(self) -> None:
        """Clear the cache in which :meth:`kind_of` remembers how each mount ID was classified.

        Call this when the container changes its mounts, because the kernel may reuse an old ID for a new mount.
        """
        self._kinds.clear()

    def _derive(self, mount_id: int, table: dict[int, procfs.Mount]) -> str:
        mount = table.get(mount_id) or self._first.get(mount_id)
        if mount is None:  # the kernel's own mounts, which hold pipes, sockets and other files without a name
            return SHARED
        if kind := self._given.get(mount_id) or _KINDS_OF_FILESYSTEMS.get(mount.filesystem):
            return kind
        # If the container has created a bind mount, that mount gets the kind of its source.
        originals = [self._first[number] for number in self._given if number in self._first]
        originals = [known for known in originals if known.device == mount.device and _is_below(mount, known)]
        if originals:
            return self._given[max(originals, key=lambda known: len(known.root)).id]
        if mount.filesystem.startswith("fuse") and mount_id not in self._first:
            return FOREIGN
        is_in_shared = mount.parent_id in table and self._derive(mount.parent_id, table) == SHARED
        return RECORDED if mount.filesystem in ("tmpfs", "overlay") and not is_in_shared else SHARED


class MountedContainer(Container):
    """A container that has a mount namespace."""

    mounts: Mounts


def mounts_of(thread: Thread) -> Mounts:
    """Return the mounts of a thread's container."""
    assert isinstance(thread.container, MountedContainer)
    return thread.container.mounts


def _is_below(mount: procfs.Mount, other: procfs.Mount) -> bool:
    return f"{mount.root}/".startswith(f"{other.root.rstrip('/')}/")
