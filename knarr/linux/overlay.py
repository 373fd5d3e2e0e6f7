"""Overlay mounts of an image's layers. Source: the kernel's overlayfs documentation."""

import os
from collections.abc import Sequence

from knarr.linux.constants import O_PATH
from knarr.linux.mount import mount
from knarr.linux.privileges import PRIVILEGES

OPTIONS_MAX = 4000
"""The maximum length of the mount options, which must fit into one memory page for mount(2)."""


def mount_overlay(lower: Sequence[str], upper: str, work: str, target: str, durable: bool = False) -> None:
    """Mount a writable overlay at ``target``. ``lower`` lists the read-only layers, topmost first. Raises OSError."""
    mount_layers(lower, writable(upper, work, durable), target)


def mount_layers(lower: Sequence[str], more: str, target: str) -> None:
    """Mount an overlay of the ``lower`` layers, topmost first. ``more`` is appended to the options. Raises OSError."""
    more += ",userxattr" if PRIVILEGES.is_confined else ""
    options = options_of(lower, more)
    fds = []
    # If the layer paths are too long for mount(2), refer to them by descriptor.
    if len(options) > OPTIONS_MAX:
        fds = [os.open(path, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC) for path in lower]
        options = options_of([f"/proc/self/fd/{fd}" for fd in fds], more)
    try:
        mount("overlay", target, "overlay", 0, options)
    finally:
        for fd in fds:
            os.close(fd)


def options_of(lower: Sequence[str], more: str) -> str:
    """Return the ``lowerdir`` mount option for the layers, followed by the options in ``more``."""
    return f"lowerdir={':'.join(map(_escape, lower))}{more}"


def writable(upper: str, work: str, durable: bool = False) -> str:
    """Return the overlayfs mount options for a writable layer.

    Unless ``durable`` is set, the mount is ``volatile``, so neither fsync nor unmounting flushes data to disk.

    ``redirect_dir`` and ``metacopy`` are always off, because they would let an image's file redirect to another path or
    to another file's data. In a user namespace, ``userxattr`` already disables them.
    """
    safe = "" if PRIVILEGES.is_confined else ",redirect_dir=off,metacopy=off"
    return f",upperdir={_escape(upper)},workdir={_escape(work)}{'' if durable else ',volatile'}{safe}"


def _escape(path: str) -> str:
    for char in "\\:,":
        path = path.replace(char, "\\" + char)
    return path
