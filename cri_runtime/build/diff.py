"""Convert the changes of a process, which are in an overlay's upper directory, to a layer.

overlayfs marks deleted files by character devices 0/0 and opaque attributes, layers by ``.wh.`` names (OCI image-spec,
layer.md). A directory that is in the upper directory only because something below it changed is not a change.
"""

import os
import stat
import tarfile
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.entries import EntryReader
from knarr.cri_runtime.images.layers.tree import (
    Rel,
    Stack,
    StackEntry,
    Tree,
    check_depth,
    has_opaque_mark,
    is_whiteout,
    split,
)
from knarr.cri_runtime.images.layers.upper import OPAQUE_MARKER
from knarr.cri_runtime.images.layers.validation import WHITEOUT_PREFIX
from knarr.cri_runtime.images.layers.walk import open_file, walk_tree
from knarr.cri_runtime.images.layers.writer import (
    Entry,
    directory_entry,
    file_entry,
)
from knarr.cri_runtime.images.layers.xattrs import read_xattrs
from knarr.linux.id_swap import NO_SWAP, IdSwap
from knarr.linux.paths import Held
from knarr.linux.privileges import PRIVILEGES

_REDIRECT_XATTR = f"{PRIVILEGES.overlay_marks}redirect"
MOUNT_POINTS: frozenset[Rel] = frozenset(
    {("dev",), ("proc",), ("sys",), ("etc", "hostname"), ("etc", "hosts"), ("etc", "resolv.conf")}
)
"""Mount points that the runtime creates in every container, and that are left out of the layer."""


def changes_of(
    upper: Path,
    lower: Sequence[Path],
    mount_points: Iterable[str],
    mtime_max: int | None = None,
    swap: IdSwap = NO_SWAP,
) -> Iterator[Entry]:
    """Yield the changes in an overlay's upper directory as the entries of a layer. Does blocking I/O.

    Args:
        lower: The overlay's lower directories, topmost first.
        mount_points: The paths of additional mounts, whose empty mount points are left out of the layer.
        mtime_max: A Unix time to which later modification times are clamped, for reproducible builds.
        swap: Maps the file owners in ``upper`` to the owners in the image.

    Raises UnsafeLayer if overlayfs renamed a directory without copying it, because a layer cannot represent that.
    """
    with ExitStack() as opened:
        stack = Stack([opened.enter_context(Tree(path)) for path in lower])
        mounted = [stack.resolve(split(point), follow_last=True) for point in mount_points]
        yield from _Differ(opened.enter_context(Tree(upper)), stack, mounted, EntryReader(swap, mtime_max)).changes()


class _Differ:
    def __init__(self, upper: Tree, lower: Stack, mounted: Sequence[Rel], reader: EntryReader) -> None:
        self._upper = upper
        self._lower = lower
        self._reader = reader
        self._mount_paths = {rel[:depth] for rel in mounted for depth in range(1, len(rel) + 1)}
        self._mount_points = MOUNT_POINTS | set(mounted)
        self._deferred: dict[Rel, tarfile.TarInfo] = {}
        """The directories on the current path that are not in the layer yet, because no change was found in them."""

    def changes(self) -> Iterator[Entry]:
        """Yield the changes in sorted order, parents first."""
        for rel, found, directory_fd in walk_tree(self._upper):
            if self._deferred:
                self._deferred = {path: entry for path, entry in self._deferred.items() if rel[: len(path)] == path}
            for change in self._entries(rel, found, directory_fd):
                if self._deferred:
                    yield from ((entry, None) for entry in self._deferred.values())
                    self._deferred.clear()
                yield change

    def _entries(self, rel: Rel, found: StackEntry, directory_fd: int) -> Iterable[Entry]:
        if self._is_mount_point(rel, found.st):
            return []
        if is_whiteout(found.st):
            return [(file_entry("/".join((*rel[:-1], WHITEOUT_PREFIX + rel[-1])), 0), None)]
        if not found.is_dir:
            return self._reader.read(rel, found, directory_fd)
        with Held(open_file(rel, found, directory_fd)) as fd:
            return self._directory(rel, found.st, fd)

    def _is_mount_point(self, rel: Rel, st: os.stat_result) -> bool:
        if rel not in self._mount_points or (rel not in MOUNT_POINTS and self._lower.lookup(rel)):
            return False
        if stat.S_ISDIR(st.st_mode):
            return not self._upper.listdir(rel)
        if stat.S_ISLNK(st.st_mode):
            return rel == ("etc", "mtab")  # the caller lists it if it is the runtime's link
        return stat.S_ISREG(st.st_mode) and st.st_size == 0

    def _directory(self, rel: Rel, st: os.stat_result, fd: int) -> list[Entry]:
        """Return the entries for the open directory ``fd``, or defer it if the directory itself is no change."""
        check_depth(rel)
        if _is_redirected(fd):
            raise UnsafeLayer(
                f'"/{"/".join(rel)}" was renamed in a way that a layer cannot represent; copy and remove it instead'
            )
        entry = directory_entry("/".join(rel), *self._reader.attributes(st))
        entry.pax_headers = read_xattrs(fd)
        if has_opaque_mark(fd):
            return [(entry, None), (file_entry("/".join((*rel, OPAQUE_MARKER)), 0), None)]
        if self._is_unchanged(rel, entry) or self._is_new_mount_path(rel):
            self._deferred[rel] = entry
            return []
        return [(entry, None)]

    def _is_new_mount_path(self, rel: Rel) -> bool:
        """Whether an empty directory was created only as a parent of a mount point."""
        return rel in self._mount_paths and self._lower.lookup(rel) is None

    def _is_unchanged(self, rel: Rel, entry: tarfile.TarInfo) -> bool:
        before = self._lower.lookup(rel)
        if before is None or not before.is_dir or Stack._hides(self._upper, rel):
            return False
        st = before.st
        return (stat.S_IMODE(st.st_mode), st.st_uid, st.st_gid) == (entry.mode, entry.uid, entry.gid)


def _is_redirected(directory_fd: int) -> bool:
    try:
        return bool(os.getxattr(directory_fd, _REDIRECT_XATTR))
    except OSError:
        return False
