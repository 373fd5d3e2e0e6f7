"""Convert the changes of a process, which are in an overlay's upper directory, to a layer.

overlayfs marks deleted files by character devices 0/0 and opaque attributes, layers by ``.wh.`` names (OCI image-spec,
layer.md). A directory that is in the upper directory only because something below it changed is not a change.
"""

import os
import stat
import tarfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.layer import (
    LayerWriter,
    WrittenLayer,
    directory_entry,
    file_entry,
    link_entry,
    special_entry,
    symlink_entry,
)
from knarr.cri_runtime.images.layers.tree import Rel, Stack, Tree, is_whiteout, split
from knarr.cri_runtime.images.layers.upper import OPAQUE_MARKER
from knarr.cri_runtime.images.layers.validation import WHITEOUT_PREFIX
from knarr.cri_runtime.images.layers.xattrs import read_xattrs
from knarr.linux.id_swap import NO_SWAP, IdSwap
from knarr.linux.privileges import PRIVILEGES

_REDIRECT_XATTR = f"{PRIVILEGES.overlay_marks}redirect"
MOUNT_POINTS: frozenset[Rel] = frozenset(
    {("dev",), ("proc",), ("sys",), ("etc", "hostname"), ("etc", "hosts"), ("etc", "resolv.conf")}
)
"""Mount points that the runtime creates in every container, and that are left out of the layer."""


@dataclass(frozen=True)
class Change:
    """A tar entry of the new layer. ``source`` is the path of its content in the overlay's upper directory."""

    entry: tarfile.TarInfo
    source: Rel | None = None


def layer_of(
    blobs: BlobStore,
    upper: Path,
    lower: Sequence[Path],
    mount_points: Iterable[str],
    mtime_max: int | None = None,
    swap: IdSwap = NO_SWAP,
) -> WrittenLayer | None:
    """Store the changes in an overlay's upper directory as a layer blob. Return None if nothing changed.

    ``lower`` lists the overlay's lower directories, topmost first.
    """
    with ExitStack() as opened, LayerWriter(blobs) as writer:
        stack = Stack([opened.enter_context(Tree(path)) for path in lower])
        mounted = [stack.resolve(split(point), follow_last=True) for point in mount_points]
        return write_changes(opened.enter_context(Tree(upper)), stack, writer, mtime_max, mounted, swap)


def write_changes(
    upper: Tree,
    lower: Stack,
    writer: LayerWriter,
    mtime_max: int | None = None,
    mounted: Iterable[Rel] = (),
    swap: IdSwap = NO_SWAP,
) -> WrittenLayer | None:
    """Write an overlay's upper directory as a layer, or return None if nothing changed. Does blocking I/O.

    Args:
        mtime_max: A Unix time to which later modification times are clamped, for reproducible builds.
        mounted: The paths of additional mounts, whose empty mount points are left out of the layer.
        swap: Maps the file owners in ``upper`` to the owners in the image.

    Raises UnsafeLayer if overlayfs renamed a directory without copying it, because a layer cannot represent that.
    """
    count = 0
    for change in _Differ(upper, lower, mounted, swap).changes():
        count += 1
        if mtime_max is not None:
            change.entry.mtime = min(change.entry.mtime, mtime_max)
        if change.source is None:
            writer.add(change.entry)
            continue
        with open(upper.open(change.source), "rb") as file:  # noqa: PTH123 (a descriptor)
            writer.add(change.entry, file)
    return writer.commit() if count else None


