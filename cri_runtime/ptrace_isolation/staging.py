"""Presents part of a container's file system as a real directory, for ``docker cp``, ``export`` and new volumes.

Without namespaces, the container's layers cannot be mounted. The files are therefore hard-linked or copied into a
temporary tree. If the caller asks for a writable tree, the files that the caller adds are moved into the container
afterwards. The functions block, and raise OSError.
"""

import errno
import os
import stat
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from knarr.cri_runtime.ptrace_isolation.confinement import open_inside
from knarr.cri_runtime.ptrace_isolation.directory_cache import announce_change
from knarr.cri_runtime.ptrace_isolation.union import Mount, Node, Union
from knarr.cri_runtime.ptrace_isolation.workspace import Workspace, copy_file
from knarr.cri_runtime.syscalls.files import OWNED, SHARED, VOLUME
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.linux import owner_records, real_owners
from knarr.linux.constants import O_PATH
from knarr.linux.directories import remove_tree
from knarr.linux.layer_formats import layer_format
from knarr.linux.owner_records import fd_path, read_link
from knarr.linux.paths import Held
from knarr.protos.knarr.pods_pb2 import ContainerLayout


@contextmanager
def stage(
    layout: ContainerLayout, binds: Sequence[tuple[str, str, bool]], path: str, has_contents: bool, writable: bool
) -> Iterator[int]:
    """Build a temporary tree that contains the container's file ``path``, and yield a descriptor of the tree's root.

    The tree includes the directories and symbolic links that lead to ``path``. If ``has_contents`` is true, the tree
    also includes the file's data, or everything below ``path`` if that is a directory.
    """
    with _union_of(layout, binds) as (union, scratch):
        tree = _Tree(union, os.fsencode(scratch / "root"))
        top = tree.add_way(os.fsencode(path))
        if top and has_contents:
            tree.add_contents(union.resolve(os.fsencode(path), follows=path.endswith(("/", "/."))))
        tree.finish()
        with Held(os.open(tree.top, O_PATH)) as root:
            yield root
        if top and writable:
            _merge(union, tree.top + top.path, top, tree.staged)


def remove_paths(
    layout: ContainerLayout, binds: Sequence[tuple[str, str, bool]], files: Sequence[str], directories: Sequence[str]
) -> None:
    """Remove a container's ``files``, and then those of ``directories`` that are empty. Missing paths are skipped."""
    with _union_of(layout, binds) as (union, _):
        for is_directory, paths in ((False, files), (True, directories)):
            for directory, name in (os.path.split(os.fsencode(path)) for path in paths):
                with suppress(FileNotFoundError, OSError if is_directory else NotADirectoryError):
                    parent = union.resolve(directory)
                    node = union.child(parent, name) if stat.S_ISDIR(parent.st.st_mode) else None
                    if node and stat.S_ISDIR(node.st.st_mode) == is_directory:
                        union.remove(parent, name, node)


@contextmanager
def _union_of(layout: ContainerLayout, binds: Sequence[tuple[str, str, bool]]) -> Iterator[tuple[Union, Path]]:
    """Yield a container's file tree, and a temporary directory beside its writable layer."""
    scratch = Path(tempfile.mkdtemp(prefix="view-", dir=Path(layout.upper_dir).parent))
    try:
        lowers = tuple(map(os.fsencode, layout.lower_dirs))
        union = Union(Mount(b"", os.fsencode(layout.upper_dir), lowers, workspace=Workspace(bytes(scratch), True)))
        for source, target, is_readonly in sorted(binds, key=lambda bind: bind[1].count("/")):
            kind = VOLUME if owner_records.is_volume(source) else OWNED if layer_format().has_real_owners else SHARED
            mount = Mount(
                os.fsencode(target), os.path.realpath(os.fsencode(source)), kind=kind, is_readonly=is_readonly
            )
            mount.source = mount.upper
            union.mount(mount)
        yield union, scratch
    finally:
        announce_change(layout.upper_dir)
        remove_tree(scratch)


