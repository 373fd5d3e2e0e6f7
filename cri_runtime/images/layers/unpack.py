"""Unpack layers (OCI image-spec, layer.md).

Layers are untrusted input: entries cannot escape the root, and every resource has a limit.

A layer becomes one overlayfs lower directory. Whiteouts become character devices 0/0 or the opaque attribute, but only
where a layer below has something to hide: overlayfs would list a whiteout in a directory that it does not merge.

Links in the image are resolved inside the image, also through the layers below (``upper.py``). An entry ``lib/x`` over
a lower layer's link ``lib -> usr/lib`` is written to ``usr/lib``, as by tools that apply layers to a mounted stack.

A layer reads the lower layers only where it must: for a parent directory that it does not contain itself, for a hard
link to one of their files, and at its end for its whiteouts. Layers can therefore unpack in parallel. No list of
unpacked files is kept in memory: the target directory serves as that list.
"""

import os
import stat
import tarfile
from collections.abc import Callable
from contextlib import closing, nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.header_parser import Header, headers
from knarr.cri_runtime.images.layers.layer import CHUNK_BYTES, ChunkReader
from knarr.cri_runtime.images.layers.tree import Rel, StackEntry, Tree, check_depth, is_whiteout, resolve
from knarr.cri_runtime.images.layers.upper import Below, Upper
from knarr.cri_runtime.images.layers.validation import WHITEOUT_PREFIX, check_owner, names_of, target_of
from knarr.cri_runtime.images.layers.xattrs import set_xattr, xattr_allowed
from knarr.linux.privileges import PRIVILEGES
from knarr.storage.files import write_all

_CREATE = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW | os.O_CLOEXEC


@dataclass(frozen=True)
class Limits:
    """The resources that one layer may use. Exceeding them raises UnsafeLayer."""

    entries: int = 2_000_000
    free_bytes: int = 1 << 30
    """Unpacked bytes that are allowed regardless of the compression ratio."""
    ratio: int = 1100
    """The maximum compression ratio of a large layer, as a defense against decompression bombs.

    It is just above 1030, the ratio that gzip reaches for a file of zeros, such as an empty disk image.
    """


@dataclass(frozen=True)
class Usage:
    """The disk space of an unpacked layer: bytes of its files, and inodes."""

    size_bytes: int
    inodes: int
    is_exact: bool = True
    """Whether the counts are exact. They are too high if the layer overwrote some of its own files."""


def unpack(
    layer: ChunkReader,
    target: Path,
    lowers: Below = (),
    limits: Limits | None = None,
    whiteouts: bool = True,
    below: Rel = (),
    implied_ns: int = 0,
    donor: Path | None = None,
) -> Usage:
    """Unpack ``layer`` into the empty directory ``target``, as the layer on top of ``lowers``.

    Args:
        whiteouts: False for a plain archive, where ``.wh.x`` is an ordinary name.
        below: the directory of the image to unpack into; it is created too.
        implied_ns: the modification time of directories that have no entry of their own.
        donor: the directory from which the layer was packed, if the caller is about to remove it. Its files are
            then moved instead of being written again.

    Reads the tar only up to its end marker; ``layer.diff_id()`` reads the rest. Blocks: call it in a thread.
    Raises UnsafeLayer with the entry's name, and OSError with the path. The caller then removes the partial ``target``.
    """
    with closing(Upper(target, lowers, implied_ns)) as upper, Tree(donor) if donor else nullcontext() as donor_tree:
        unpacker = _Unpacker(layer, upper, limits or Limits(), whiteouts, donor_tree)
        if below:
            upper.directory(below, "/".join(below))
        for header, tar in headers(layer):
            if not below or _relocate(header, below):
                unpacker.take(header, tar)
        upper.finish()
        return Usage(unpacker.size_bytes, upper.inodes, not upper.has_replaced)


