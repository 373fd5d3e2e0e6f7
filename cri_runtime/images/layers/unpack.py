"""Unpacks a layer (OCI image-spec, layer.md) as one overlayfs lower directory.

This adds three things to :mod:`knarr.trees.unpack`: limits on resources, whiteouts, and the layers below. An entry
``lib/x`` over a lower layer's link ``lib -> usr/lib`` is written to ``usr/lib``, as if the layers were mounted.

A layer reads the lower layers only where it must: for a parent directory that it does not contain itself, for a hard
link to one of their files, and at its end for its whiteouts. Layers can therefore unpack in parallel.
"""

import errno
import os
import stat
import tarfile
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from knarr.cri_runtime.id_emulation.image_owners import Owners
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.layer_tree import write_owners
from knarr.cri_runtime.images.layers.stack import LAYER_KEEPS, Stack, StackEntry, check_depth, open_layers
from knarr.cri_runtime.images.layers.whiteouts import WHITEOUT_PREFIX, Whiteouts, make_opaque
from knarr.linux import owner_records
from knarr.linux.layer_formats import is_whiteout, layer_format
from knarr.linux.privileges import PRIVILEGES
from knarr.trees.chunks import ChunkReader
from knarr.trees.entry import CHUNK_BYTES, DEVICE_TYPES, DIRECTORY, FILE, BadArchive, Entry, SparseContent
from knarr.trees.parallel import ParallelUnpacker
from knarr.trees.read import Reader, path_at
from knarr.trees.tar_reader import read_tar
from knarr.trees.tree import Rel, Tree
from knarr.trees.validation import check_owner

_BLOCK_BYTES = 4096

Below = Sequence[Path] | Callable[[], Sequence[Path]]
"""The lower layers' directories (topmost first), or a function that waits for them and then returns them."""


@dataclass(frozen=True)
class Limits:
    """The resources that one layer may use. Exceeding them raises UnsafeLayer."""

    entries: int = 2_000_000
    free_bytes: int = 1 << 30
    """The number of bytes that a layer may unpack to, regardless of its compression ratio."""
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
    layer: ChunkReader | Iterable[Entry],
    target: Path,
    lowers: Below = (),
    limits: Limits | None = None,
    whiteouts: bool = True,
    below: Rel = (),
    implied_ns: int = 0,
    donor: Path | None = None,
    records_owners: bool = True,
    may_start_helper: bool = True,
) -> Usage:
    """Unpack a tar stream or its entries into the empty directory ``target``, as the layer on top of ``lowers``.

    Args:
        whiteouts: False for a plain archive, where ``.wh.x`` is an ordinary name.
        below: the directory of the image to unpack into; it is created too.
        implied_ns: the modification time of directories that have no entry of their own.
        donor: the directory from which the layer was packed, if the caller is about to remove it. Its files are
            then moved instead of being written again.
        records_owners: whether to store the owners that this node cannot set (see :mod:`.layer_tree`).
        may_start_helper: whether a second process may create some of the files (see :mod:`knarr.trees.parallel`).

    Reads the tar only up to its end marker; ``layer.diff_id()`` reads the rest. Blocks: call it in a thread.
    Raises UnsafeLayer with the entry's name, and OSError with the path. The caller then removes the partial ``target``.
    """
    with ExitStack() as opened:

        def open_lower() -> Stack:
            return opened.enter_context(open_layers(lowers() if callable(lowers) else lowers))

        tree = opened.enter_context(Tree(target))
        donor_tree = opened.enter_context(Tree(donor)) if donor else None
        unpacker = _LayerUnpacker(tree, Whiteouts(tree, open_lower), whiteouts, below, implied_ns, donor_tree)
        unpacker.may_start_helper = may_start_helper
        unpacker.keeps_modes_in_files = not records_owners
        try:
            unpacker.unpack(_within_limits(layer, limits or Limits()), scratch=target.parent)
        except BadArchive as err:
            raise UnsafeLayer(str(err)) from err
    if records_owners:
        write_owners(target, unpacker.owners)
    return Usage(unpacker.size_bytes, unpacker.inodes, not unpacker.has_replaced)


