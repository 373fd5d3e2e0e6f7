"""Filter the extended attributes that are read from layers and written to them."""

import errno
import os

XATTR_PREFIX = "SCHILY.xattr."
"""The prefix of extended attributes in pax headers. All tools write it."""


def xattr_allowed(name: str) -> bool:
    """Whether an attribute is safe: neither overlayfs nor a security module of the host interprets it.

    File capabilities are allowed too.
    """
    return name == "security.capability" or (name.startswith("user.") and not name.startswith("user.overlay."))


def read_xattrs(fd: int) -> dict[str, str]:
    """The allowed extended attributes of an open file, as pax headers."""
    try:
        names = [name for name in os.listxattr(fd) if xattr_allowed(name)]
    except OSError as err:
        if err.errno != errno.ENOTSUP:
            raise
        return {}
    return {XATTR_PREFIX + name: os.getxattr(fd, name).decode("utf-8", "surrogateescape") for name in names}


def set_xattr(fd: int, name: str, value: bytes) -> None:
    """Set an attribute. Do nothing if the file system does not support its kind."""
    try:
        os.setxattr(fd, name, value)
    except OSError as err:
        if err.errno != errno.ENOTSUP:
            raise
