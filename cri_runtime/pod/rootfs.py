"""Fills a container's new volumes with the files of its image."""

import os
import stat
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.pod.isolation import isolation
from knarr.linux import owner_records, real_owners
from knarr.linux.compat import open_directory
from knarr.linux.constants import O_PATH
from knarr.linux.directories import remove_tree
from knarr.linux.layer_formats import layer_format
from knarr.linux.owner_records import ROOT, Record, fd_path
from knarr.linux.paths import Held, openat2
from knarr.protos.knarr.pods_pb2 import ContainerLayout
from knarr.storage.files import fsync
from knarr.trees.bulk_sync import sync_tree
from knarr.trees.copy import copy_tree
from knarr.trees.keep import Keep, is_portable_xattr
from knarr.trees.tree import Tree
from knarr.trees.walk import walk

_DIRECTORY = O_PATH | os.O_DIRECTORY | os.O_CLOEXEC
PARTIAL_COPY = ".knarr-partial-copy"
"""The directory in a new volume into which the image's files are copied first."""
COMPLETE_COPY = ".knarr-complete-copy"
"""The name that ``PARTIAL_COPY`` gets once the copy is complete. Its entries are then moved up into the volume."""


def fill_volumes(layout: ContainerLayout, volumes: Sequence[tuple[str, str]]) -> None:
    """Populate new volumes with the image's content, owner and mode at their mount points, durably.

    ``volumes`` holds pairs of (target, host directory). If the process is killed meanwhile,
    :func:`settle_volume` leaves each volume with either all of its files or none. Raises OSError.
    """
    for target, source in volumes:
        with isolation().open_root(layout, (), f"{target}/", has_contents=True, writable=False) as root:
            try:
                _copy_aside(root, target, Path(source))
            except Exception:
                remove_tree(Path(source, PARTIAL_COPY))
                raise
            settle_volume(Path(source))


def settle_volume(volume: Path) -> None:
    """Discard a partial copy of the image's files in a volume, or move a complete copy into place. Raises OSError.

    Files that a container has written in the meantime are kept. No other copy into the volume may be in progress.
    """
    remove_tree(volume / PARTIAL_COPY)
    with (
        suppress(FileNotFoundError, NotADirectoryError),  # there is no complete copy
        Held(open_directory(volume / COMPLETE_COPY)) as copy,
        Held(os.open(volume, os.O_RDONLY | os.O_DIRECTORY)) as into,
    ):
        for name in sorted(set(os.listdir(copy)) - set(os.listdir(into))):  # noqa: PTH208
            os.rename(name, name, src_dir_fd=copy, dst_dir_fd=into)
        remove_tree(volume / COMPLETE_COPY)
        fsync(into)


def _copy_aside(root: int, target: str, volume: Path) -> None:
    """Copy the image's directory ``target``, if it exists, to the volume's ``COMPLETE_COPY``."""
    try:
        source = openat2(root, target, _DIRECTORY)
    except FileNotFoundError, NotADirectoryError:
        return
    copy = volume / PARTIAL_COPY
    with Held(source):
        info = os.fstat(source)
        # The volume may be on a file system that refuses chown, such as NFS.
        copy_tree(Path(), copy, Keep(needs_owners=False, xattrs=is_portable_xattr, special_files=True), source)
        os.chown(volume, info.st_uid, info.st_gid)
        volume.chmod(stat.S_IMODE(info.st_mode))
        if layer_format().emulates_owners and owner_records.is_volume(volume):
            _copy_owners(source, copy, volume, _store_owner)
        elif layer_format().emulates_owners and layer_format().has_real_owners:
            _copy_owners(source, copy, volume, _make_owner_real)
    sync_tree(volume)
    copy.rename(volume / COMPLETE_COPY)


def _copy_owners(source: int, copy: Path, volume: Path, apply: Callable[[str, int | None, Record], None]) -> None:
    """Apply the emulated owner of each file in the image directory ``source`` to its ``copy``, and then to the volume.

    If a file has no emulated owner, root is applied. This is necessary because root is the default owner in an image,
    but not in a volume with emulated owners.
    """
    with Tree(Path(), source) as original, Tree(copy) as tree:
        for rel, _, parent in walk(tree):
            apply(rel[-1], parent, owner_records.record_of(rel[-1], original.cached_fd(rel[:-1])) or Record(ROOT))
    # The final "/." is needed if ``volume`` is a link in /proc.
    apply(f"{volume}/.", None, owner_records.record_of(".", source) or Record(ROOT))


def _store_owner(name: str, directory: int | None, record: Record) -> None:
    layer_format().record_owner(name, record.owner, directory, record.mode)


def _make_owner_real(name: str, directory: int | None, record: Record) -> None:
    with Held(os.open(name, O_PATH | os.O_NOFOLLOW, dir_fd=directory)) as fd:
        mode = record.mode_of(os.fstat(fd).st_mode)
        real_owners.give_new(fd_path(fd), record.owner, mode)
        if record.mode is not None:
            Path(fd_path(fd)).chmod(stat.S_IMODE(mode))
