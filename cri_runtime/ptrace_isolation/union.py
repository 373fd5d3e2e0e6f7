"""Merges an image's layers and a writable layer as overlayfs does, and combines the result with the container's mounts.

A *host path* is the location of a file on disk, whereas *path* alone means the location that the container sees. All
paths are bytes, and the container's root directory has the empty path. The functions raise OSError.
"""

import errno
import os
import stat
from contextlib import suppress

from knarr.cri_runtime.id_emulation.model.credentials import require
from knarr.cri_runtime.id_emulation.mounts import RECORDED, VOLUME
from knarr.linux import owner_records
from knarr.linux.layer_marks import OPAQUE_XATTR, has_opaque_mark, is_whiteout, make_whiteout, mark_opaque
from knarr.linux.libc import syscall
from knarr.linux.paths import Held
from knarr.linux.privileges import PRIVILEGES

RENAME_NOREPLACE, RENAME_EXCHANGE = 1, 2
_CACHED_MAX = 50_000
_LINKS_MAX = 40
_NOTHING: "tuple[tuple[bytes, ...], os.stat_result | None]" = (), None


class Mount:
    """An emulated mount at the container's path ``target``. Its source is a host path or a stack of layers."""

    def __init__(
        self,
        target: bytes,
        upper: bytes,
        lowers: tuple[bytes, ...] = (),
        kind: str = RECORDED,
        is_readonly: bool = False,
    ) -> None:
        """Describe a mount.

        ``upper`` is the host path of the writable layer or of a bind mount's source, or is empty if there is neither.
        ``lowers`` are the host paths of the read-only layers, topmost first. ``kind`` determines which user appears to
        own the files (see ``id_emulation/mounts.py``).
        """
        self.target = target
        self.upper = upper
        self.lowers = lowers
        self.kind = kind
        self.is_readonly = is_readonly or not upper
        self.has_records = kind in (RECORDED, VOLUME)


class Node:
    """A file that the container sees.

    ``upper`` is the file's host path in the mount's writable layer, where it may not exist yet. ``lowers`` are the
    file's host paths in the other layers, topmost first, without those that a higher layer hides. ``st`` is the status
    of the topmost file.
    """

    __slots__ = ("in_upper", "lowers", "mount", "path", "st", "upper")

    def __init__(
        self, path: bytes, mount: Mount, upper: bytes, in_upper: bool, lowers: tuple[bytes, ...], st: os.stat_result
    ) -> None:
        self.path = path
        self.mount = mount
        self.upper = upper
        self.in_upper = in_upper
        self.lowers = lowers
        self.st = st

    @property
    def host(self) -> bytes:
        """The file's host path in the topmost layer that contains the file."""
        return self.upper if self.in_upper else self.lowers[0]


def _lstat(host: bytes) -> os.stat_result | None:
    try:
        return os.lstat(host)
    except FileNotFoundError:
        return None