class _Differ:
    def __init__(self, upper: Tree, lower: Stack, mounted: Iterable[Rel], swap: IdSwap) -> None:
        self._swap = swap
        self._upper = upper
        self._lower = lower
        self._mount_paths = {rel[:depth] for rel in mounted for depth in range(1, len(rel) + 1)}
        self._mount_points = MOUNT_POINTS | set(mounted)
        self._links: dict[tuple[int, int], str] = {}

    def changes(self, at: Rel = ()) -> Iterator[Change]:
        """The changes below the directory ``at``, sorted, parents first."""
        for name in sorted(self._upper.listdir(at)):
            rel = (*at, name)
            st = self._upper.lstat(rel)
            if st is None or self._is_mount_point(rel, st):
                continue
            if is_whiteout(st):
                yield Change(file_entry("/".join((*at, WHITEOUT_PREFIX + name)), 0))
            elif stat.S_ISDIR(st.st_mode):
                yield from self._directory(rel, st)
            elif not stat.S_ISSOCK(st.st_mode):
                yield self._file(rel, st)

    def _is_mount_point(self, rel: Rel, st: os.stat_result) -> bool:
        if rel not in self._mount_points or (rel not in MOUNT_POINTS and self._lower.lookup(rel)):
            return False
        if stat.S_ISDIR(st.st_mode):
            return not self._upper.listdir(rel)
        if stat.S_ISLNK(st.st_mode):
            return rel == ("etc", "mtab")  # the caller lists it if it is the runtime's link
        return stat.S_ISREG(st.st_mode) and st.st_size == 0

    def _directory(self, rel: Rel, st: os.stat_result) -> Iterator[Change]:
        if self._is_redirected(rel):
            raise UnsafeLayer(
                f'"/{"/".join(rel)}" was renamed in a way that a layer cannot represent; copy and remove it instead'
            )
        opaque = self._upper.is_opaque(rel)
        below = list(self.changes(rel))
        if not opaque and not below and (self._is_unchanged(rel, st) or self._is_new_mount_path(rel)):
            return
        entry = directory_entry("/".join(rel), *self._attributes(st))
        with self._upper.directory(rel) as fd:
            entry.pax_headers = read_xattrs(fd)
        yield Change(entry)
        if opaque:
            yield Change(file_entry("/".join((*rel, OPAQUE_MARKER)), 0))
        yield from below

    def _is_new_mount_path(self, rel: Rel) -> bool:
        """Whether an empty directory was created only as a parent of a mount point."""
        return rel in self._mount_paths and self._lower.lookup(rel) is None

    def _is_unchanged(self, rel: Rel, st: os.stat_result) -> bool:
        before = self._lower.lookup(rel)
        if before is None or not before.is_dir:
            return False
        return (before.st.st_mode, before.st.st_uid, before.st.st_gid) == (st.st_mode, *self._owner(st))

    def _is_redirected(self, rel: Rel) -> bool:
        try:
            with self._upper.directory(rel) as fd:
                return bool(os.getxattr(fd, _REDIRECT_XATTR))
        except OSError:
            return False

    def _file(self, rel: Rel, st: os.stat_result) -> Change:
        name = "/".join(rel)
        kind = stat.S_IFMT(st.st_mode)
        if kind == stat.S_IFLNK:
            return Change(symlink_entry(name, self._upper.readlink(rel) or "", *self._owner(st), int(st.st_mtime)))
        if kind != stat.S_IFREG:
            return Change(special_entry(name, st, *self._attributes(st)))
        first = self._links.setdefault((st.st_dev, st.st_ino), name) if st.st_nlink > 1 else name
        if first != name:
            return Change(link_entry(name, first, *self._attributes(st)))
        entry = file_entry(name, st.st_size, *self._attributes(st))
        fd = self._upper.open(rel)
        try:
            entry.pax_headers = read_xattrs(fd)
        finally:
            os.close(fd)
        return Change(entry, rel)

    def _owner(self, st: os.stat_result) -> tuple[int, int]:
        return self._swap(st.st_uid, st.st_gid)

    def _attributes(self, st: os.stat_result) -> tuple[int, int, int, int]:
        """Mode, owner, group, and modification time in whole seconds."""
        return stat.S_IMODE(st.st_mode), *self._owner(st), int(st.st_mtime)
