"""Finds the owners of the files that a process has changed, on a node that lacks their IDs.

All such files belong to root on disk, and chown(2) has no effect. Their owners follow from the image's records
(``images/layers/owners.py``) instead:

- A file that was either changed or moved keeps its owner. If it was both, it cannot be recognized.
- A file that root has replaced keeps its owner too, because programs such as ``sed -i`` and ``useradd`` restore it.
- Any other file belongs to the user of the process. In a directory with the setgid bit, it gets that directory's group.
"""

import os
import stat
from collections.abc import Hashable
from functools import cached_property, lru_cache
from itertools import chain

from knarr.cri_runtime.images.layers.changes import changes
from knarr.cri_runtime.images.layers.owners import owners_file
from knarr.cri_runtime.images.layers.stack import Stack, StackEntry, hides_lower
from knarr.linux.privileges import PRIVILEGES
from knarr.trees.entry import DIRECTORY, Entry, Owner
from knarr.trees.read import path_at
from knarr.trees.tree import Rel, Tree
from knarr.trees.walk import walk

_ORIGIN_XATTR = f"{PRIVILEGES.overlay_marks}origin"
"""The xattr that overlayfs sets on a file that it has copied from a lower layer, unless the file has hard links."""


class RunOwners:
    """Restores the owners of the files in an overlay's upper directory. It must see parents before their contents."""

    def __init__(self, upper: Tree, lower: Stack, user: Owner) -> None:
        self._upper = upper
        self._lower = lower
        self._layers_of = lru_cache(maxsize=1)(lower.narrow)  # consecutive files usually share their directory
        self._user = user if PRIVILEGES.has_one_id else (0, 0)
        self._is_needed = any(self._user) or any(owners_file(tree.path).exists() for tree in lower.trees)
        self._setgid_groups: dict[Rel, int] = {}

    def restore(self, entry: Entry, rel: Rel, st: os.stat_result, parent: int) -> None:
        """Set the owner in ``entry``, which describes the file ``rel``. ``parent`` is its directory's descriptor."""
        if not self._is_needed:
            return
        before = self._original(rel, st, parent)
        uid, gid = _owner(before) if before else (self._user[0], self._setgid_groups.get(rel[:-1], self._user[1]))
        if (entry.uid, entry.gid) == PRIVILEGES.owner(uid, gid) != (uid, gid):  # the node cannot store this owner
            entry.uid, entry.gid = uid, gid
        if entry.type == DIRECTORY and entry.mode & stat.S_ISGID:
            self._setgid_groups[rel] = entry.gid

    def _original(self, rel: Rel, st: os.stat_result, parent: int) -> os.stat_result | None:
        """Return the stat result of the image's file from which ``rel`` inherits its owner, or None if it is new."""
        if st.st_nlink > 1 and st.st_ino in self._hard_linked:
            return self._hard_linked[st.st_ino]
        found = StackEntry(st, self._upper)
        before = self._layers_of(rel[:-1]).lookup(rel)
        if before and (stat.S_IFMT(before.st.st_mode) != stat.S_IFMT(st.st_mode) or self._is_recreated(rel, found)):
            before = None
        if before and found.is_dir:
            return before.st
        # overlayfs cannot rename the directories of an image, so mv copies them, and only root's copies keep owners.
        is_root = self._user[0] == 0
        is_changed = _ORIGIN_XATTR in os.listxattr(path_at(parent, rel[-1]), follow_symlinks=False)
        if (is_root or is_changed) and (moved := self._moved_to(rel, found)):
            return moved
        if before and not found.is_link and (is_root or is_changed or before.st.st_nlink > 1):
            return before.st
        return None

    def _is_recreated(self, rel: Rel, found: StackEntry) -> bool:
        """Whether the process removed and recreated a parent of ``rel``, or ``rel`` itself if it is a directory."""
        return hides_lower(self._upper, (*rel, "") if found.is_dir else rel)

    def _moved_to(self, rel: Rel, found: StackEntry) -> os.stat_result | None:
        """Return the stat result of the deleted file that was probably moved to ``rel``.

        Return None if no deleted file matches, or if the matching files have different owners.
        """
        by_hint = self._removed.get(_traits(rel, found, Stack([self._upper])), {})
        candidates = by_hint.get(rel[-1]) or by_hint.get(found.st.st_mode) or by_hint.get("", {})
        return next(iter(candidates.values())) if len(candidates) == 1 else None

    @cached_property
    def _removed(self) -> dict[Hashable, dict[object, dict[Owner, os.stat_result]]]:
        """An index of the image's files that the process has deleted, used to recognize moved files.

        The keys are the file's :func:`_traits`, then a tie-breaker (its name, its mode, or "" for any), then its owner.
        """
        removed: dict[Hashable, dict[object, dict[Owner, os.stat_result]]] = {}
        for kind, top in changes(self._upper, self._lower):
            if kind == "D" and (first := self._lower.lookup(top)):
                for rel, found, _ in chain([(top, first, -1)], self._lower.walk(top)):
                    by_hint = removed.setdefault(_traits(rel, found, self._lower), {})
                    for hint in rel[-1], found.st.st_mode, "":
                        by_hint.setdefault(hint, {})[_owner(found.st)] = found.st
        return removed

    @cached_property
    def _hard_linked(self) -> dict[int, os.stat_result]:
        """The files of the image to which the process has added hard links, by their inode in the upper directory."""
        linked = ((rel, st) for rel, st, _ in walk(self._upper) if st.st_nlink > 1 and stat.S_ISREG(st.st_mode))
        originals = ((st.st_ino, self._lower.lookup(rel)) for rel, st in linked)
        return {inode: before.st for inode, before in originals if before and stat.S_ISREG(before.st.st_mode)}


def _owner(st: os.stat_result) -> Owner:
    return st.st_uid, st.st_gid


def _traits(rel: Rel, found: StackEntry, stack: Stack) -> Hashable:
    """Return the properties by which a file can be recognized after ``mv``, such as its exact modification time."""
    if found.is_link:
        return found.tree.readlink(rel)
    st = found.st
    return (st.st_mtime_ns, st.st_mode, *stack.listdir(rel)) if found.is_dir else (st.st_mtime_ns, st.st_size)
