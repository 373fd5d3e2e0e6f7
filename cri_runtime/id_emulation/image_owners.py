"""Remembers the owners that an unpacked layer cannot have on disk, because a rootless node lacks their IDs.

Such files belong to root on disk. Their real owners are stored beside the layer's directory, in ``<directory>.owners``.
That file is a JSON object that maps each path to its user, group and mode, and exists only if the layer needs it.
Before a container first uses the layer, :func:`record_owners` stores each owner with its file, as
``knarr/linux/owner_records.py`` describes.

Paths in this package are relative to the root of the image, as in ``etc/passwd``, and contain no symbolic links.
"""

import errno
import json
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from pathlib import Path

from knarr.linux import owner_records
from knarr.linux.constants import O_PATH, RESOLVE_BENEATH, RESOLVE_NO_SYMLINKS
from knarr.linux.owner_records import Owner, fd_path
from knarr.linux.paths import Held, openat2
from knarr.linux.privileges import PRIVILEGES

Owners = dict[str, list[int]]
SUFFIX = ".owners"
_RECORDED = f"{owner_records.PREFIX}recorded"
"""The extended attribute on a layer's directory which shows that :func:`record_owners` has processed the layer."""
_NAMES_MAX = 15
"""The number of file names of the maximum length that fit into the path argument of a system call."""


def read_owners(layer: str) -> Owners:
    """Return the intended user, group and mode of each file whose owner could not be set on disk. Raises OSError."""
    try:
        with open(layer + SUFFIX, "rb") as file:
            return dict(json.loads(file.read().decode()))
    except FileNotFoundError:
        return {}


def open_in_layer(layer: str, path: str) -> int | None:
    """Open a file of a layer with O_PATH, or return None if it is missing. Raises OSError.

    No link is followed, because a running container could replace a directory with one that leads to the host's files.
    """
    names = path.split("/")
    fd = os.open(layer, O_PATH | os.O_CLOEXEC)
    try:
        for first in range(0, len(names), _NAMES_MAX):
            part = "/".join(names[first : first + _NAMES_MAX]) or "."
            with Held(fd) as parent:
                fd = openat2(parent, part, O_PATH | os.O_NOFOLLOW, resolve=RESOLVE_BENEATH | RESOLVE_NO_SYMLINKS)
    except OSError as err:
        if err.errno in (errno.ENOENT, errno.ENOTDIR, errno.ELOOP):
            return None
        raise
    return fd


def record_owners(layers: Iterable[Path]) -> None:
    """Store the image's owner with each file whose owner could not be set on disk.

    Layers that have already been processed are skipped. Blocks, and raises OSError.
    """
    for layer in layers if PRIVILEGES.is_confined else ():
        if not os.path.exists(f"{layer}{SUFFIX}") or _RECORDED in os.listxattr(layer):
            continue
        for path, (uid, gid, mode) in read_owners(str(layer)).items():
            if (fd := open_in_layer(str(layer), path)) is not None:
                with Held(fd):
                    st = os.fstat(fd)
                    owner_records.write(fd_path(fd), st, (uid, gid), mode=mode if (mode ^ st.st_mode) & 0o777 else None)
        os.setxattr(layer, _RECORDED, b"")


def forget_records(layer: Path) -> None:
    """Make :func:`record_owners` repeat its work, because some of the layer's files have been replaced."""
    with suppress(OSError):  # the layer has not been processed yet
        os.removexattr(layer, _RECORDED)


class ImageFile:
    """A file of an image, with its owner in the image and its status on disk."""

    def __init__(self, owner: Owner, st: os.stat_result) -> None:
        self.owner = owner
        self.st = st


class ImageOwners:
    """Finds the files of an image whose layers are ``lower``, topmost first. The methods raise OSError."""

    def __init__(self, lower: Sequence[str]) -> None:
        self._lower = lower

    @cached_property
    def _owners(self) -> list[Owners]:
        return [read_owners(layer) for layer in self._lower]

    def topmost(self, path: str) -> ImageFile | None:
        """Return the topmost file at ``path``, or None if there is none."""
        for layer, owners in zip(self._lower, self._owners, strict=True):
            if (fd := open_in_layer(layer, path)) is not None:
                with Held(fd):
                    st = os.fstat(fd)
                uid, gid, *_ = owners.get(path, PRIVILEGES.from_disk(st.st_uid, st.st_gid))
                return ImageFile((uid, gid), st)
        return None

    def paths(self) -> Iterator[str]:
        """Yield each path whose owner could not be set on disk in some layer. A higher layer may replace that file."""
        return iter({path: None for owners in self._owners for path in owners})
