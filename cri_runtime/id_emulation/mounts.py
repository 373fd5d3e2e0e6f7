"""Decides for each mount of a container who owns the files in it."""

from knarr.linux import procfs

RECORDED = "recorded"
"""The records give the owners, and a file without one belongs to root. This applies to the image and to tmpfs."""
VOLUME = "volume"
"""Every new file gets a record. One without a record was written from outside or by knarr 0.8, and is SHARED."""
SHARED = "shared"
"""Each file belongs to the caller, and gets no record. This applies to the user's own files, and to terminals."""
PROC = "proc"
"""The files of a process belong to its user."""
FOREIGN = "foreign"
"""A FUSE file system that the container has mounted. Its server may wait for the emulator, which must not enter it."""

_KINDS_OF_FILESYSTEMS = {"proc": PROC, "devpts": SHARED, "mqueue": SHARED, "devtmpfs": SHARED}


class Mounts:
    """The kinds of a container's mounts, by their IDs."""

    def __init__(self, root_device: int, given: dict[int, str], table: list[procfs.Mount]) -> None:
        """``given`` has the kinds that the container's spec sets, and ``table`` lists the mounts at its start."""
        self.root_device = root_device
        self.has_foreign = False
        self._given = given
        self._first = {mount.id: mount for mount in table}
        self._kinds: dict[int, str] = {}

    def kind_of(self, mount_id: int, tid: int) -> str:
        """Return the kind of a mount that the thread ``tid`` can see. Raises OSError."""
        if (kind := self._kinds.get(mount_id)) is None:
            kind = self._given.get(mount_id)
            if kind is None:
                kind = self._derive(mount_id, {mount.id: mount for mount in procfs.mounts(tid)})
            self._kinds[mount_id] = kind
        return kind

    def forget(self) -> None:
        """Note that the container changes its mounts, so that the kernel may reuse their IDs."""
        self._kinds.clear()

    def _derive(self, mount_id: int, table: dict[int, procfs.Mount]) -> str:
        mount = table.get(mount_id) or self._first.get(mount_id)
        if mount is None:  # the kernel's own mounts, which hold pipes, sockets and other files without a name
            return SHARED
        if kind := self._given.get(mount_id) or _KINDS_OF_FILESYSTEMS.get(mount.filesystem):
            return kind
        # A bind mount that the container has made is like the mount whose files it shows.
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