class _Tree:
    def __init__(self, union: Union, top: bytes) -> None:
        self._union = union
        self.top = top
        self.staged: dict[bytes, Node] = {}
        """The container's files that have been added to the temporary tree, by their paths in that tree on the host."""
        self._add(union.top(union.mounts[b""]))

    def add_way(self, path: bytes) -> Node | None:
        """Add ``path`` to the temporary tree, with the directories and symbolic links that lead to it.

        Return the file at ``path``, or None if the path cannot be resolved.
        """
        seen: list[Node] = []
        try:
            return self._union.resolve(path, seen=seen)
        except OSError:  # the caller gets the same error when it looks up the path in the temporary tree
            return None
        finally:
            for node in seen:
                self._add(node, has_data=False)

    def add_contents(self, top: Node) -> None:
        """Add the contents of ``top`` to the temporary tree: a regular file's data, or everything below a directory."""
        if stat.S_ISREG(top.st.st_mode):
            os.unlink(self.top + top.path)
            del self.staged[self.top + top.path]
        pending = [top]
        while pending:
            self._add(node := pending.pop())
            if stat.S_ISDIR(node.st.st_mode):
                pending += filter(None, (self._union.child(node, name) for name in self._union.entries(node)))

    def _add(self, node: Node, has_data: bool = True) -> None:
        host = self.top + node.path
        kind = stat.S_IFMT(node.st.st_mode)
        if self.staged.setdefault(host, node) is not node or kind in (stat.S_IFSOCK, stat.S_IFCHR, stat.S_IFBLK):
            return
        if kind == stat.S_IFREG and not has_data:  # the caller needs only the file's metadata
            os.mknod(host, 0o600)
            os.truncate(host, node.st.st_size)
            return
        # Hard-link a file from the container's layers. A file in a volume or a bind mount is copied instead, because
        # its link count must not change.
        if kind == stat.S_IFREG and node.mount.lowers:
            with suppress(OSError):  # if the layer is on another file system, fall back to copying
                return os.link(node.host, host)
        with suppress(FileNotFoundError):  # the container may have just removed the file
            copy_file(node.host, host, node.st)
            if kind == stat.S_IFDIR:
                os.chmod(host, 0o700)
            if node.mount.kind == OWNED:
                _record_real_owner(host, node.st)
        return

    def finish(self) -> None:
        """Give the files in the temporary tree their original modes and timestamps, after all files have been added."""
        for host, node in reversed(self.staged.items()):
            is_plain = stat.S_IFMT(node.st.st_mode) in (stat.S_IFDIR, stat.S_IFREG) and os.path.lexists(host)
            if is_plain and not os.path.samestat(os.lstat(host), node.st):
                os.utime(host, ns=(node.st.st_atime_ns, node.st.st_mtime_ns))
                os.chmod(host, stat.S_IMODE(node.st.st_mode))


def _record_real_owner(copy: bytes, original: os.stat_result) -> None:
    """Store the real owner of a file in its copy, because the temporary tree has the format of a layer."""
    if original.st_uid or not owner_records.record_of(os.fsdecode(copy)):
        layer_format().record_owner(os.fsdecode(copy), (original.st_uid, original.st_gid))


def _merge(union: Union, source: bytes, directory: Node, staged: dict[bytes, Node]) -> None:
    """Move the entries of the host's directory ``source`` into a directory of the container."""
    for name in os.listdir(source):
        host = source + b"/" + name
        st = os.lstat(host)
        old = union.child(directory, name)
        if stat.S_ISDIR(st.st_mode):
            if old and stat.S_ISLNK(old.st.st_mode) and not owner_records.recorded_owner(os.fsdecode(host)):
                # The container has a symbolic link at this path. The extracted archive has files below the path, but no
                # entry for the directory itself. Keep the link, and move the files into the link's target.
                old = union.resolve(old.path, creates=stat.S_IFDIR)
            _merge_directory(union, host, directory, name, old, staged)
        elif not (host in staged and stat.S_ISLNK(st.st_mode) and old and read_link(host) == read_link(old.host)):
            _replace_file(union, host, directory, name, old)


def _merge_directory(
    union: Union, host: bytes, parent: Node, name: bytes, old: Node | None, staged: dict[bytes, Node]
) -> None:
    st = os.lstat(host)
    record = owner_records.read(os.fsdecode(host), st)
    if old and not stat.S_ISDIR(old.st.st_mode):
        union.remove(parent, name, old)
        old = None
    if old is None:
        with union.creating(parent, name) as new:
            os.mkdir(new, 0o755)
    directory = old or union.resolve(parent.path + b"/" + name)
    _merge(union, host, directory, staged)
    # A directory has a stored owner only if the extracted archive has an entry for that directory.
    if record:
        target = os.fsdecode(union.writable(directory).upper)
        has_records = directory.mount.has_records
        if directory.mount.kind == OWNED:
            with Held(open_inside(directory.mount, directory.upper, directory.st)) as fd:
                real_owners.give_new(fd_path(fd), record.owner, st.st_mode)
        os.chmod(target, stat.S_IMODE(st.st_mode if has_records else record.mode_of(st.st_mode)))
        os.utime(target, ns=(st.st_atime_ns, st.st_mtime_ns))
        if has_records:
            owner_records.write(target, st, record.owner, mode=record.mode)


def _replace_file(union: Union, host: bytes, parent: Node, name: bytes, old: Node | None) -> None:
    require(not (old and stat.S_ISDIR(old.st.st_mode)), errno.EISDIR)
    require(not (old and old.path in union.mounts), errno.EBUSY)
    target = union.writable(parent).upper + b"/" + name
    is_real = parent.mount.kind == OWNED
    with Held(os.open(host, O_PATH | os.O_NOFOLLOW)) as fd:
        record = real_owners.read(fd_path(fd), st := os.fstat(fd))
        mode = record.mode_of(st.st_mode)
        if is_real:
            real_owners.give_new(fd_path(fd), record.owner, mode)
        elif not parent.mount.has_records:
            owner_records.remove(fd_path(fd), st)
    try:
        os.rename(host, target)  # this also replaces a whiteout
    except OSError as err:
        if err.errno != errno.EXDEV:
            raise
        with Workspace(parent.upper, False).scratch() as copy:
            # The copy belongs to root at first, so it must not be a setuid program yet.
            copy_file(host, copy, os.lstat(host), bits=0o1777 if is_real else 0o7777)
            if is_real:
                with Held(open_inside(parent.mount, copy)) as fd:
                    real_owners.give_new(fd_path(fd), record.owner, mode)
            os.rename(copy, target)
