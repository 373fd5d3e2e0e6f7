"""Remembers the owners that an unpacked layer cannot have on disk, because a rootless node lacks their IDs.

Such files belong to root on disk. Their real owners are stored beside the layer's directory, in ``<directory>.owners``.
That file is a JSON object that maps each path to its user, group and mode, and exists only if the layer needs it.

Paths in this package are relative to the root of the image, as in ``etc/passwd``, and contain no symbolic links.
"""

import errno
import json
import os
from collections.abc import Iterator, Sequence

from knarr.linux.constants import O_PATH, RESOLVE_BENEATH, RESOLVE_NO_SYMLINKS
from knarr.linux.paths import Held, openat2
from knarr.linux.privileges import PRIVILEGES

Owner = tuple[int, int]
Owners = dict[str, list[int]]
ROOT: Owner = (0, 0)
SUFFIX = ".owners"
_NAMES_MAX = 15
"""How many names of the maximum length fit into the path argument of a system call."""


def read_owners(layer: str) -> Owners:
    """Return the user, group and mode of each file that has another owner on disk. Raises OSError."""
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


class ImageFile:
    """A file of an image, with its owner in the image, its status on disk, and the layer that has it."""

    def __init__(self, owner: Owner, st: os.stat_result, layer: str) -> None:
        self.owner = owner
        self.layer = layer
        self.st = st


class ImageOwners:
    """Finds the files of an image that do not belong to root."""

    def __init__(self, lower: Sequence[str]) -> None:
        """Use the layers ``lower``, topmost first. Their records are read when they are first needed."""
        self._lower = lower
        self._records: list[Owners] | None = None

    @property
    def records(self) -> list[Owners]:
        """The record of each layer. Raises OSError."""
        if self._records is None:
            self._records = [read_owners(layer) for layer in self._lower]
        return self._records

    def forget(self) -> None:
        """Free the memory of the records until they are needed again."""
        self._records = None

    def find(self, path: str) -> ImageFile | None:
        """Return the topmost file at ``path``, or None if there is none or if it belongs to root. Raises OSError."""
        if PRIVILEGES.has_one_id and not any(path in owners for owners in self.records):
            return None
        file = self.topmost(path)
        return file if file and file.owner != ROOT else None

    def topmost(self, path: str) -> ImageFile | None:
        """Like :meth:`find`, but slower, and also for a file of root."""
        for layer, owners in zip(self._lower, self.records, strict=True):
            if (fd := open_in_layer(layer, path)) is not None:
                with Held(fd):
                    st = os.fstat(fd)
                uid, gid, *_ = owners.get(path, (st.st_uid, st.st_gid))
                return ImageFile((uid, gid), st, layer)
        return None

    def owner_of(self, path: str) -> Owner:
        """Return the owner of a file that the image has. Raises OSError."""
        file = self.find(path)
        return file.owner if file else ROOT

    def paths(self) -> Iterator[str]:
        """Yield each path for which a layer has a record. A higher layer may have replaced that file."""
        return iter({path: None for owners in self.records for path in owners})
