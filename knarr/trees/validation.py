"""Validates the headers of untrusted tar entries."""

import os
lazy from decimal import Decimal, InvalidOperation

from knarr.trees.entry import BadArchive
from knarr.trees.tree import Rel, resolve, split

_NAME_BYTES_MAX = 255
_PATH_BYTES_MAX = 4096
_DEPTH_MAX = 2048
_ID_MAX = (1 << 32) - 2
_MTIME_S_MIN = -(1 << 31)
_MTIME_S_MAX = 1 << 34  # the year 2514, close to the limits of ext4 and xfs


def names_of(path: str) -> Rel:
    """Split an entry's path into names. Raises BadArchive if it leaves the root or is not a possible path."""
    names = split(path)
    if "\0" in path or max(map(len, os.fsencode(path).split(b"/"))) > _NAME_BYTES_MAX or len(names) > _DEPTH_MAX:
        raise BadArchive(f'"{path[:100]}": invalid file name')
    if ".." not in names:
        return names
    depth = 0
    for name in names:
        depth += -1 if name == ".." else 1
        if depth < 0:
            raise BadArchive(f'"{path}": escapes the destination directory')
    return resolve(names, lambda _: None)


def target_of(name: str, linkname: str) -> str:
    """Validate and return the target of the symbolic link ``name``. Raises BadArchive."""
    if not linkname or "\0" in linkname or len(linkname) > _PATH_BYTES_MAX:
        raise BadArchive(f'"{name}": invalid link target')
    return linkname


def check_owner(name: str, uid: int, gid: int) -> None:
    """Raise BadArchive for impossible user or group ids."""
    if not (0 <= uid <= _ID_MAX and 0 <= gid <= _ID_MAX):
        raise BadArchive(f'"{name}": invalid owner {uid}:{gid}')


def ns_of(seconds: int | str) -> int:
    """Convert seconds, perhaps with a fraction, to nanoseconds, limited to the range that file systems support."""
    if isinstance(seconds, int):
        return min(max(seconds, _MTIME_S_MIN), _MTIME_S_MAX) * 1_000_000_000
    integer, _, fraction = seconds.partition(".")
    if integer.isascii() and integer.isdecimal() and len(integer) <= 10 and (not fraction or fraction.isdecimal()):
        return int(integer) * 1_000_000_000 + int((fraction + "000000000")[:9])
    try:
        return int(min(max(Decimal(seconds), Decimal(_MTIME_S_MIN)), Decimal(_MTIME_S_MAX)) * 1_000_000_000)
    except InvalidOperation, ValueError, OverflowError:
        return 0
