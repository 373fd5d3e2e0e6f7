"""Packs and unpacks the archives of ``docker cp`` and ``docker export``, inside the open root of a container."""

import lzma
import os
import posixpath
import stat
from collections.abc import Generator, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import BinaryIO

from knarr.cri_runtime.id_emulation.exported_owners import ExportedOwners
from knarr.cri_runtime.id_emulation.image_owners import open_in_layer
from knarr.cri_runtime.id_emulation.owners import ContainerOwners
from knarr.cri_runtime.id_emulation.records import fd_path
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.linux.constants import O_PATH
from knarr.linux.id_swap import NO_SWAP, IdSwap
from knarr.linux.paths import Held, openat2
from knarr.trees.bulk_sync import sync_paths
from knarr.trees.entry import SYMLINK, BadArchive, Entry, Owner
from knarr.trees.keep import Keep, is_capability
from knarr.trees.pack import pack
from knarr.trees.read import Reader
from knarr.trees.tar_reader import read_archive
from knarr.trees.tree import Rel, Tree, split
from knarr.trees.unpack import Unpacker
from knarr.trees.validation import names_of

_KERNEL_DIRECTORIES = (("dev",), ("proc",), ("sys",))
"""The kernel file systems in the root of a running container. They are archived as empty directories."""


def pack_path(
    root: int, path: str, name: str, swap: IdSwap = NO_SWAP, owners: ExportedOwners | None = None
) -> Generator[bytes, None, None]:
    """Yield a tar archive of ``path``. A final link is followed only if ``path`` ends in a slash. Raises OSError.

    ``name`` is the name of the top entry. If it is empty, only the directory's contents are archived. ``owners``
    knows the owners that a rootless node cannot store on disk.
    """
    with Held(openat2(root, path, O_PATH | os.O_NOFOLLOW)) as top:
        is_root = os.path.sameopenfile(root, top)
        directory, file = (path, ".") if stat.S_ISDIR(os.fstat(top).st_mode) else posixpath.split(path)
        top_path = _path_in(root, top)

    def with_owner(entry: Entry) -> Entry:
        if owners:
            entry_path = f"{top_path}/{entry.name.removeprefix(name).lstrip('/')}".strip("/")
            owner = owners.owner_of(entry_path, (entry.uid, entry.gid))
            if owner != (entry.uid, entry.gid) and _is_in_layers(root, entry_path):
                entry.uid, entry.gid = owner
        return entry

    def enters(rel: Rel, st: os.stat_result) -> bool:
        return not (is_root and rel in _KERNEL_DIRECTORIES and st.st_dev != os.fstat(root).st_dev)

    reader = Reader(Keep(map_owner=swap, xattrs=is_capability, special_files=True), is_live=True)
    with (
        Held(openat2(root, directory, O_PATH)) as parent,
        closing(reader.read_tree(file, name, parent, enters)) as entries,
    ):
        yield from pack(map(with_owner, entries))


def unpack_archive(
    root: int,
    directory: str,
    archive: BinaryIO,
    owner: Owner | None = None,
    replace: bool = False,
    swap: IdSwap = NO_SWAP,
    owners: ContainerOwners | None = None,
) -> None:
    """Unpack an archive, which may be compressed, durably into ``directory``. Raises BadArchive, OSError.

    ``owner`` overrides the owner of all files. With ``replace``, a directory may replace a file, and the reverse.
    On a node with a single ID, the owners are recorded in ``owners``.
    """
    written: set[str] = set()
    requested: dict[str, Owner] = {}

    def noted(entry: Entry) -> Entry:
        rel = (*split(directory), *names_of(entry.name))
        depths = range(len(rel) if entry.type == SYMLINK else len(rel) + 1)
        written.update("/" + "/".join(rel[:depth]) for depth in depths)
        if owners and len(rel) > len(split(directory)):  # the entry "." does not change the directory
            requested["/".join(rel)] = owner or (entry.uid, entry.gid)
        return entry

    keep = Keep(map_owner=swap, owner=owner, xattrs=is_capability, special_files=True)
    with Tree(Path(), root) as tree:
        unpacker = Unpacker(tree, keep, split(directory), replaces_types=replace)
        unpacker.unpack(map(noted, read_archive(archive, _decompressed)))
    if owners:
        _record(root, requested, owners)
    sync_paths(root, [*written])


def _record(root: int, requested: dict[str, Owner], owners: ContainerOwners) -> None:
    owners.records.begin()
    for path, owner in requested.items():
        with suppress(FileNotFoundError, NotADirectoryError), Held(openat2(root, path, O_PATH | os.O_NOFOLLOW)) as fd:
            if os.fstat(fd).st_dev == os.fstat(root).st_dev:
                owners.record(_path_in(root, fd), owner)


def _path_in(root: int, fd: int) -> str:
    """Return the path of an open file below ``root``, without symbolic links and without a leading slash."""
    top, path = (os.readlink(fd_path(opened)) for opened in (root, fd))  # noqa: PTH115 (the text is needed)
    return path.removeprefix(top).lstrip("/")


def _is_in_layers(root: int, path: str) -> bool:
    """Return whether a file is in the container's own layers, instead of in a volume that hides them."""
    if (fd := open_in_layer(fd_path(root), path)) is None:
        return False
    with Held(fd):
        return os.fstat(fd).st_dev == os.fstat(root).st_dev


def _decompressed(archive: BinaryIO) -> Iterator[bytes]:
    from knarr.cri_runtime.build.archives import decompress
    from knarr.cri_runtime.images.layers.layer import decompressed_chunks

    try:
        yield from decompressed_chunks(decompress(archive))
    except (UnsafeLayer, EOFError, lzma.LZMAError, OSError) as err:
        raise BadArchive(f"cannot read the archive: {err}") from err
