"""Keeps track of who owns the files in an unpacked image layer, if a rootless node cannot set those owners on disk.

If the node's user namespace does not map the ID of a file's owner, the file belongs to root on disk. If a layer has
such files, their intended owners are listed in the file ``<directory>.owners``, beside the layer's directory. This list
is a JSON object that maps each path to its user, group and mode.

Before a container first uses the layer, :func:`record_owners` copies each owner from the list to the file itself,
usually into an extended attribute (see ``knarr/linux/owner_records.py``).

Paths in this module are relative to the root of the image, as in ``etc/passwd``, and contain no symbolic links.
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
from knarr.linux.layer_formats import layer_format
from knarr.linux.owner_records import Owner, fd_path
from knarr.linux.paths import Held, openat2
from knarr.linux.privileges import PRIVILEGES

Owners = dict[str, list[int]]
SUFFIX = ".owners"
_RECORDED = f"{owner_records.PREFIX}recorded"
"""The name of the extended attribute that :func:`record_owners` sets on a layer's directory when it has finished."""
_NAMES_MAX = 15
"""The maximum number of path components that are passed to one system call, so that the path fits in PATH_MAX."""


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
    """Copy the intended owners from each layer's ``.owners`` list to the layer's files, as their emulated owners.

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
    """Make :func:`record_owners` process a layer again. Call this after replacing some of the layer's files."""
    with suppress(OSError):  # the layer has not been processed yet
        os.removexattr(layer, _RECORDED)


class ImageFile:
    """A file in an image. ``owner`` is the owner that the image specifies, and ``st`` is the stat(2) result on disk."""

    def __init__(self, owner: Owner, st: os.stat_result) -> None:
        self.owner = owner
        self.st = st


class ImageOwners:
    """Looks up files and their intended owners in the layers of an image.

    ``lower`` lists the directories of the layers, topmost first. The methods raise OSError.
    """

    def __init__(self, lower: Sequence[str]) -> None:
        self._lower = lower

    @cached_property
    def _owners(self) -> list[Owners]:
        return [read_owners(layer) for layer in self._lower]

    def topmost(self, path: str) -> ImageFile | None:
        """Return the file at ``path`` from the highest layer that contains this path, or None if no layer does."""
        for layer, owners in zip(self._lower, self._owners, strict=True):
            if (fd := open_in_layer(layer, path)) is not None:
                with Held(fd):
                    st = os.fstat(fd)
                uid, gid, *_ = owners.get(path, layer_format().owner_from_disk(st.st_uid, st.st_gid))
                return ImageFile((uid, gid), st)
        return None

    def paths(self) -> Iterator[str]:
        """Yield each path in the ``.owners`` list of any layer, even if a higher layer has replaced the file."""
        return iter({path: None for owners in self._owners for path in owners})
