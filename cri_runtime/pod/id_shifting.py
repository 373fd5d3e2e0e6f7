"""Copy image layers with remapped file owners, because rootless nodes cannot use ID-mapped mounts."""

import secrets
from collections.abc import Sequence
from pathlib import Path

from knarr.cri_runtime.shim.spec import UserNamespace
from knarr.linux.directories import remove_tree
from knarr.linux.id_swap import IdSwap
from knarr.storage.files import sync_directory
from knarr.trees.bulk_sync import sync_tree
from knarr.trees.copy import copy_tree
from knarr.trees.keep import Keep, OwnerMap, is_any_xattr


def copy_with_shifted_ids(layers: Sequence[Path], target: Path, ids: UserNamespace) -> list[Path]:
    """Copy ``layers`` into the new directory ``target``, and return the copies. Blocks. Raises OSError."""

    def shift(uid: int, gid: int) -> tuple[int, int]:
        return ids["uid"] + min(uid, ids["uids"] - 1), ids["gid"] + min(gid, ids["gids"] - 1)

    target.mkdir()
    copies = [target / str(number) for number in range(len(layers))]
    for layer, copy in zip(layers, copies, strict=True):
        _copy(layer, copy, shift)
    return copies


def swapped_layer(layer: Path, swap: IdSwap) -> Path:
    """Return a copy of an image layer with remapped owners, creating the copy on first use.

    The copy is stored next to the layer and is removed with it. Does blocking I/O. Raises OSError.
    """
    copy = layer.with_suffix(f".{swap.uid}-{swap.gid}")
    if not copy.exists():
        copy_atomically(layer, copy, swap)
    return copy


def copy_atomically(source: Path, target: Path, map_owner: OwnerMap) -> None:
    """Copy a tree that is not in use to a missing or empty directory, durably. Blocks. Raises OSError."""
    scratch = target.with_name(f"copying-{secrets.token_hex(8)}")
    try:
        _copy(source, scratch, map_owner)
        sync_tree(scratch)
        scratch.rename(target)
        sync_directory(target.parent)
    finally:
        remove_tree(scratch)


def _copy(source: Path, target: Path, map_owner: OwnerMap) -> None:
    copy_tree(source, target, Keep(map_owner=map_owner, needs_owners=True, xattrs=is_any_xattr, special_files=True))
