"""Copy the directory of a volume, for a claim that clones another."""

from pathlib import Path

from knarr.linux.directories import remove_tree
from knarr.storage.files import make_directory, sync_directory
from knarr.trees.bulk_sync import sync_tree
from knarr.trees.copy import copy_tree
from knarr.trees.keep import Keep, is_any_xattr


def partial_path(target: Path) -> Path:
    """Return the directory that holds an unfinished copy, which a crash can leave behind."""
    return target.with_name(f"{target.name}.partial")


def clone_directory(source: Path, target: Path) -> None:
    """Copy ``source`` to ``target`` atomically and durably. This call blocks, and may raise OSError."""
    if target.exists():
        return
    partial = partial_path(target)
    make_directory(target.parent)
    remove_tree(partial)
    try:
        keep = Keep(needs_owners=True, xattrs=is_any_xattr, is_volume=True, special_files=True)
        copy_tree(source, partial, keep, is_live=True)
        sync_tree(partial)
        partial.rename(target)
    finally:
        remove_tree(partial)
    sync_directory(target.parent)
