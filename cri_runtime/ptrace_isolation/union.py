"""Merges an image's layers and a writable layer as overlayfs does, and combines the result with the container's mounts.

A *host path* is the location of a file on disk, whereas *path* alone means the location that the container sees. All
paths are bytes, and the container's root directory has the empty path. The functions raise OSError.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager, nullcontext

from knarr.cri_runtime.ptrace_isolation.directory_cache import DirectoryCache
from knarr.cri_runtime.ptrace_isolation.long_paths import inside
from knarr.cri_runtime.ptrace_isolation.tmpfs import Tmpfs
from knarr.cri_runtime.ptrace_isolation.workspace import RENAME_EXCHANGE, RENAME_NOREPLACE, Workspace, copy_file, rename
from knarr.cri_runtime.syscalls.files import RECORDED, VOLUME
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.linux import owner_records
from knarr.linux.layer_formats import is_whiteout, layer_format
from knarr.linux.paths import open_plain
from knarr.linux.symlinks import walk_path

_CACHED_MAX = 50_000
_NOTHING: tuple[tuple[bytes, ...], os.stat_result | None] = (), None


class Mount:
    """An emulated mount at the container's path ``target``. Its source is a host path or a stack of layers."""

    def __init__(
        self,
        target: bytes,
        upper: bytes,
        lowers: tuple[bytes, ...] = (),
        kind: str = RECORDED,
        is_readonly: bool = False,
        workspace: Workspace | None = None,
    ) -> None:
        """Describe a mount.

        ``upper`` is the host path of the writable layer or of a bind mount's source, or is empty if there is neither.
        ``lowers`` are the host paths of the read-only layers, topmost first. ``kind`` determines which user appears to
        own the files (see ``syscalls/files.py``). A writable layer needs a ``workspace``.
        """
        self.target = target
        self.upper = upper
        self.lowers = lowers
        self.kind = kind
        self.is_readonly = is_readonly or not upper
        self.has_records = kind in (RECORDED, VOLUME)
        self.workspace = workspace
        self.device = 0
        """The device number that the container sees, or 0 for a bind mount, which shows that of its source."""
        self.source = b""
        """For a bind mount in the container's spec, the host path that its source had when the container started."""
        self.is_pinned = False
        """Whether the source must be accessed through a descriptor (see :meth:`hold`)."""
        self.tmpfs: Tmpfs | None = None
        self.shows: Callable[[bytes], bool] | None = None
        """A test of whether the container may see an entry, for a directory that also has entries of the host."""
        self.refresh: Callable[[], None] | None = None
        """What brings a generated directory up to date before the container looks at it."""

    @property
    def flags(self) -> int:
        """The flags of mount(2) that the tracer must enforce, such as MS_NOEXEC."""
        return self.tmpfs.flags if self.tmpfs else 0

    def hold(self) -> int:
        """Open the source without following any link, and access it through the returned descriptor from now on.

        Like a real bind mount, this mount then keeps showing the same file if the source is renamed or replaced.
        """
        fd = open_plain(os.fsdecode(self.source))
        # The dot makes calls that do not follow a final link reach the directory too.
        self.upper = b"/proc/%d/fd/%d" % (os.getpid(), fd) + (b"/." if stat.S_ISDIR(os.fstat(fd).st_mode) else b"")
        if self.tmpfs:
            self.tmpfs.directory = self.upper
        return fd

    def current_source(self) -> bytes:
        """Return the host path that a bind mount's source has now."""
        return os.readlink(self.upper.removesuffix(b"/.")) if self.is_pinned else self.source