def _within_limits(layer: ChunkReader | Iterable[Entry], limits: Limits) -> Iterator[Entry]:
    """Yield the entries of a layer, and raise UnsafeLayer as soon as they exceed the limits."""

    total_bytes = 0

    # Bytes are counted as they are read, not when a header announces them. Otherwise a large first file would exceed
    # the ratio, because hardly any compressed bytes have been read by then.
    def checked[T: bytes | memoryview | int](stream: ChunkReader, name: str, pieces: Iterable[T]) -> Iterator[T]:
        nonlocal total_bytes
        for piece in pieces:
            # A hole takes no space, but the data after it takes at least one block.
            total_bytes += _BLOCK_BYTES if isinstance(piece, int) else len(piece)
            if total_bytes > max(limits.free_bytes, limits.ratio * max(stream.compressed_bytes, CHUNK_BYTES)):
                raise UnsafeLayer(f'"{name}": the layer unpacks to over {limits.ratio} times its own size')
            yield piece

    for count, entry in enumerate(read_tar(layer) if isinstance(layer, ChunkReader) else layer):
        if count == limits.entries:
            raise UnsafeLayer(f"the layer has more than {limits.entries} entries")
        if isinstance(layer, ChunkReader) and isinstance(entry.content, SparseContent):
            entry.content.pieces = checked(layer, entry.name, entry.content.pieces)
        elif isinstance(layer, ChunkReader) and total_bytes + entry.size > limits.free_bytes:
            entry.content = checked(layer, entry.name, entry.content)
        else:
            total_bytes += entry.size
        if entry.mtime_ns < 0:  # as in Docker
            entry.mtime_ns = 0
        yield entry


def _mode_on_disk(entry: Entry) -> int:
    has_record = entry.type in (FILE, DIRECTORY, tarfile.LNKTYPE)
    return layer_format().mode_on_disk(entry.mode, entry.type == DIRECTORY) if has_record else entry.mode


