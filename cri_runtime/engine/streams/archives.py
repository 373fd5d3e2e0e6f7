"""Packs and unpacks the archives of ``docker cp`` and ``docker export``, inside the open root of a container."""

import lzma
import os
import posixpath
import stat
from collections.abc import Generator, Iterator, Sequence
from contextlib import closing, suppress
from pathlib import Path
from typing import BinaryIO

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.linux import owner_records, procfs
from knarr.linux.constants import O_PATH
from knarr.linux.id_swap import NO_SWAP, IdSwap
from knarr.linux.layer_formats import layer_format
from knarr.linux.owner_records import fd_path
from knarr.linux.paths import Held, openat2
from knarr.linux.privileges import PRIVILEGES
from knarr.trees.bulk_sync import sync_paths
from knarr.trees.entry import SYMLINK, BadArchive, Entry, Owner
from knarr.trees.keep import Keep, is_capability
from knarr.trees.pack import pack
from knarr.trees.read import Reader
from knarr.trees.tar_reader import read_archive
from knarr.trees.tree import Rel, Tree, split
from knarr.trees.unpack import Unpacker
from knarr.trees.validation import names_of
lazy from knarr.cri_runtime.build.archives import decompress
lazy from knarr.cri_runtime.images.layers.layer import decompressed_chunks

_SET_IDS = stat.S_ISUID | stat.S_ISGID
_KERNEL_DIRECTORIES = (("dev",), ("proc",), ("sys",))
"""The kernel file systems in the root of a running container. They are archived as empty directories."""


def pack_path(root: int, path: str, name: str, swap: IdSwap = NO_SWAP) -> Generator[bytes]:
    """Yield a tar archive of ``path``. Raises OSError.

    If ``path`` is a symbolic link, the link is followed only if ``path`` ends in a slash. ``name`` is the name of the
    archive's top-level entry. If ``name`` is empty, only the directory's contents are archived.
    """
    with Held(openat2(root, path, O_PATH | os.O_NOFOLLOW)) as top:
        is_root = os.path.sameopenfile(root, top)
        directory, file = (path, ".") if stat.S_ISDIR(os.fstat(top).st_mode) else posixpath.split(path)

    def enters(rel: Rel, st: os.stat_result) -> bool:
        return not (is_root and rel in _KERNEL_DIRECTORIES and st.st_dev != os.fstat(root).st_dev)

    keep = Keep(map_owner=swap, xattrs=is_capability, recorded_owners=PRIVILEGES.is_confined, special_files=True)
    reader = Reader(keep, is_live=True)
    with (
        Held(openat2(root, directory, O_PATH)) as parent,
        closing(reader.read_tree(file, name, parent, enters)) as entries,
    ):
        yield from pack(entries)


def unpack_archive(
    root: int,
    directory: str,
    archive: BinaryIO,
    owner: Owner | None = None,
    replace: bool = False,
    swap: IdSwap = NO_SWAP,
) -> None:
    """Unpack an archive, which may be compressed, durably into ``directory``. Raises BadArchive, OSError.

    ``owner`` overrides the owner of all files. With ``replace``, a directory may replace a file, and the reverse.
    """
    written: set[str] = set()
    requested: dict[Rel, tuple[Owner, int]] = {}

    def noted(entry: Entry) -> Entry:
        rel = (*split(directory), *names_of(entry.name))
        depths = range(len(rel) if entry.type == SYMLINK else len(rel) + 1)
        written.update("/" + "/".join(rel[:depth]) for depth in depths)
        # Skip the archive's entry ".", because it must not change the owner of the destination directory.
        if layer_format().emulates_owners and len(rel) > len(split(directory)):
            requested[rel] = (owner, entry.mode & ~_SET_IDS) if owner else ((entry.uid, entry.gid), entry.mode)
        return entry

    keep = Keep(map_owner=swap, owner=owner, xattrs=is_capability, special_files=True)
    with Tree(Path(), root) as tree:
        unpacker = Unpacker(tree, keep, split(directory), replaces_types=replace)
        unpacker.unpack(map(noted, read_archive(archive, _decompressed)))
    _record(root, requested)
    sync_paths(root, [*written])


def remove_paths(root: int, files: Sequence[str], directories: Sequence[str]) -> None:
    """Remove ``files``, and then those of ``directories`` that are empty. Missing paths are skipped. Raises OSError."""
    for remove, paths, kept in ((os.unlink, files, IsADirectoryError), (os.rmdir, directories, OSError)):
        for directory, name in map(posixpath.split, paths):
            with (
                suppress(FileNotFoundError, NotADirectoryError, kept),
                Held(openat2(root, directory, O_PATH)) as parent,
            ):
                remove(name, dir_fd=parent)


def _record(root: int, requested: dict[Rel, tuple[Owner, int]]) -> None:
    """Store the emulated owners of unpacked files. Files in bind mounts from the host are skipped.

    ``requested`` maps the path of each file to the owner and the mode that it should have.
    """
    root_mount = procfs.mount_id(root)
    for rel, (owner, mode) in requested.items():
        with (
            suppress(FileNotFoundError, NotADirectoryError),
            Held(openat2(root, "/".join(rel[:-1]) or ".", O_PATH)) as parent,
            Held(os.open(rel[-1], O_PATH | os.O_NOFOLLOW, dir_fd=parent)) as fd,
        ):
            is_in_volume = owner_records.is_volume(fd_path(parent)) and procfs.mount_id(parent) == procfs.mount_id(fd)
            if is_in_volume or procfs.mount_id(fd) == root_mount:
                # Restore the setuid and setgid bits, which were cleared when the file's owner was changed.
                if stat.S_ISREG(os.fstat(fd).st_mode) and mode & _SET_IDS:
                    Path(fd_path(fd)).chmod(mode)
                layer_format().record_owner(rel[-1], owner, parent)


def _decompressed(archive: BinaryIO) -> Iterator[bytes]:
    try:
        yield from decompressed_chunks(decompress(archive))
    except (UnsafeLayer, EOFError, lzma.LZMAError, OSError) as err:
        raise BadArchive(f"cannot read the archive: {err}") from err