class Union:
    """The merged file tree of one container. This class is not thread-safe."""

    def __init__(self, root: Mount) -> None:
        self.mounts = {b"": root}
        self.copies: dict[bytes, int] = {}
        """The inode number of each copy in the writable layer, by the host path of its original."""
        self.originals: dict[int, os.stat_result] = {}
        """The status of each original file in a lower layer, by the inode number of its copy in the writable layer."""
        self._lower_entries: dict[bytes, tuple[tuple[bytes, ...], os.stat_result | None]] = {}

    def mount(self, mount: Mount) -> None:
        """Add a mount. The mount point is resolved inside the container, and is created if it is missing."""
        is_directory = stat.S_ISDIR(os.stat(mount.upper or mount.lowers[0]).st_mode)
        point = self.resolve(mount.target, creates=stat.S_IFDIR if is_directory else stat.S_IFREG)
        require(stat.S_ISDIR(point.st.st_mode) == is_directory, errno.ENOTDIR)
        mount.target = point.path
        self.mounts = {path: known for path, known in self.mounts.items() if not path.startswith(point.path + b"/")}
        self.mounts[point.path] = mount

    # --- looking up

    def top(self, mount: Mount) -> Node:
        """Return the root directory of a mount. If a single file is mounted, return that file."""
        st = os.stat(mount.upper or mount.lowers[0])
        return Node(mount.target, mount, mount.upper, bool(mount.upper), mount.lowers, st)

    def child(self, parent: Node, name: bytes) -> Node | None:
        """Return the file ``name`` in the directory ``parent``, or None if there is no such file.

        ``name`` must not be "." or "..".
        """
        path = parent.path + b"/" + name
        if mount := self.mounts.get(path):
            return self.top(mount)
        mount = parent.mount
        upper = parent.upper + b"/" + name
        st = _lstat(upper) if parent.in_upper else None
        lowers, lower_st = self._below(parent, name) if parent.lowers else _NOTHING
        if st is None:
            return Node(path, mount, upper, False, lowers, lower_st) if lower_st else None
        if mount.lowers and is_whiteout(st):
            return None
        if st.st_mode & 0o700 != 0o700 and mount.has_records and not mount.is_readonly:
            st = _made_usable(upper, st)
        if lower_st and not (
            stat.S_ISDIR(st.st_mode) and stat.S_ISDIR(lower_st.st_mode) and not has_opaque_mark(upper)
        ):
            lowers = ()
        return Node(path, mount, upper, True, lowers, st)

    def _below(self, parent: Node, name: bytes) -> tuple[tuple[bytes, ...], os.stat_result | None]:
        """Look up ``name`` in the lower layers of ``parent``. Return the file's host paths and its stat result.

        The result is cached, because the lower layers never change.
        """
        key = parent.lowers[0] + b"/" + name
        if (known := self._lower_entries.get(key)) is None:
            if len(self._lower_entries) > _CACHED_MAX:
                self._lower_entries.clear()
            known = self._lower_entries[key] = _merge(parent.lowers, name)
        return known

    def at(self, path: bytes) -> Node | None:
        """Return the file at ``path``, or None if it does not exist. Symbolic links are not followed."""
        node: Node | None = self.top(self.mounts[b""])
        for name in path.split(b"/")[1:]:
            node = self.child(node, name) if node and stat.S_ISDIR(node.st.st_mode) else None
        return node

    def parent_of(self, node: Node) -> Node:
        """Return the directory that contains a file."""
        if parent := self.at(node.path.rpartition(b"/")[0]):
            return parent
        raise OSError(errno.ENOENT, "the directory has been removed")

    def resolve(self, path: bytes, follows: bool = True, creates: int = 0, seen: list[Node] | None = None) -> Node:
        """Resolve a path inside the container, without checking permissions.

        If ``creates`` is a file type such as S_IFDIR, a missing file is created with that type, along with any missing
        parent directories. If ``seen`` is a list, each file that the lookup passes through is appended to it.
        """
        node = root = self.top(self.mounts[b""])
        names = [name for name in reversed(path.split(b"/")) if name not in (b"", b".")]
        links = 0
        while names:
            name = names.pop()
            require(stat.S_ISDIR(node.st.st_mode), errno.ENOTDIR)
            entry = self.parent_of(node) if name == b".." else self.child(node, name)
            if entry is None:
                if not creates:
                    raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), os.fsdecode(path))
                entry = self._create_plain(node, name, stat.S_IFDIR if names else creates)
            if seen is not None:
                seen.append(entry)
            if stat.S_ISLNK(entry.st.st_mode) and (names or follows):
                require((links := links + 1) <= _LINKS_MAX, errno.ELOOP)
                target = owner_records.read_link(entry.host)
                names += [name for name in reversed(target.split(b"/")) if name not in (b"", b".")]
                node = root if target.startswith(b"/") else node
            else:
                node = entry
        return node

    def _create_plain(self, parent: Node, name: bytes, kind: int) -> Node:
        host = self.prepare_entry(parent, name)
        if kind == stat.S_IFDIR:
            self.make_directory(parent, name, 0o755)
        else:
            os.mknod(host, 0o644)
        return Node(parent.path + b"/" + name, parent.mount, host, True, (), os.lstat(host))

    def entries(self, directory: Node) -> dict[bytes, "os.DirEntry[bytes]"]:
        """Return the entries of a directory, merged from all layers and keyed by name."""
        entries: dict[bytes, os.DirEntry[bytes]] = {}
        repeated = set()
        for host in (directory.upper, *directory.lowers) if directory.in_upper else directory.lowers:
            with os.scandir(host) as found:
                for entry in found:
                    if entries.setdefault(entry.name, entry) is not entry:
                        repeated.add(entry.name)
        for name in repeated:  # only a name that occurs in several layers can be a whiteout
            if is_whiteout(entries[name].stat(follow_symlinks=False)):
                del entries[name]
        return entries

    # --- changing

    def writable(self, node: Node) -> Node:
        """Copy a file to the writable layer if it is not there yet, and return the updated ``node``."""
        require(not node.mount.is_readonly, errno.EROFS)
        if node.in_upper:
            return node
        parent = self.writable(self.parent_of(node))
        if (st := _lstat(node.upper)) is None:
            copy_file(node.lowers[0], node.upper, node.st)
            os.utime(parent.upper, ns=(parent.st.st_atime_ns, parent.st.st_mtime_ns))
            st = os.lstat(node.upper)
            self.copies[node.lowers[0]] = st.st_ino
            self.originals[st.st_ino] = node.st
        node.in_upper = True
        node.st = st
        node.lowers = node.lowers if stat.S_ISDIR(st.st_mode) else ()
        return node

    def prepare_entry(self, parent: Node, name: bytes) -> bytes:
        """Prepare to create ``name`` in the directory ``parent``, and return the host path at which to create it.

        The directory is copied to the writable layer, and any whiteout for ``name`` is removed.
        """
        host = self.writable(parent).upper + b"/" + name
        if self._hides(parent, name) and (st := _lstat(host)) and is_whiteout(st):
            os.unlink(host)
        return host

    def _hides(self, parent: Node, name: bytes) -> bool:
        return bool(parent.lowers and self._below(parent, name)[1])

    def make_directory(self, parent: Node, name: bytes, mode: int) -> None:
        """Create the directory ``name`` in ``parent``. Call :meth:`prepare_entry` first."""
        host = parent.upper + b"/" + name
        os.mkdir(host, mode)
        if self._hides(parent, name):
            mark_opaque(host)

    def remove(self, parent: Node, name: bytes, node: Node) -> None:
        """Remove a file, or an empty directory."""
        self._check_movable(node)
        is_directory = stat.S_ISDIR(node.st.st_mode)
        if is_directory:
            self._clear(node)
        self.writable(parent)
        if node.in_upper:
            (os.rmdir if is_directory else os.unlink)(node.upper)
            self.originals.pop(node.st.st_ino if is_directory or node.st.st_nlink == 1 else 0, None)
        if self._hides(parent, name):
            make_whiteout(node.upper)

    def _check_movable(self, node: Node) -> None:
        require(node.path not in self.mounts, errno.EBUSY)
        require(not node.mount.is_readonly, errno.EROFS)

    def _clear(self, directory: Node) -> None:
        """Check that a merged directory is empty, and remove its whiteouts."""
        if directory.lowers:
            require(not self.entries(directory), errno.ENOTEMPTY)
            for name in os.listdir(directory.upper) if directory.in_upper else ():
                os.unlink(directory.upper + b"/" + name)

    def rename(self, old_parent: Node, old: Node, parent: Node, name: bytes, new: Node | None, flags: int) -> None:
        """Rename ``old`` to ``name`` in the directory ``parent``. ``flags`` are those of renameat2(2).

        ``new`` is the file that currently has this name, if there is one.
        """
        moved = [old, new] if new and flags & RENAME_EXCHANGE else [old]
        for node in (old, new) if new else (old,):
            self._check_movable(node)
        for node in (node for node in moved if stat.S_ISDIR(node.st.st_mode)):
            # Like overlayfs, refuse to rename a directory of a lower layer. Programs respond to EXDEV by copying.
            require(not node.lowers, errno.EXDEV)
            require(not any(path.startswith(node.path + b"/") for path in self.mounts), errno.EBUSY)
        if new and len(moved) == 1 and stat.S_ISDIR(new.st.st_mode):
            self._clear(new)
        for node in moved:
            self.writable(node)
        target = self.writable(parent).upper + b"/" + name if new else self.prepare_entry(parent, name)
        syscall("renameat2", 0, old.upper, 0, target, flags)
        old_name = old.path.rpartition(b"/")[2]
        places = [(parent, target), (old_parent, old.upper)]
        for node, (directory, host) in zip(moved, places, strict=False):
            # Like overlayfs, mark a moved directory as opaque, even if there is nothing below it to hide.
            if stat.S_ISDIR(node.st.st_mode) and directory.lowers:
                mark_opaque(host)
        if new and new.in_upper and len(moved) == 1:
            self.originals.pop(new.st.st_ino, None)
        if len(moved) == 1 and self._hides(old_parent, old_name):
            make_whiteout(old.upper)


