"""Finds and repairs damage in an unpacked layer, such as unsynced files that are empty after a power failure.

A repair replaces only the entries that differ, since running containers may have the layer mounted.
"""

import os
import stat
import tarfile
from contextlib import suppress
from pathlib import Path

from knarr.cri_runtime.id_emulation.image_owners import forget_records
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.layer import LayerReader
from knarr.linux.directories import remove_tree
from knarr.linux.paths import Held
from knarr.trees.entry import CHUNK_BYTES, DIRECTORY
from knarr.trees.tar_reader import read_tar
from knarr.trees.validation import ns_of
from knarr.trees.walk import list_tree

_READ = os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC


def file_bytes(layer: Path) -> int | None:
    """Return the total size of a layer's regular files, or None if the tree is unreadable."""
    try:
        return sum({info.st_ino: info.st_size for _, info in list_tree(layer) if stat.S_ISREG(info.st_mode)}.values())
    except OSError:
        return None


def was_misread(blob: Path) -> bool:
    """Return whether knarr 0.7 and earlier, which relied on tarfile, read other entries from a layer than Go does.

    The result is False if the blob cannot be read, because the layer could not be unpacked again. Blocks.
    """
    with (
        suppress(OSError, ValueError, RecursionError, tarfile.TarError, UnsafeLayer),
        blob.open("rb") as first,
        blob.open("rb") as second,
        LayerReader(first) as now,
        LayerReader(second) as then,
        tarfile.open(fileobj=then, mode="r:") as archive,
    ):
        for entry in read_tar(now):
            old = archive.next()
            archive.members.clear()  # type: ignore[attr-defined]  # it would keep every entry in memory
            if old is None or archive.pax_headers.keys() - {"comment"}:  # tarfile applies global records to each entry
                return True
            fields = entry.name, entry.linkname, entry.uid, entry.gid, entry.type == DIRECTORY, entry.mtime_ns
            mtime_ns = ns_of(old.pax_headers.get("mtime", int(old.mtime)))
            if fields != (old.name.rstrip("/"), old.linkname, old.uid, old.gid, old.isdir(), mtime_ns):
                return True
    return False


def repair(layer: Path, intact: Path) -> int:
    """Replace missing or damaged files in ``layer`` by moving them from the good copy ``intact``.

    Return the number of replaced entries. Raises OSError.
    """
    with Held(os.open(layer, _READ)) as damaged, Held(os.open(intact, _READ)) as source:
        count = _repair_directory(damaged, source)
    forget_records(layer)
    return count


def _repair_directory(damaged: int, source: int) -> int:
    """Repair one directory recursively. The recursion is safe because the depth of a layer is limited."""
    original = os.fstat(source)
    count = 0
    for name in os.listdir(source):
        expected = os.lstat(name, dir_fd=source)
        actual = None
        with suppress(FileNotFoundError):
            actual = os.lstat(name, dir_fd=damaged)
        if actual and stat.S_ISDIR(actual.st_mode) and stat.S_ISDIR(expected.st_mode):
            with Held(os.open(name, _READ, dir_fd=damaged)) as old, Held(os.open(name, _READ, dir_fd=source)) as new:
                count += _repair_directory(old, new)
        elif not (actual and _attributes(actual) == _attributes(expected) and _is_equal(name, actual, damaged, source)):
            if actual and stat.S_ISDIR(actual.st_mode):
                remove_tree(Path(name), damaged)
            elif actual and stat.S_ISDIR(expected.st_mode):
                os.unlink(name, dir_fd=damaged)
            os.rename(name, name, src_dir_fd=source, dst_dir_fd=damaged)
            count += 1
    current = os.fstat(damaged)
    if (current.st_uid, current.st_gid, current.st_mode) != (original.st_uid, original.st_gid, original.st_mode):
        os.fchown(damaged, original.st_uid, original.st_gid)
        os.fchmod(damaged, stat.S_IMODE(original.st_mode))
        count += 1
    if count:
        os.utime(damaged, ns=(original.st_atime_ns, original.st_mtime_ns))
    return count


def _attributes(info: os.stat_result) -> tuple[int, ...]:
    return info.st_mode, info.st_size, info.st_uid, info.st_gid, info.st_rdev


def _is_equal(name: str, info: os.stat_result, first: int, second: int) -> bool:
    """Return whether the file ``name`` has the same content in the open directories ``first`` and ``second``."""
    if stat.S_ISLNK(info.st_mode):
        return os.readlink(name, dir_fd=first) == os.readlink(name, dir_fd=second)
    if not stat.S_ISREG(info.st_mode):
        return True
    with Held(os.open(name, _READ, dir_fd=first)) as one, Held(os.open(name, _READ, dir_fd=second)) as other:
        return all(
            os.read(one, CHUNK_BYTES) == os.read(other, CHUNK_BYTES) for _ in range(0, info.st_size, CHUNK_BYTES)
        )
