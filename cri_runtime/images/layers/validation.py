"""Validates the headers of untrusted tar entries."""

import os
import tarfile

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers.tree import Rel, resolve, split

WHITEOUT_PREFIX = ".wh."
_NAME_BYTES_MAX = 255
_PATH_BYTES_MAX = 4096
_HEADER_BYTES_MAX = 1 << 20
_ID_MAX = (1 << 32) - 2
_MTIME_S_MAX = 1 << 34  # the year 2514, close to the limits of ext4 and xfs


class BoundedTarInfo(tarfile.TarInfo):
    """A tar header. It refuses extension headers that are large enough to fill the memory."""

    _EXTENSIONS = (tarfile.XHDTYPE, tarfile.XGLTYPE, tarfile.SOLARIS_XHDTYPE, tarfile.GNUTYPE_LONGNAME, b"K")

    def _proc_member(self, tar: tarfile.TarFile) -> tarfile.TarInfo:
        if self.size < 0 or (self.type in self._EXTENSIONS and self.size > _HEADER_BYTES_MAX):
            raise UnsafeLayer(f"a tar header claims {self.size} bytes")
        member: tarfile.TarInfo = super()._proc_member(tar)  # type: ignore[misc]
        return member


def names_of(path: str) -> Rel:
    """Split an entry's path into names. Raises UnsafeLayer if it leaves the root or is not a possible path."""
    names = split(path)
    encoded = [os.fsencode(name) for name in names]
    if "\0" in path or any(len(name) > _NAME_BYTES_MAX for name in encoded) or len(path) > _PATH_BYTES_MAX:
        raise UnsafeLayer(f'"{path[:100]}": invalid file name')
    depth = 0
    for name in names:
        depth += -1 if name == ".." else 1
        if depth < 0:
            raise UnsafeLayer(f'"{path}": escapes the root of the image')
    return resolve(names, lambda _: None) if ".." in names else names


def hidden_name(path: str, name: str) -> str:
    """The name of the file that a whiteout deletes. Raises UnsafeLayer if it is not a file name."""
    hidden = name.removeprefix(WHITEOUT_PREFIX)
    if hidden in ("", ".", ".."):
        raise UnsafeLayer(f'"{path}": invalid whiteout name')
    return hidden


def target_of(name: str, linkname: str) -> str:
    """Validate and return the target of the symbolic link ``name``. Raises UnsafeLayer."""
    if not linkname or "\0" in linkname or len(linkname) > _PATH_BYTES_MAX:
        raise UnsafeLayer(f'"{name}": invalid link target')
    return linkname


def check_owner(name: str, uid: int, gid: int) -> None:
    """Raise UnsafeLayer for impossible user or group ids."""
    if not (0 <= uid <= _ID_MAX and 0 <= gid <= _ID_MAX):
        raise UnsafeLayer(f'"{name}": invalid owner {uid}:{gid}')


def mtime_ns_of(entry: tarfile.TarInfo) -> int:
    """Modification time in nanoseconds. The extended header's value is read as text, since a float loses precision."""
    if "mtime" not in entry.pax_headers and isinstance(entry.mtime, int):
        return ns_of(entry.mtime)
    return ns_of(str(entry.pax_headers.get("mtime", entry.mtime)))


def ns_of(seconds: int | str) -> int:
    """Convert seconds, perhaps with a fraction, to nanoseconds, limited to the range that file systems support."""
    if isinstance(seconds, int):
        return min(max(seconds, 0), _MTIME_S_MAX) * 1_000_000_000
    integer, _, fraction = seconds.partition(".")
    if integer.isascii() and integer.isdecimal() and len(integer) <= 10 and (not fraction or fraction.isdecimal()):
        return int(integer) * 1_000_000_000 + int((fraction + "000000000")[:9])
    from decimal import Decimal, InvalidOperation  # imported only for unusual notations

    try:
        return int(min(max(Decimal(seconds), Decimal(0)), Decimal(_MTIME_S_MAX)) * 1_000_000_000)
    except (InvalidOperation, ValueError, OverflowError):
        return 0
