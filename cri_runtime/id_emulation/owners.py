"""Tells who owns a file of a container. On disk, all of them belong to root. The first rule that applies decides:

1. A file that has a record (``records.py``) has that owner.
2. A file of the image has its owner in the image, also after overlayfs has copied it to the writable layer.
3. Any other file was created by the container's user. In a directory with the setgid bit, it has the directory's group.

So only files that deviate from the last two rules need a record, and most processes can create files unobserved. If a
change would make those rules give another result for an existing file, that file gets a record first.
"""

import os
import stat
from collections.abc import Sequence

from knarr.cri_runtime.id_emulation.image_owners import ROOT, ImageFile, ImageOwners, Owner, open_in_layer
from knarr.cri_runtime.id_emulation.records import Record, Records, fd_path
from knarr.linux.paths import Held
from knarr.linux.privileges import PRIVILEGES

ORIGIN_XATTR = f"{PRIVILEGES.overlay_marks}origin"
"""The xattr that overlayfs sets on a file or directory that it has copied from the image, unless it has hard links."""
_START_BYTES = 4096


class WrittenFile:
    """A file in the writable layer."""

    def __init__(self, st: os.stat_result, record: Record | None, has_origin: bool) -> None:
        self.st = st
        self.record = record
        self.has_origin = has_origin


class ContainerOwners:
    """The owners of the files in a container's own layers. The methods block, and raise OSError."""

    def __init__(self, upper: str, lower: Sequence[str], user: Owner) -> None:
        """``upper`` is the writable layer, ``lower`` lists the image's layers, and ``user`` is the container's."""
        self.upper = upper
        self.user = user
        self.image = ImageOwners(lower)
        self.records = Records(upper)
        self._unobserved = self.records.unobserved()

    def owner_of(self, path: str) -> Owner:
        """Return the owner of the file that the container sees at ``path``."""
        return self.owner_of_written(path, file) if (file := self.find(path)) else self.image.owner_of(path)

    def find(self, path: str) -> WrittenFile | None:
        """Return the file at ``path`` if it is in the writable layer."""
        if (fd := open_in_layer(self.upper, path)) is None:
            return None
        with Held(fd):
            return self.examine(fd)

    def examine(self, fd: int) -> WrittenFile:
        """Like :meth:`find`, for an open file of the writable layer."""
        st = os.fstat(fd)
        xattrs = os.listxattr(fd_path(fd))
        return WrittenFile(st, self.records.read(fd, st, xattrs), ORIGIN_XATTR in xattrs)

    def owner_of_written(self, path: str, file: WrittenFile) -> Owner:
        """Like :meth:`owner_of`, for a result of :meth:`find`."""
        if file.record:
            return file.record.owner
        if self.is_from_image(path, file):
            return self.image.owner_of(path)
        owner = self.owner_of_new(os.path.dirname(path))
        # Looking up a file of root is slow, so it is done only where a new file would inherit another owner.
        if owner != self.user and self._is_copy_of(self.image.topmost(path), path, file):
            return ROOT
        return owner

    def is_from_image(self, path: str, file: WrittenFile) -> bool:
        """Return whether overlayfs has copied a file from the image."""
        return file.has_origin or not path or self._is_copy_of(self.image.find(path), path, file)

    def _is_copy_of(self, before: ImageFile | None, path: str, file: WrittenFile) -> bool:
        if before is None or stat.S_ISDIR(file.st.st_mode) or stat.S_IFMT(before.st.st_mode ^ file.st.st_mode):
            return False
        # Links, pipes and files with several names get no mark, so they must be recognized by what they have kept.
        if before.st.st_mtime_ns == file.st.st_mtime_ns:
            return True
        has_several_names = stat.S_ISREG(before.st.st_mode) and before.st.st_nlink > 1
        return has_several_names and (before.st.st_mode == file.st.st_mode or self.starts_like(path, before))

    def starts_like(self, path: str, before: ImageFile) -> bool:
        """Return whether a regular file in the writable layer still starts with its content in the image."""
        start = _read_start(before.layer, path)
        return bool(start) and _read_start(self.upper, path).startswith(start)

    def owner_of_new(self, directory: str, creator: Owner | None = None) -> Owner:
        """Return the owner that the kernel would give to a file that ``creator`` creates in ``directory``."""
        # The directory's owner may matter. If the directory is new too, that owner follows from the one above.
        setgid_bits = []
        while True:
            parent = self.find(directory)
            setgid_bits.append(bool(parent and parent.st.st_mode & stat.S_ISGID))
            if not (setgid_bits[-1] or self._unobserved):
                owner = self.user
                break
            if parent is None or parent.record or self.is_from_image(directory, parent):
                owner = self.owner_of(directory)
                break
            directory = os.path.dirname(directory)
        for level, is_setgid in reversed([*enumerate(setgid_bits)]):
            # A server that was not observed usually owns the directories in which it creates files.
            user = creator if creator and level == 0 else self._unobserved.get(owner[0], self.user)
            owner = user[0], (owner if is_setgid else user)[1]
        return owner

    def record(self, path: str, owner: Owner, is_blind: bool = False) -> None:
        """Record the owner of a file, unless it is no longer in the writable layer."""
        if (fd := open_in_layer(self.upper, path)) is not None:
            with Held(fd):
                self.records.write(fd, Record(owner, is_blind))

    def record_contents(self, directory: str) -> None:
        """Record the current owners of a directory's new entries, before the group that they inherit changes."""
        if (fd := open_in_layer(self.upper, directory)) is None:
            return
        with Held(fd):
            names = os.listdir(fd_path(fd))
        for path in (os.path.join(directory, name) for name in names):
            file = self.find(path)
            if file and not (file.record or file.has_origin or stat.S_ISCHR(file.st.st_mode)):  # a device is a whiteout
                self.record(path, self.owner_of_written(path, file))


def _read_start(layer: str, path: str) -> bytes:
    if (fd := open_in_layer(layer, path)) is None:
        return b""
    with Held(fd):
        if not stat.S_ISREG(os.fstat(fd).st_mode):  # the container may have replaced it with a pipe
            return b""
        with open(fd_path(fd), "rb", buffering=0) as file:
            return file.read(_START_BYTES)
