"""Export an image's merged root file system, as a container sees it, as one tar stream."""

import os
import stat
import tarfile
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

from knarr.cri_runtime.images.layers.layer import CHUNK_BYTES, directory_entry, file_entry, symlink_entry
from knarr.cri_runtime.images.layers.tree import Rel, Stack, StackEntry, Tree
from knarr.cri_runtime.images.layers.xattrs import read_xattrs

_SPECIAL = {stat.S_IFIFO: tarfile.FIFOTYPE, stat.S_IFCHR: tarfile.CHRTYPE, stat.S_IFBLK: tarfile.BLKTYPE}


def export(lower: list[Path]) -> Iterator[bytes]:
    """Merge the layer directories ``lower`` (topmost first) and yield a reproducible tar stream. Raises OSError."""
    with ExitStack() as cleanup:
        stack = Stack([cleanup.enter_context(Tree(path)) for path in lower])
        links: dict[tuple[int, int], str] = {}
        for rel, entry in _walk(stack):
            yield from _entry(stack, rel, entry, links)
    yield b"\0" * tarfile.BLOCKSIZE * 2


def _walk(stack: Stack, at: Rel = ()) -> Iterator[tuple[Rel, StackEntry]]:
    if not stack.trees:
        return
    for name in stack.listdir(at):
        rel = (*at, name)
        entry = stack.lookup(rel)
        if entry is not None:
            yield rel, entry
            if entry.is_dir:
                yield from _walk(stack, rel)


def _entry(stack: Stack, rel: Rel, entry: StackEntry, links: dict[tuple[int, int], str]) -> Iterator[bytes]:
    st = entry.st
    name = "/".join(rel)
    kind = stat.S_IFMT(st.st_mode)
    common = (stat.S_IMODE(st.st_mode), st.st_uid, st.st_gid, int(st.st_mtime))
    if kind == stat.S_IFDIR:
        yield directory_entry(name, *common).tobuf(tarfile.PAX_FORMAT)
    elif kind == stat.S_IFLNK:
        yield symlink_entry(name, stack.readlink(rel) or "", *common[1:]).tobuf(tarfile.PAX_FORMAT)
    elif kind in _SPECIAL:
        special = file_entry(name, 0, *common)
        special.type = _SPECIAL[kind]
        special.devmajor, special.devminor = os.major(st.st_rdev), os.minor(st.st_rdev)
        yield special.tobuf(tarfile.PAX_FORMAT)
    elif kind == stat.S_IFREG:
        first = links.setdefault((st.st_dev, st.st_ino), name)
        if st.st_nlink > 1 and first != name:
            hard = file_entry(name, 0, *common)
            hard.type = tarfile.LNKTYPE
            hard.linkname = first
            yield hard.tobuf(tarfile.PAX_FORMAT)
            return
        yield from _content(rel, entry, common)


def _content(rel: Rel, source: StackEntry, common: tuple[int, int, int, int]) -> Iterator[bytes]:
    with open(source.tree.open(rel), "rb") as file:  # noqa: PTH123 (a descriptor)
        entry = file_entry("/".join(rel), source.st.st_size, *common)
        entry.pax_headers = read_xattrs(file.fileno())
        yield entry.tobuf(tarfile.PAX_FORMAT)
        while chunk := file.read(CHUNK_BYTES):
            yield chunk
    yield b"\0" * (-source.st.st_size % tarfile.BLOCKSIZE)