def _relocate(entry: Header, below: Rel) -> bool:
    """Prefix the entry's path with the directory ``below``. Return False for the root entry, which must be skipped."""
    names = names_of(entry.name)
    entry.name = "/".join((*below, *names))
    if entry.type == tarfile.LNKTYPE:
        entry.linkname = "/".join((*below, *names_of(entry.linkname)))
    return bool(names)


class _Unpacker:
    """The state of one unpack operation."""

    def __init__(self, layer: ChunkReader, upper: Upper, limits: Limits, whiteouts: bool, donor: Tree | None) -> None:
        self._donor = donor
        self._layer = layer
        self._upper = upper
        self._limits = limits
        self._whiteouts = whiteouts
        self._copied_up: set[Rel] = set()
        """Files copied from layers below because this layer has hard links to them."""
        self._entries = 0
        self.size_bytes = 0

    def take(self, entry: Header, tar: tarfile.TarFile) -> None:
        """Unpack one tar entry."""
        self._charge(entry)
        rel = self._upper.place(entry.name)
        if not rel:
            self._root(entry)
        elif self._whiteouts and rel[-1].startswith(WHITEOUT_PREFIX):
            self._upper.hide(rel, entry.name)
        elif self._whiteouts and entry.type == tarfile.CHRTYPE and entry.device == (0, 0):  # overlayfs' own whiteout
            self._upper.hide((*rel[:-1], WHITEOUT_PREFIX + rel[-1]), entry.name)
        else:
            self._make(tar, entry, rel)

    def _charge(self, entry: Header) -> None:
        self._entries += 1
        if self._entries > self._limits.entries:
            raise UnsafeLayer(f"the layer has more than {self._limits.entries} entries")
        if entry.size < 0:
            raise UnsafeLayer(f'"{entry.name}": a tar header claims {entry.size} bytes')

    def _grow(self, entry: Header, size: int) -> None:
        """Add ``size`` to the number of unpacked bytes, and raise UnsafeLayer if the compression ratio is too high."""
        # Bytes are counted as they are read, not when a header announces them. Otherwise a large first file would
        # exceed the ratio, because hardly any compressed bytes have been read by then.
        self.size_bytes += size
        if self.size_bytes > self._limits.free_bytes:
            allowed = self._limits.ratio * max(self._layer.compressed_bytes, CHUNK_BYTES)
            if self.size_bytes > allowed:
                raise UnsafeLayer(f'"{entry.name}": the layer unpacks to over {self._limits.ratio} times its own size')

    # --- entries

    def _root(self, entry: Header) -> None:
        if entry.type == tarfile.DIRTYPE:
            self._upper.times.keep((), entry.mtime_ns)
            self._set_attributes(self._upper.tree.fd, entry)
            self._upper.track_setgid(entry.mode)

    def _make(self, tar: tarfile.TarFile, entry: Header, rel: Rel) -> None:
        if entry.type == tarfile.DIRTYPE:
            self._create_directory(entry, rel)
            return
        check_owner(entry.name, entry.uid, entry.gid)
        make = _CREATORS.get(entry.type)
        if make is None:
            raise UnsafeLayer(f'"{entry.name}": tar entries of type {entry.type!r} are not supported')
        try:
            make(self, tar, entry, rel)
        except FileExistsError:
            self._upper.clear(rel)
            make(self, tar, entry, rel)
        self._upper.inodes += 1

    def _create_directory(self, entry: Header, rel: Rel) -> None:
        check_depth(rel)
        try:
            self._upper.mkdir(rel, entry.mode, hide=False)
            new = True
        except FileExistsError:
            new = self._upper.replace_with_directory(rel, entry.mode)
        self._upper.note(rel)
        if not new or entry.xattrs or (entry.uid, entry.gid) != self._upper.owner:
            self._set_attributes(self._upper.at(rel), entry)
        self._upper.track_setgid(entry.mode)
        self._upper.times.keep(rel, entry.mtime_ns)

    def _file(self, tar: tarfile.TarFile, entry: Header, rel: Rel) -> None:
        """Create a regular file, reading its content from the layer stream."""
        if self._donor and self._move(self._donor, entry, rel):
            return
        fd = os.open(rel[-1], _CREATE, entry.mode & 0o777, dir_fd=self._upper.at(rel[:-1]))
        try:
            if entry.sparse is not None:
                self._copy_sparse(entry, tar.extractfile(entry.sparse), fd)
            elif entry.size:
                self._copy(entry, fd)
            if entry.xattrs or entry.mode & self._upper.inexact or (entry.uid, entry.gid) != self._upper.owner:
                self._set_attributes(fd, entry)
            os.utime(fd, ns=(entry.mtime_ns, entry.mtime_ns))
        finally:
            os.close(fd)

    def _move(self, donor: Tree, entry: Header, rel: Rel) -> bool:
        """Move the file from which ``entry`` was packed into the layer. Return False if it must be written instead."""
        source = donor.cached_fd(rel[:-1])
        target = self._upper.at(rel[:-1])
        name = rel[-1]
        try:
            # The layer omits some extended attributes, such as ACLs and those of overlayfs.
            if os.listxattr(f"/proc/self/fd/{source}/{name}", follow_symlinks=False):
                return False
            os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)
        except OSError:  # for example, it is on another file system
            return False
        os.utime(name, ns=(entry.mtime_ns, entry.mtime_ns), dir_fd=target, follow_symlinks=False)
        self.size_bytes += entry.size
        return True

    def _copy(self, entry: Header, fd: int) -> None:
        """Copy the content of a file without holes directly from the stream."""
        remaining = entry.size
        while remaining:
            piece = self._layer.piece(remaining)
            if not piece:
                raise UnsafeLayer(f'"{entry.name}": the layer ends inside the file')
            remaining -= len(piece)
            self._grow(entry, len(piece))
            write_all(fd, piece)

    def _copy_sparse(self, entry: Header, content: IO[bytes] | None, fd: int) -> None:
        """Copy the content of a sparse file, and keep its holes."""
        if content is None:
            raise UnsafeLayer(f'"{entry.name}": a sparse file without content')
        size = 0
        while chunk := content.read(CHUNK_BYTES):
            size += len(chunk)
            self._grow(entry, len(chunk))
            if any(chunk):
                write_all(fd, memoryview(chunk))
            else:
                os.lseek(fd, len(chunk), os.SEEK_CUR)
        os.ftruncate(fd, size)

    def _symlink(self, tar: tarfile.TarFile, entry: Header, rel: Rel) -> None:
        parent = self._upper.at(rel[:-1])
        os.symlink(target_of(entry.name, entry.linkname), rel[-1], dir_fd=parent)
        if (entry.uid, entry.gid) != self._upper.owner:
            os.chown(rel[-1], *PRIVILEGES.owner(entry.uid, entry.gid), dir_fd=parent, follow_symlinks=False)
        os.utime(rel[-1], ns=(entry.mtime_ns, entry.mtime_ns), dir_fd=parent, follow_symlinks=False)

    def _node(self, tar: tarfile.TarFile, entry: Header, rel: Rel) -> None:
        """Create a fifo or device. The container's cgroup decides whether a device may be used."""
        parent = self._upper.at(rel[:-1])
        name = rel[-1]
        major, minor = entry.device
        if not (0 <= major < 1 << 12 and 0 <= minor < 1 << 20):
            raise UnsafeLayer(f'"{entry.name}": invalid device number {major}:{minor}')
        if entry.type == tarfile.CHRTYPE and (major, minor) == (0, 0):
            raise UnsafeLayer(f'"{entry.name}": a device that hides files of other layers')
        # The kernel creates no devices in a user namespace, so use an empty file instead.
        kind = stat.S_IFREG if PRIVILEGES.is_confined and entry.type != tarfile.FIFOTYPE else _NODES[entry.type]
        os.mknod(name, kind | 0o600, os.makedev(major, minor), dir_fd=parent)
        os.chown(name, *PRIVILEGES.owner(entry.uid, entry.gid), dir_fd=parent, follow_symlinks=False)
        os.chmod(name, entry.mode & 0o7777, dir_fd=parent)
        os.utime(name, ns=(entry.mtime_ns, entry.mtime_ns), dir_fd=parent, follow_symlinks=False)

    def _link(self, tar: tarfile.TarFile, entry: Header, rel: Rel) -> None:
        names = names_of(entry.linkname)
        target = names if self._upper.is_known_directory(names[:-1]) else resolve(names, self._upper.readlink)
        present = self._upper.tree.lstat(target) if target else None
        if present is not None and not is_whiteout(present):
            linked: StackEntry | None = StackEntry(present, self._upper.tree)
        else:
            linked = self._upper.stack.lookup(target) if target else None
        if linked is None or target == rel:
            raise UnsafeLayer(f'"{entry.name}": a hard link to "{entry.linkname}", which does not exist')
        if linked.is_dir:
            raise UnsafeLayer(f'"{entry.name}": a hard link to "{entry.linkname}", a directory')
        if linked.tree is not self._upper.tree:
            self._copy_up(linked, target, entry.name)
        with self._upper.tree.directory(target[:-1]) as source:
            os.link(target[-1], rel[-1], src_dir_fd=source, dst_dir_fd=self._upper.at(rel[:-1]), follow_symlinks=False)

    def _copy_up(self, lower: StackEntry, rel: Rel, entry_name: str) -> None:
        """Copy a lower layer's file into this layer, so that a hard link to it can be created."""
        if not stat.S_ISREG(lower.st.st_mode):
            raise UnsafeLayer(f'"{entry_name}": a hard link to a lower layer\'s special file or link')
        if rel in self._copied_up:  # copying it repeatedly would let a tiny layer fill the disk
            raise UnsafeLayer(f'"{entry_name}": a hard link to "{"/".join(rel)}", which this layer has removed')
        self._copied_up.add(rel)
        self._upper.directory(rel[:-1], entry_name)
        source = lower.tree.open(rel)
        target = os.open(rel[-1], _CREATE, 0o600, dir_fd=self._upper.at(rel[:-1]))
        try:
            os.fchown(target, lower.st.st_uid, lower.st.st_gid)
            os.fchmod(target, stat.S_IMODE(lower.st.st_mode))
            while os.sendfile(target, source, None, 1 << 30):
                pass
            for key in os.listxattr(source):
                os.setxattr(target, key, os.getxattr(source, key))
            os.utime(target, ns=(lower.st.st_atime_ns, lower.st.st_mtime_ns))
        finally:
            os.close(target)
            os.close(source)
        self.size_bytes += lower.st.st_size
        self._upper.inodes += 1

    def _set_attributes(self, fd: int, entry: Header) -> None:
        """Set the owner, then the mode, then the extended attributes, because chown clears setuid bits and
        capabilities.
        """
        check_owner(entry.name, entry.uid, entry.gid)
        uid, gid = PRIVILEGES.owner(entry.uid, entry.gid)
        os.fchown(fd, uid, gid)
        # A setuid program whose owner cannot be mapped must not run as root instead.
        lost = (stat.S_ISUID if uid != entry.uid else 0) | (stat.S_ISGID if gid != entry.gid else 0)
        os.fchmod(fd, entry.mode & 0o7777 & ~lost)
        for key, value in entry.xattrs.items():
            if xattr_allowed(key):
                set_xattr(fd, key, value)


_NODES = {tarfile.FIFOTYPE: stat.S_IFIFO, tarfile.CHRTYPE: stat.S_IFCHR, tarfile.BLKTYPE: stat.S_IFBLK}
_CREATORS: dict[bytes, Callable[[_Unpacker, tarfile.TarFile, Header, Rel], None]] = {
    tarfile.REGTYPE: _Unpacker._file,
    tarfile.LNKTYPE: _Unpacker._link,
    tarfile.SYMTYPE: _Unpacker._symlink,
    **dict.fromkeys(_NODES, _Unpacker._node),
}
