"""Convert the changes of a process, which are in an overlay's upper directory, to a layer.

overlayfs marks deleted files by character devices 0/0 and opaque attributes, layers by ``.wh.`` names (OCI image-spec,
layer.md). A directory that is in the upper directory only because something below it changed is not a change.
"""

import os
import stat
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache
from pathlib import Path

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.stack import LAYER_KEEPS, Stack, check_depth, hides_lower, open_layers
from knarr.cri_runtime.images.layers.whiteouts import OPAQUE_MARKER, WHITEOUT_PREFIX
from knarr.linux.id_swap import NO_SWAP, IdSwap
from knarr.linux.layer_formats import is_whiteout, layer_format
from knarr.linux.privileges import PRIVILEGES
from knarr.trees.entry import DIRECTORY, Entry, PendingParents
from knarr.trees.keep import is_portable_xattr
from knarr.trees.read import Reader, path_at
from knarr.trees.tree import Rel, Tree, split
from knarr.trees.walk import walk

RESERVED_NAME = '"/{}" is left out, because a name that starts with ".wh." would delete a file from the image'
_LOST_ACLS = "an image cannot store ACLs, so later steps lack those that this command has set; use chown and chmod"
MOUNT_POINTS: frozenset[Rel] = frozenset(
    {("dev",), ("proc",), ("sys",), ("etc", "hostname"), ("etc", "hosts"), ("etc", "resolv.conf")}
)
"""Mount points that the runtime creates in every container, and that are left out of the layer."""


def changes_of(
    upper: Path,
    lower: Sequence[Path],
    mount_points: Iterable[str],
    swap: IdSwap = NO_SWAP,
    warn: Callable[[str], object] = lambda text: None,
) -> Generator[Entry]:
    """Yield the changes in an overlay's upper directory as the entries of a layer. Does blocking I/O.

    Args:
        lower: The overlay's lower directories, topmost first.
        mount_points: The paths of additional mounts, whose empty mount points are left out of the layer.
        swap: Maps the file owners in ``upper`` to the owners in the image.
        warn: Receives a message for each kind of change that a layer cannot store.

    Raises UnsafeLayer if overlayfs renamed a directory without copying it, because a layer cannot represent that.
    """
    with open_layers(lower) as stack, Tree(upper) as tree:
        mounted = [stack.resolve(split(point), follow_last=True) for point in mount_points]
        yield from _Differ(tree, stack, mounted, swap, warn).changes()


class _Differ:
    def __init__(
        self,
        upper: Tree,
        lower: Stack,
        mounted: Sequence[Rel],
        swap: IdSwap,
        warn: Callable[[str], object],
    ) -> None:
        self._upper = upper
        self._lower = lower
        self._warn_once = cache(warn)
        keep = replace(LAYER_KEEPS, map_owner=swap, xattrs=self._keeps_xattr, recorded_owners=PRIVILEGES.is_confined)
        self._reader = Reader(keep)
        self._mount_points = MOUNT_POINTS | set(mounted)
        self._mount_paths = {rel[:depth] for rel in self._mount_points for depth in range(1, len(rel) + 1)}

    def changes(self) -> Iterator[Entry]:
        """Yield the changes in sorted order, parents first."""
        parents = PendingParents()
        for rel, st, fd in walk(self._upper, enters=lambda rel, _: not rel[-1].startswith(WHITEOUT_PREFIX)):
            for entry in self._entries(rel, st, fd):
                if entry.type == DIRECTORY and self._is_unchanged(rel, entry):
                    parents.add(entry)
                else:
                    yield from parents.followed_by(entry)

    def _entries(self, rel: Rel, st: os.stat_result, parent: int) -> Iterator[Entry]:
        name = "/".join(rel)
        if is_whiteout(st):
            yield Entry("/".join((*rel[:-1], WHITEOUT_PREFIX + rel[-1])))
        elif rel[-1].startswith(WHITEOUT_PREFIX):
            self._warn_once(RESERVED_NAME.format(name))
        elif not self._is_mount_point(rel, st):
            yield from self._reader.read(rel[-1], name, st, parent)
            if stat.S_ISDIR(st.st_mode):
                _check_directory(rel, path := path_at(parent, rel[-1]))
                if layer_format().has_opaque_mark(path):
                    yield Entry(f"{name}/{OPAQUE_MARKER}")

    def _keeps_xattr(self, name: str) -> bool:
        if name.startswith("system.posix_acl_"):
            self._warn_once(_LOST_ACLS)
        return is_portable_xattr(name)

    def _is_mount_point(self, rel: Rel, st: os.stat_result) -> bool:
        if rel not in self._mount_points or (rel not in MOUNT_POINTS and self._lower.lookup(rel)):
            return False
        if stat.S_ISDIR(st.st_mode):
            return not self._upper.listdir(rel)
        if stat.S_ISLNK(st.st_mode):
            return rel == ("etc", "mtab")  # the caller lists it if it is the runtime's link
        return stat.S_ISREG(st.st_mode) and st.st_size == 0

    def _is_unchanged(self, rel: Rel, entry: Entry) -> bool:
        """Return whether the process left the directory itself unchanged, so that only its contents can matter."""
        before = self._lower.lookup(rel)
        holds_mount = rel in self._mount_paths  # the runtime has created the directory, or has changed its time
        if before is None:
            return holds_mount
        if not before.is_dir or hides_lower(self._upper, rel):
            return False
        st = before.st
        return (
            (stat.S_IMODE(st.st_mode), st.st_uid, st.st_gid) == (entry.mode, entry.uid, entry.gid)
            and (holds_mount or st.st_mtime_ns == entry.mtime_ns)
            and before.xattrs(rel) == entry.xattrs
        )


def _check_directory(rel: Rel, path: str) -> None:
    check_depth(rel)
    with suppress(OSError):  # normally, there is no such attribute
        if os.getxattr(path, f"{layer_format().overlay_marks}redirect"):
            raise UnsafeLayer(
                f'"/{"/".join(rel)}" was renamed in a way that a layer cannot represent; copy and remove it instead'
            )