class Node:
    """A file that the container sees.

    ``upper`` is the file's host path in the mount's writable layer, where it may not exist yet. ``lowers`` are the
    file's host paths in the other layers, topmost first, without those that a higher layer hides. ``st`` is the status
    of the topmost file. ``status`` is the ``struct stat`` that the container has seen, if the file cannot change.
    ``way`` is described in ``routes.py``.
    """

    __slots__ = ("in_upper", "lowers", "mount", "path", "st", "status", "upper", "way")

    def __init__(
        self, path: bytes, mount: Mount, upper: bytes, in_upper: bool, lowers: tuple[bytes, ...], st: os.stat_result
    ) -> None:
        self.path = path
        self.mount = mount
        self.upper = upper
        self.in_upper = in_upper
        self.lowers = lowers
        self.st = st
        self.status = b""
        self.way: tuple[Node, ...] = ()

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
        self.on_copy: Callable[[Node], None] = lambda node: None
        """What is told about each file that has just been copied. The node still describes the original."""
        self.watched: set[bytes] = set()
        """The host paths of the directories that have been watched with inotify."""
        self.muted: Callable[..., AbstractContextManager[None]] = lambda *directories: nullcontext()
        """What hides changes of the directories with the given host paths from their watchers."""
        self.directories = DirectoryCache[Node]()
        self._lower_entries: dict[bytes, tuple[tuple[bytes, ...], os.stat_result | None]] = {}

    def mount(self, mount: Mount) -> None:
        """Add a mount. The mount point is resolved inside the container, and is created if it is missing."""
        is_directory = stat.S_ISDIR(os.stat(mount.upper or mount.lowers[0]).st_mode)
        point = self.resolve(mount.target, creates=stat.S_IFDIR if is_directory else stat.S_IFREG)
        require(stat.S_ISDIR(point.st.st_mode) == is_directory, errno.ENOTDIR)
        mount.target = point.path
        self.attach(mount)

    def attach(self, mount: Mount) -> None:
        """Add a mount whose target exists and contains no symbolic link. It hides the mounts below that target."""
        self.mounts = {path: known for path, known in self.mounts.items() if not path.startswith(mount.target + b"/")}
        self.mounts[mount.target] = mount

    def hold_sources(self) -> None:
        """Hold the sources of the pinned mounts until this process exits. Each process that uses them must do so."""
        for mount in self.mounts.values():
            if mount.is_pinned:
                mount.hold()

    # --- looking up

    def top(self, mount: Mount) -> Node:
        """Return the root directory of a mount. If a single file is mounted, return that file."""
        if mount.refresh:
            mount.refresh()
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
        if mount.shows and not mount.shows(name):
            return None
        upper = (inside(parent.upper) if parent.in_upper else parent.upper + b"/") + name
        st = _lstat(upper) if parent.in_upper else None
        lowers, lower_st = self._below(parent, name) if parent.lowers else _NOTHING
        if st is None:
            return Node(path, mount, upper, False, lowers, lower_st) if lower_st else None
        if mount.lowers and is_whiteout(st):
            return None
        if st.st_mode & 0o700 != 0o700 and mount.has_records and not mount.is_readonly:
            st = _made_usable(upper, st)
        if lower_st and not (
            stat.S_ISDIR(st.st_mode) and stat.S_ISDIR(lower_st.st_mode) and not layer_format().has_opaque_mark(upper)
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
        above, _, last = path.rpartition(b"/")
        if parent := self.directories.current().get(above) if path else None:
            return self.child(parent, last)
        node: Node | None = self.top(root := self.mounts[b""])
        for name in path.split(b"/")[1:]:
            if not (node and stat.S_ISDIR(node.st.st_mode)):
                return None
            if node.path == above and node.mount is root:
                self.directories.put(above, node)
            node = self.child(node, name)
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

        def step(directory: Node, name: bytes, is_last: bool) -> Node | bytes:
            if name == b".":
                return directory
            require(stat.S_ISDIR(directory.st.st_mode), errno.ENOTDIR)
            entry = self.parent_of(directory) if name == b".." else self.child(directory, name)
            if entry is None:
                if not creates:
                    raise OSError(errno.ENOENT, os.strerror(errno.ENOENT), os.fsdecode(path))
                entry = self._create_plain(directory, name, creates if is_last else stat.S_IFDIR)
            if seen is not None:
                seen.append(entry)
            is_followed = stat.S_ISLNK(entry.st.st_mode) and (follows or not is_last)
            return owner_records.read_link(entry.host) if is_followed else entry

        root = self.top(self.mounts[b""])
        return walk_path(path, root, lambda: root, step)

    def _create_plain(self, parent: Node, name: bytes, kind: int) -> Node:
        with self.creating(parent, name) as host:
            os.mkdir(host, 0o755) if kind == stat.S_IFDIR else os.mknod(host, 0o644)
        host = inside(parent.upper) + name
        return Node(parent.path + b"/" + name, parent.mount, host, True, (), os.lstat(host))

    def entries(self, directory: Node) -> dict[bytes, os.DirEntry[bytes]]:
        """Return the entries of a directory, merged from all layers and keyed by name."""
        entries: dict[bytes, os.DirEntry[bytes]] = {}
        repeated = set()
        for host in (directory.upper, *directory.lowers) if directory.in_upper else directory.lowers:
            with os.scandir(inside(host)) as found:
                for entry in found:
                    if entries.setdefault(entry.name, entry) is not entry:
                        repeated.add(entry.name)
        for name in repeated:  # only a name that occurs in several layers can be a whiteout
            if is_whiteout(entries[name].stat(follow_symlinks=False)):
                del entries[name]
        shows = directory.mount.shows
        return {name: entry for name, entry in entries.items() if shows(name)} if shows else entries

    # --- changing

    def writable(self, node: Node, is_emptied: bool = False) -> Node:
        """Copy a file to the writable layer if it is not there yet, and return the updated ``node``.

        Pass ``is_emptied`` if the caller is about to empty a regular file. Its data is then not copied.
        """
        require(not node.mount.is_readonly, errno.EROFS)
        return self.copy_up(node, is_emptied)

    def copy_up(self, node: Node, is_emptied: bool = False) -> Node:
        """Like :meth:`writable`, but also for a root file system that is read-only for the container."""
        if node.in_upper:
            return node
        parent = self.copy_up(self.parent_of(node))
        node.upper = inside(parent.upper) + node.path.rpartition(b"/")[2]
        if (st := _lstat(node.upper)) is None:
            with self.muted(parent.upper, os.path.dirname(parent.upper)):
                _workspace_of(node).copy(node.lowers[0], node.upper, node.st, is_emptied)
                os.utime(parent.upper, ns=(parent.st.st_atime_ns, parent.st.st_mtime_ns))
            st = os.lstat(node.upper)
            self.copies[node.lowers[0]] = st.st_ino
            self.originals[st.st_ino] = node.st
            self.on_copy(node)
        if stat.S_ISDIR(st.st_mode):
            self.directories.clear()
        node.in_upper = True
        node.st = st
        node.status = b""
        node.lowers = node.lowers if stat.S_ISDIR(st.st_mode) else ()
        return node

    def is_direct(self, parent: Node, name: bytes) -> bool:
        """Return whether a thread itself can create ``name``. A whiteout or :attr:`muted` could be in the way."""
        return not (parent.lowers and (parent.upper in self.watched or self._hides(parent, name)))

    @contextmanager
    def creating(self, parent: Node, name: bytes, has_steps: bool = False) -> Iterator[bytes]:
        """Yield the host path at which the caller must create the new file ``name`` of the directory ``parent``.

        Pass ``has_steps`` if the caller needs several system calls for that. In a writable layer, the file then
        appears only when the block has succeeded.
        """
        host = inside(self.writable(parent).upper) + name
        hides = self._hides(parent, name)
        # A watcher expects a new file to be created, and not to be moved in.
        if parent.upper in self.watched or not (hides or (has_steps and parent.mount.workspace)):
            with self._without_whiteout(parent, host) if hides else nullcontext():
                yield host
            return
        workspace = _workspace_of(parent)
        with workspace.scratch() as new:
            yield new
            if parent.st.st_mode & stat.S_ISGID and stat.S_ISDIR(mode := os.lstat(new).st_mode):
                os.chmod(new, mode | stat.S_ISGID)  # as if the directory had been created in its parent
            if not hides:
                rename(new, host, RENAME_NOREPLACE)
                return
            require(_is_whiteout_at(host), errno.EEXIST)
            if is_directory := stat.S_ISDIR(os.lstat(new).st_mode):
                layer_format().mark_opaque(new)
            workspace.replace(new, host, is_directory)

    @contextmanager
    def _without_whiteout(self, parent: Node, host: bytes) -> Iterator[None]:
        """Take the whiteout ``host`` of a watched directory away, so that the block can create a file in its place."""
        require(_is_whiteout_at(host), errno.EEXIST)
        with self.muted(parent.upper):
            os.unlink(host)
        try:
            yield
        finally:
            with self.muted(parent.upper):
                if (st := _lstat(host)) is None:
                    layer_format().make_whiteout(host)
                elif stat.S_ISDIR(st.st_mode):
                    layer_format().mark_opaque(host)

    def _hides(self, parent: Node, name: bytes) -> bool:
        return bool(parent.lowers and self._below(parent, name)[1])

    def remove(self, parent: Node, name: bytes, node: Node) -> None:
        """Remove a file, or an empty directory."""
        self._check_movable(node)
        is_directory = stat.S_ISDIR(node.st.st_mode)
        hides = self._hides(parent, name)
        require(not (is_directory and hides and self.entries(node)), errno.ENOTEMPTY)
        self.writable(parent)
        if hides and parent.upper in self.watched:  # only the removal of a real entry tells the watchers
            self.copy_up(node)
            with self.muted(node.upper):
                for whiteout in os.listdir(node.upper) if is_directory else ():
                    os.unlink(inside(node.upper) + whiteout)
            (os.rmdir if is_directory else os.unlink)(node.upper)
            with self.muted(parent.upper):
                layer_format().make_whiteout(node.upper)
        elif not node.in_upper:
            layer_format().make_whiteout(inside(parent.upper) + name)
        elif hides:
            with _whiteout(parent) as whiteout:
                _workspace_of(parent).replace(whiteout, node.upper, is_directory)
        else:
            (os.rmdir if is_directory else os.unlink)(node.upper)
        self._forget_original(node)

    def _forget_original(self, removed: Node) -> None:
        if removed.in_upper and (stat.S_ISDIR(removed.st.st_mode) or removed.st.st_nlink == 1):
            self.originals.pop(removed.st.st_ino, None)

    def _check_movable(self, node: Node) -> None:
        require(node.path not in self.mounts, errno.EBUSY)
        require(not node.mount.is_readonly, errno.EROFS)

    def rename(self, old_parent: Node, old: Node, parent: Node, name: bytes, new: Node | None, flags: int) -> None:
        """Rename ``old`` to ``name`` in the directory ``parent``. ``flags`` are those of renameat2(2).

        ``new`` is the file that currently has this name, if there is one.
        """
        moved = [(old, parent), (new, old_parent)] if new and flags & RENAME_EXCHANGE else [(old, parent)]
        for node in (old, new) if new else (old,):
            self._check_movable(node)
        for node in (node for node, _ in moved if stat.S_ISDIR(node.st.st_mode)):
            # Like overlayfs, refuse to rename a directory of a lower layer. Programs respond to EXDEV by copying.
            require(not node.lowers, errno.EXDEV)
            require(not any(path.startswith(node.path + b"/") for path in self.mounts), errno.EBUSY)
        if new and new.lowers and len(moved) == 1 and stat.S_ISDIR(new.st.st_mode):
            require(not self.entries(new), errno.ENOTEMPTY)
        for node, destination in moved:
            self.writable(node)
            # Like overlayfs, mark a moved directory as opaque, even if there is nothing below it to hide.
            # A watcher would see that as a change of the directory, so it is spared a needless mark.
            is_spared = node.upper in self.watched and len(moved) == 1 and not self._hides(parent, name)
            if stat.S_ISDIR(node.st.st_mode) and destination.lowers and not is_spared:
                layer_format().mark_opaque(node.upper)
        target = inside(self.writable(parent).upper) + name
        leaves_whiteout = self._hides(old_parent, old.path.rpartition(b"/")[2])
        if len(moved) == 2 or not (leaves_whiteout or self._hides(parent, name)):
            rename(old.upper, target, flags)
        elif stat.S_ISDIR(old.st.st_mode):
            self._move_directory(old, parent, name, new, leaves_whiteout)
        elif leaves_whiteout and {old_parent.upper, parent.upper} & self.watched:
            os.rename(old.upper, target)
            with self.muted(old_parent.upper):
                layer_format().make_whiteout(old.upper)
        elif leaves_whiteout:
            _move_over_whiteout(old, target)
        else:
            os.rename(old.upper, target)
        if old.upper in self.watched:
            self.watched.add(target)
        if new and len(moved) == 1:
            self._forget_original(new)

    def _move_directory(self, old: Node, parent: Node, name: bytes, new: Node | None, leaves_whiteout: bool) -> None:
        """Move a directory by exchanging it with a whiteout, so that no deleted file shows at either of its names."""
        target = inside(parent.upper) + name
        if new and not leaves_whiteout:
            # The replaced directory may still hold whiteouts, so first swap it for an empty one that hides as much.
            with _workspace_of(old).scratch() as empty:
                copy_file(self.writable(new).upper, empty, new.st)
                layer_format().mark_opaque(empty)
                _workspace_of(old).replace(empty, target, True)
            os.rename(old.upper, target)
            return
        if new:
            self.remove(parent, name, new)
        if not _is_whiteout_at(target):
            layer_format().make_whiteout(target)
        _workspace_of(old).replace(old.upper, target, True)
        if not leaves_whiteout:
            os.unlink(old.upper)


def _workspace_of(node: Node) -> Workspace:
    assert node.mount.workspace is not None
    return node.mount.workspace


@contextmanager
def _whiteout(neighbor: Node) -> Iterator[bytes]:
    """Yield the host path of a new whiteout, which can be moved into the writable layer of ``neighbor``."""
    with _workspace_of(neighbor).scratch() as path:
        layer_format().make_whiteout(path)
        yield path


def _is_whiteout_at(host: bytes) -> bool:
    return bool((st := _lstat(host)) and is_whiteout(st))


def _move_over_whiteout(old: Node, target: bytes) -> None:
    """Move a file that hides one of a lower layer, and leave a whiteout in its place.

    For a moment, the file has both names, as rename(2) allows. The hidden file never shows.
    """
    with _whiteout(old) as whiteout, _workspace_of(old).scratch() as link:
        os.link(old.upper, link, follow_symlinks=False)
        os.rename(link, target)
        os.rename(whiteout, old.upper)


def _merge(directories: tuple[bytes, ...], name: bytes) -> tuple[tuple[bytes, ...], os.stat_result | None]:
    hosts: list[bytes] = []
    top = None
    for directory in directories:
        host = inside(directory) + name
        if (st := _lstat(host)) is None:
            continue
        is_directory = stat.S_ISDIR(st.st_mode)
        if is_whiteout(st) or (top and not is_directory):
            break
        hosts.append(host)
        top = top or st
        if not is_directory or layer_format().has_opaque_mark(host):
            break
    return tuple(hosts), top


def _made_usable(host: bytes, st: os.stat_result) -> os.stat_result:
    """Make a file readable and writable on disk, and return its new stat result.

    This is needed for files that were written by a program outside the container, or while the node used namespaces.
    """
    if owner_records.usable_mode(st.st_mode) == st.st_mode or st.st_uid != layer_format().root_on_disk[0]:
        return st
    owner_records.make_usable(os.fsdecode(host), st)
    return os.lstat(host)
