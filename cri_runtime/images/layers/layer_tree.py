"""Reads an unpacked layer with the owners that a rootless node cannot give to its files on disk."""

import json
import os
import stat
from functools import cached_property
from pathlib import Path

from knarr.cri_runtime.id_emulation.image_owners import SUFFIX, Owners, read_owners
from knarr.linux.layer_formats import layer_format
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
        if self.owners and (recorded := self.owners.get("/".join(rel))):
            return _changed(st, *recorded)
        owner = layer_format().owner_from_disk(st.st_uid, st.st_gid)
        return st if owner == (st.st_uid, st.st_gid) else _changed(st, *owner, stat.S_IMODE(st.st_mode))


class RecordedTree(Tree):
    """An unpacked build context that reports the original mode of each file, even if it has another on disk."""

    def lstat_in(self, parent: int, rel: Rel) -> os.stat_result:
        st = super().lstat_in(parent, rel)
        mode = layer_format().mode_from_disk(rel[-1], parent, st)
        return st if mode == st.st_mode else _changed(st, st.st_uid, st.st_gid, stat.S_IMODE(mode))


def _changed(st: os.stat_result, uid: int, gid: int, mode: int) -> os.stat_result:
    fields = (stat.S_IFMT(st.st_mode) | mode, st.st_ino, st.st_dev, st.st_nlink, uid, gid, *st[stat.ST_SIZE :])
    times = {"st_atime_ns": 0, "st_mtime_ns": st.st_mtime_ns, "st_ctime_ns": st.st_ctime_ns}
    return os.stat_result(fields, {**times, "st_rdev": st.st_rdev})
