"""Reads an unpacked layer with the owners that a rootless node cannot give to its files on disk."""

import json
import os
import stat
from functools import cached_property
from pathlib import Path

from knarr.cri_runtime.id_emulation.image_owners import SUFFIX, Owners, read_owners
from knarr.linux.owner_records import record_of
from knarr.linux.privileges import PRIVILEGES
from knarr.storage.files import replace_file
from knarr.trees.tree import Rel, Tree


def owners_file(layer: Path) -> Path:
    """Return the path of the file that records a layer's file owners. Move or remove it together with the layer."""
    return layer.with_name(layer.name + SUFFIX)


def write_owners(layer: Path, owners: Owners) -> None:
    """Durably record the file owners that could not be set in a layer, if there are any. Raises OSError."""
    if owners:
        replace_file(owners_file(layer), json.dumps(owners))


class LayerTree(Tree):
    """An unpacked layer, whose files report the owner and mode that they have in the image."""

    @cached_property
    def owners(self) -> Owners:
        """The owner and mode in the image of each file that has a different owner on disk, by path."""
        return read_owners(str(self.path))

    def lstat_in(self, parent: int, rel: Rel) -> os.stat_result:
        st = super().lstat_in(parent, rel)
        if not self.owners or (recorded := self.owners.get("/".join(rel))) is None:
            if not PRIVILEGES.uses_ptrace:
                return st
            recorded = [*PRIVILEGES.from_disk(st.st_uid, st.st_gid), stat.S_IMODE(st.st_mode)]
        return _changed(st, *recorded)


class RecordedTree(Tree):
    """An unpacked build context that reports the original mode of each file.

    A node without namespaces makes read-only files writable on disk, and stores their original mode in an extended
    attribute.
    """

    def lstat_in(self, parent: int, rel: Rel) -> os.stat_result:
        st = super().lstat_in(parent, rel)
        if PRIVILEGES.uses_ptrace and not st.st_mode & 0o077 and (record := record_of(rel[-1], parent)):
            return _changed(st, st.st_uid, st.st_gid, stat.S_IMODE(record.mode_of(st.st_mode)))
        return st


def _changed(st: os.stat_result, uid: int, gid: int, mode: int) -> os.stat_result:
    fields = (stat.S_IFMT(st.st_mode) | mode, st.st_ino, st.st_dev, st.st_nlink, uid, gid, *st[stat.ST_SIZE :])
    times = {"st_atime_ns": 0, "st_mtime_ns": st.st_mtime_ns, "st_ctime_ns": st.st_ctime_ns}
    return os.stat_result(fields, {**times, "st_rdev": st.st_rdev})
