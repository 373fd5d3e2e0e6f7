"""Overlay mounts of an image's layers. Source: the kernel's overlayfs documentation."""

import os
from collections.abc import Sequence

from knarr.linux.constants import O_PATH
from knarr.linux.mount import mount
from knarr.linux.privileges import PRIVILEGES

OPTIONS_MAX = 4000
"""mount(2) takes one page of options."""


def mount_overlay(lower: Sequence[str], upper: str, work: str, target: str, durable: bool = False) -> None:
    """Mount ``lower``, topmost first, below ``upper``. If the options get too long for mount(2), the directories are
    given by descriptor. Raises OSError."""
    mount_layers(lower, writable(upper, work, durable), target)


def mount_layers(lower: Sequence[str], more: str, target: str) -> None:
    """Mount an overlay of ``lower``, topmost first, with ``more`` options. Raises OSError."""
    more += ",userxattr" if PRIVILEGES.is_confined else ""
    options = options_of(lower, more)
    fds = []
    if len(options) > OPTIONS_MAX:
        fds = [os.open(path, O_PATH | os.O_DIRECTORY | os.O_CLOEXEC) for path in lower]
        options = options_of([f"/proc/self/fd/{fd}" for fd in fds], more)
    try:
        mount("overlay", target, "overlay", 0, options)
    finally:
        for fd in fds:
            os.close(fd)


def options_of(lower: Sequence[str], more: str) -> str:
    """Return the mount options for ``lower``, topmost first, followed by ``more``. Pure."""
    return f"lowerdir={':'.join(map(_escape, lower))}{more}"


def writable(upper: str, work: str, durable: bool = False) -> str:
    """Return the options for a writable root. Unless ``durable``, it is ``volatile``: fsync does nothing, and the
    kernel does not sync the underlying file system on unmount. Pure.

    redirect_dir and metacopy are off, regardless of the kernel's defaults: otherwise a file in an image could redirect
    to another path, or to the data of another file. ``userxattr`` disables them implicitly.
    """
    safe = "" if PRIVILEGES.is_confined else ",redirect_dir=off,metacopy=off"
    return f",upperdir={_escape(upper)},workdir={_escape(work)}{'' if durable else ',volatile'}{safe}"


def _escape(path: str) -> str:
    for char in "\\:,":
        path = path.replace(char, "\\" + char)
    return path
