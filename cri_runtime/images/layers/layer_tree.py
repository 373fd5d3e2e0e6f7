"""Reads an unpacked layer with the owners that a rootless node cannot give to its files on disk."""

import json
import os
import stat
from functools import cached_property
from pathlib import Path

from knarr.cri_runtime.id_emulation.image_owners import SUFFIX, Owners, read_owners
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
        uid, gid, mode = recorded
        fields = (stat.S_IFMT(st.st_mode) | mode, st.st_ino, st.st_dev, st.st_nlink, uid, gid, *st[stat.ST_SIZE :])
        return os.stat_result(fields, {"st_atime_ns": 0, "st_mtime_ns": st.st_mtime_ns, "st_rdev": st.st_rdev})