def _merge(directories: tuple[bytes, ...], name: bytes) -> tuple[tuple[bytes, ...], os.stat_result | None]:
    hosts: list[bytes] = []
    top = None
    for directory in directories:
        host = directory + b"/" + name
        if (st := _lstat(host)) is None:
            continue
        is_directory = stat.S_ISDIR(st.st_mode)
        if is_whiteout(st) or (top and not is_directory):
            break
        hosts.append(host)
        top = top or st
        if not is_directory or has_opaque_mark(host):
            break
    return tuple(hosts), top


def _made_usable(host: bytes, st: os.stat_result) -> os.stat_result:
    """Make a file readable and writable on disk, and return its new stat result.

    This is needed for files that were written by a program outside the container, or while the node used namespaces.
    """
    if owner_records.usable_mode(st.st_mode) == st.st_mode or st.st_uid != PRIVILEGES.root_on_disk[0]:
        return st
    owner_records.make_usable(os.fsdecode(host), st)
    return os.lstat(host)


def copy_file(source: bytes, target: bytes, st: os.stat_result) -> None:
    """Copy a file of any type with its attributes. For a directory, the copy is empty."""
    try:
        if stat.S_ISLNK(st.st_mode):
            os.symlink(owner_records.read_link(source), target)
        elif stat.S_ISDIR(st.st_mode):
            os.mkdir(target, 0o700)
        else:
            os.mknod(target, stat.S_IFMT(st.st_mode) | 0o600)
        if stat.S_ISREG(st.st_mode):
            with Held(os.open(source, os.O_RDONLY | os.O_NOFOLLOW)) as old, Held(os.open(target, os.O_WRONLY)) as new:
                while os.sendfile(new, old, None, 1 << 30):
                    pass
        if not stat.S_ISLNK(st.st_mode):
            for name in os.listxattr(source):
                if name.startswith("user.") and name != OPAQUE_XATTR:
                    os.setxattr(target, name, os.getxattr(source, name))
            os.chmod(target, stat.S_IMODE(st.st_mode))
        os.utime(target, ns=(st.st_atime_ns, st.st_mtime_ns), follow_symlinks=False)
    except OSError as err:
        # Remove a partial copy, because it would hide the original.
        if err.errno != errno.EEXIST:
            with suppress(OSError):
                (os.rmdir if stat.S_ISDIR(st.st_mode) else os.unlink)(target)
        raise
