"""Reads the files of a directory as ``Entry`` objects, which can then be packed, hashed or unpacked elsewhere."""

import errno
import os
import posixpath
import stat
from collections.abc import Generator, Iterator
from pathlib import Path

from knarr.installation import portable
from knarr.linux import owner_records
from knarr.linux.constants import O_PATH
from knarr.linux.holes import allocated_bytes
from knarr.linux.layer_formats import layer_format, volume_format
from knarr.linux.privileges import PRIVILEGES
from knarr.trees.content import FileContent
from knarr.trees.entry import DIRECTORY, FILE, HARD_LINK, SPECIAL_TYPES, SYMLINK, Entry
from knarr.trees.keep import Keep, XattrFilter
from knarr.trees.tree import NOT_THERE, OPEN_FILE, Tree
from knarr.trees.walk import Enters, walk

_TYPES = {stat.S_IFREG: FILE, stat.S_IFDIR: DIRECTORY, stat.S_IFLNK: SYMLINK}
_SPECIAL_TYPES = {bits: kind for kind, bits in SPECIAL_TYPES.items()}


class Reader:
    """Reads the files of one tree as entries. If a file has several names, all but the first become hard links."""

    def __init__(self, keep: Keep, is_live: bool = False) -> None:
        """Create a reader. With ``is_live``, it tolerates changes that a running container makes to the files."""
        self._keep = keep
        self._format = volume_format() if keep.is_volume else layer_format()
        self._is_live = is_live
        self._types = _TYPES | _SPECIAL_TYPES if keep.special_files else _TYPES
        self._first_links: dict[tuple[int, int], str] = {}

    def read_tree(
        self, path: str | Path, name: str, dir_fd: int | None = None, enters: Enters | None = None
    ) -> Generator[Entry]:
        """Yield the file at ``path`` as the entry ``name``, and then everything below it. Raises OSError.

        If ``name`` is empty, only the contents of the directory are yielded. ``path`` may be relative to ``dir_fd``.
        """
        top = os.lstat(path, dir_fd=dir_fd)
        if name:
            yield from self.read(str(path), name, top, dir_fd)
        if stat.S_ISDIR(top.st_mode):
            prefix = posixpath.join(name, "")
            with Tree(Path(path), dir_fd) as tree:
                for rel, st, parent in walk(tree, enters=enters):
                    yield from self.read(rel[-1], prefix + "/".join(rel), st, parent)

    def read(self, path: str, name: str, st: os.stat_result, dir_fd: int | None = None) -> Iterator[Entry]:
        """Yield the file at ``path``, whose status is ``st``, as the entry ``name``. Raises OSError.

        Nothing is yielded if the file has vanished, or if its type is not kept. The file stays open until the
        iteration ends.
        """
        kind = self._types.get(stat.S_IFMT(st.st_mode))
        if kind is None:
            return
        owner = self._format.owner_from_disk(st.st_uid, st.st_gid)
        entry = Entry(name, kind, stat.S_IMODE(st.st_mode), *owner, 0, st.st_mtime_ns)
        fd = -1
        try:
            if kind == FILE:
                fd = self._open(path, dir_fd)
                self._add_content(entry, fd, st)
            elif kind == SYMLINK:
                entry.linkname = owner_records.read_link(path, dir_fd)
            elif kind != DIRECTORY:
                entry.device = os.major(st.st_rdev), os.minor(st.st_rdev)
            elif self._keep.xattrs:
                entry.xattrs = read_xattrs(path_at(dir_fd, path), self._keep.xattrs)
            self._keep.apply(entry)
            if self._keep.recorded_owners or st.st_atime_ns >= owner_records.FIRST_TIME_NS:
                self._add_record(entry, path, dir_fd)
            yield entry
        except OSError as err:
            if err.errno not in NOT_THERE:
                err.filename = name
                raise
        finally:
            if fd >= 0:
                os.close(fd)

    def _add_record(self, entry: Entry, path: str, dir_fd: int | None) -> None:
        if not portable.LINUX or (record := owner_records.record_of(path, dir_fd)) is None:
            return
        owner = record.owner
        # Archives do not keep access times. If the owner is encoded in the access time, put it in an extended attribute
        # of the entry instead.
        if not self._keep.recorded_owners:
            if record.is_in_time and self._keep.xattrs and self._keep.xattrs(owner_records.XATTR):
                entry.xattrs = {**entry.xattrs, owner_records.XATTR: b"%d:%d" % owner}
        elif (entry.uid, entry.gid) in (owner_records.ROOT, PRIVILEGES.owner(*owner)):
            # Use the stored owner, because the real owner shows that no chown(2) has changed the file since.
            entry.uid, entry.gid = owner
            entry.mode = record.mode_of(entry.mode)

    def _open(self, path: str, dir_fd: int | None) -> int:
        if not (self._is_live and portable.LINUX):
            return os.open(path, OPEN_FILE, dir_fd=dir_fd)
        # The container may have replaced the file with a device, and merely opening a device can have effects.
        handle = os.open(path, O_PATH | OPEN_FILE, dir_fd=dir_fd)
        try:
            _regular_status(handle)
            return os.open(f"/proc/self/fd/{handle}", os.O_RDONLY | os.O_CLOEXEC)
        finally:
            os.close(handle)

    def _add_content(self, entry: Entry, fd: int, listed: os.stat_result) -> None:
        st = _regular_status(fd)
        if st.st_ino != listed.st_ino:  # an editor has replaced the file since it was listed
            entry.mode = stat.S_IMODE(st.st_mode)
            entry.uid, entry.gid = self._format.owner_from_disk(st.st_uid, st.st_gid)
            entry.mtime_ns = st.st_mtime_ns
        if self._keep.xattrs:
            # A hard link needs them too. Other engines set its owner again, which clears the file's capabilities.
            entry.xattrs = read_xattrs(fd, self._keep.xattrs)
        first = self._first_links.setdefault((st.st_dev, st.st_ino), entry.name) if st.st_nlink > 1 else entry.name
        if first != entry.name:
            entry.type = HARD_LINK
            entry.linkname = first
            return
        entry.size = st.st_size
        entry.is_sparse = allocated_bytes(st) < st.st_size
        entry.content = FileContent(entry.name, fd, st.st_size, self._is_live)


def _regular_status(fd: int) -> os.stat_result:
    st = os.fstat(fd)
    if not stat.S_ISREG(st.st_mode):
        raise FileNotFoundError(errno.ENOENT, "the file has been replaced")
    return st


def path_at(dir_fd: int | None, path: str) -> str:
    """Combine ``dir_fd`` and ``path`` into one path, for Linux calls that do not accept a directory descriptor."""
    return path if dir_fd is None else f"/proc/self/fd/{dir_fd}/{path}"


def read_xattrs(file: int | str, selects: XattrFilter) -> dict[str, bytes]:
    """Return the selected extended attributes of an open file or a path. A symbolic link is not followed."""
    if not portable.LINUX:
        return {}
    capabilities = layer_format().capability_xattr
    is_open = isinstance(file, int)  # Python refuses follow_symlinks=False for a descriptor
    try:
        names = os.listxattr(file, follow_symlinks=is_open)
        shown = sorted(("security.capability" if name == capabilities else name, name) for name in names)
        return {key: os.getxattr(file, name, follow_symlinks=is_open) for key, name in shown if selects(key)}
    except OSError as err:
        if err.errno == errno.ENOTSUP:
            return {}
        if err.errno == errno.ENODATA and os.listxattr(file, follow_symlinks=is_open) != names:
            return read_xattrs(file, selects)  # a container has just removed one
        raise
