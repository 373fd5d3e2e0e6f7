"""Overlay mounts of an image's layers. Source: the kernel's overlayfs documentation."""

import errno
import os
from collections.abc import Sequence

from knarr.linux.constants import CLONE_FS, O_PATH
from knarr.linux.libc import libc
from knarr.linux.mount import mount
from knarr.linux.privileges import PRIVILEGES

OPTIONS_MAX = 4000
"""The maximum length of the mount options, which must fit into one memory page for mount(2)."""
_DESCRIPTORS = "/proc/self/fd"
_DIRECTORY = O_PATH | os.O_DIRECTORY | os.O_CLOEXEC


def mount_overlay(lower: Sequence[str], upper: str, work: str, target: str, durable: bool = False) -> None:
    """Mount a writable overlay at ``target``. ``lower`` lists the read-only layers, topmost first. Raises OSError."""
    mount_layers(lower, writable(upper, work, durable), target)


def mount_layers(lower: Sequence[str], more: str, target: str) -> None:
    """Mount an overlay of the ``lower`` layers, topmost first. ``more`` is appended to the options. Raises OSError."""
    more += ",userxattr" if PRIVILEGES.is_confined else ""
    options = options_of(lower, more)
    if _fits(options):
        mount("overlay", target, "overlay", 0, options)
        return
    # The layers' paths are too long for mount(2), so refer to them by descriptor.
    fds = []
    try:
        for path in lower:
            fds.append(os.open(path, _DIRECTORY))
        options = options_of([f"{_DESCRIPTORS}/{fd}" for fd in fds], more)
        if _fits(options):
            mount("overlay", target, "overlay", 0, options)
        else:
            _mount_by_numbers(fds, more, target)
    finally:
        for fd in fds:
            os.close(fd)


def _mount_by_numbers(fds: Sequence[int], more: str, target: str) -> None:
    """Mount an overlay with descriptor numbers as layer paths, so that the kernel's maximum of 500 layers fits."""
    options = options_of([str(fd) for fd in fds], more)
    if not _fits(options):  # the kernel would silently cut them off
        raise OSError(errno.EINVAL, f"the options for mounting {len(fds)} layers are too long", target)
    libc("unshare", CLONE_FS, subject=target)  # so that the other threads keep their working directory
    previous = os.open(".", _DIRECTORY)
    try:
        os.chdir(_DESCRIPTORS)
        mount("overlay", target, "overlay", 0, options)
    finally:
        os.fchdir(previous)
        os.close(previous)


def _fits(options: str) -> bool:
    return len(os.fsencode(options)) <= OPTIONS_MAX


def options_of(lower: Sequence[str], more: str) -> str:
    """Return the ``lowerdir`` mount option for the layers, followed by the options in ``more``."""
    return f"lowerdir={':'.join(map(_escape, lower))}{more}"


def writable(upper: str, work: str, durable: bool = False) -> str:
    """Return the overlayfs mount options for a writable layer.

    Unless ``durable`` is set, the mount is ``volatile``, so neither fsync nor unmounting flushes data to disk.

    ``redirect_dir`` and ``metacopy`` are always off, because they would let an image's file redirect to another path or
    to another file's data. In a user namespace, ``userxattr`` already disables them. ``index`` is off because it ties
    the layer to the inodes of the image, so that a copy of the state directory could not mount the layer.
    """
    safe = "" if PRIVILEGES.is_confined else ",redirect_dir=off,metacopy=off,index=off"
    return f",upperdir={_escape(upper)},workdir={_escape(work)}{'' if durable else ',volatile'}{safe}"


def _escape(path: str) -> str:
    for char in "\\:,":
        path = path.replace(char, "\\" + char)
    return path