class _LayerUnpacker(ParallelUnpacker):
    """Unpacks a tar archive as a new layer on top of a stack of layers."""

    def __init__(
        self, tree: Tree, whiteouts: Whiteouts, is_layer: bool, below: Rel, implied_ns: int, donor: Tree | None
    ) -> None:
        super().__init__(tree, LAYER_KEEPS, below, replaces_types=True, changes_top=not below)
        self._whiteouts = whiteouts
        self._is_layer = is_layer
        if is_layer:  # a program must not lose its capabilities silently
            self._ignored_xattr_errors = (errno.ENOTSUP,)
        self._implied_ns = implied_ns
        self._donor = donor
        self._copied_up: set[Rel] = set()
        """Files copied from layers below because this layer has hard links to them."""
        self.owners: Owners = {}
        self.size_bytes = 0
        self.inodes = 0
        self.has_replaced = False
        self.keeps_modes_in_files = False
        """Whether a file's true mode is stored in an extended attribute if the mode on disk has to differ.

        ``RecordedTree`` reads that attribute.
        """

    def _add(self, entry: Entry, rel: Rel) -> None:
        if self._is_layer and rel[-1].startswith(WHITEOUT_PREFIX):
            self._add_whiteout(rel)
        elif entry.type == tarfile.CHRTYPE and entry.device == (0, 0):  # overlayfs' own whiteout
            if not self._is_layer:
                raise UnsafeLayer(f'"{entry.name}": a device that hides files of other layers')
            self._add_whiteout((*rel[:-1], WHITEOUT_PREFIX + rel[-1]))
        else:
            if PRIVILEGES.is_confined:
                self._confine(entry, rel)
            super()._add(entry, rel)

    def _add_whiteout(self, marker: Rel) -> None:
        self._finish_pending()  # whiteouts may be applied now, and must see the files of this layer
        self._whiteouts.add(marker)

    def _confine(self, entry: Entry, rel: Rel) -> None:
        """Adapt an entry to a user namespace, which cannot create devices or use unmapped IDs.

        A device becomes a regular file. If the owner has to change, the original owner is recorded.
        """
        if entry.type in DEVICE_TYPES:
            entry.type = FILE
        check_owner(entry.name, entry.uid, entry.gid)
        owner = PRIVILEGES.owner(entry.uid, entry.gid)
        mode = _mode_on_disk(entry)
        if mode != entry.mode and self.keeps_modes_in_files:
            entry.xattrs = {**entry.xattrs, owner_records.XATTR: owner_records.text_of(owner, entry.mode)}
        if owner != (entry.uid, entry.gid) or mode != entry.mode:
            self.owners["/".join(rel)] = [entry.uid, entry.gid, entry.mode]
            entry.mode = mode
            if layer_format().emulates_owners:  # a setuid bit then grants nothing, and RUN should see it
                entry.uid, entry.gid = owner
            else:
                entry.give_to(*owner)
        elif self.owners:
            self.owners.pop("/".join(rel), None)

    def _create(self, entry: Entry, rel: Rel) -> None:
        if not (self._donor and entry.size and self._move(self._donor, entry, rel)):
            super()._create(entry, rel)
        self.inodes += 1
        self.size_bytes += entry.size

    def _replace(self, entry: Entry, rel: Rel, present: os.stat_result) -> None:
        super()._replace(entry, rel, present)
        self.has_replaced = True
        if is_whiteout(present) and entry.type == DIRECTORY:
            make_opaque(self._tree, rel)

    def _update_directory(self, entry: Entry, rel: Rel) -> None:
        check_depth(rel)
        check_owner(entry.name, entry.uid, entry.gid)
        entry.give_to(*PRIVILEGES.owner(entry.uid, entry.gid))  # the root directory has not been through _confine
        entry.mode = _mode_on_disk(entry)
        super()._update_directory(entry, rel)

    def _finish(self) -> None:
        self._whiteouts.apply()
        self.inodes += self._whiteouts.inodes
        super()._finish()

    def _move(self, donor: Tree, entry: Entry, rel: Rel) -> bool:
        """Move the file from which ``entry`` was packed into the layer. Return False if it must be written instead."""
        source = donor.cached_fd(rel[:-1])
        target = self._tree.cached_fd(rel[:-1])
        name = rel[-1]
        try:
            # The layer omits some extended attributes, such as ACLs and those of overlayfs.
            xattrs = os.listxattr(path_at(source, name), follow_symlinks=False)
            if {*xattrs} - {f"{layer_format().overlay_marks}origin", owner_records.XATTR}:  # these can be removed
                return False
            if xattrs and os.lstat(name, dir_fd=source).st_nlink > 1:  # its other names still need them
                return False
            os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)
        except OSError:  # for example, it is on another file system
            return False
        for xattr in xattrs:
            os.removexattr(path_at(target, name), xattr, follow_symlinks=False)
        if self.owners:  # a program must not become setuid for root in place of its owner
            os.chmod(name, entry.mode, dir_fd=target)
        os.utime(name, ns=(entry.mtime_ns, entry.mtime_ns), dir_fd=target, follow_symlinks=False)
        return True

    # --- the layers below, which may not be unpacked yet

    def _lookup(self, rel: Rel) -> StackEntry | None:
        """Find a file in the merged layers. This waits for the lower layers only if this layer lacks the file."""
        present = self._tree.lstat(rel)
        if present is not None and not is_whiteout(present):
            return StackEntry(present, self._tree)
        return self._whiteouts.merged().lookup(rel)

    def _readlink(self, rel: Rel) -> str | None:
        found = self._lookup(rel)
        return found.tree.readlink(rel) if found and found.is_link else None

    def _add_parent(self, rel: Rel) -> None:
        found = self._lookup(rel)
        if found and found.tree is self._tree:
            raise UnsafeLayer(f'"/{"/".join(rel)}" is not a directory')
        if found and found.is_dir:
            self._copy_up(found, rel)
        else:
            above = os.fstat(self._tree.cached_fd(rel[:-1]))
            gid = above.st_gid if above.st_mode & stat.S_ISGID else os.getegid()
            owner = layer_format().owner_from_disk(os.geteuid(), gid)
            super()._add(Entry("/".join(rel), DIRECTORY, 0o755, *owner), rel)
        if self._implied_ns:
            self._times.keep(rel, self._implied_ns)

    def _link(self, entry: Entry, rel: Rel, target: Rel) -> None:
        found = self._lookup(target)
        if found is None:
            raise UnsafeLayer(f'"{entry.name}": a hard link to "{entry.linkname}", which does not exist')
        if found.tree is not self._tree:
            if not stat.S_ISREG(found.st.st_mode):
                raise UnsafeLayer(f'"{entry.name}": a hard link to "{entry.linkname}", which is not a regular file')
            if target in self._copied_up:  # copying it repeatedly would let a tiny layer fill the disk
                raise UnsafeLayer(f'"{entry.name}": a hard link to "{entry.linkname}", which this layer has removed')
            self._copied_up.add(target)
            self._directory(target[:-1])
            self._copy_up(found, target)
        super()._link(entry, rel, target)

    def _copy_up(self, lower: StackEntry, rel: Rel) -> None:
        """Copy a lower layer's file, or a directory without its contents, into this layer."""
        with lower.tree.directory(rel[:-1]) as parent:
            for entry in lower.read(Reader(LAYER_KEEPS), rel, parent):
                self._confine(entry, rel)
                super()._add(entry, rel)
