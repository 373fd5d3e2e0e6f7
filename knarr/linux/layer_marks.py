"""Reads and writes whiteouts and opaque directories, which let a layer hide the files of the layers below it.

In overlayfs, a whiteout is a character device with the number 0/0, and an opaque directory has an extended attribute. A
node without namespaces often cannot create either, because its state directory is itself on the overlayfs of an outer
container. Such a node represents a whiteout as an empty file whose only mode bit is the sticky bit, and marks opaque
directories with knarr's own extended attribute. The functions raise OSError.
"""

import os
import stat

from knarr.linux.owner_records import PREFIX
from knarr.linux.privileges import PRIVILEGES

_OVERLAY_MARKS = "user.overlay." if os.geteuid() else PRIVILEGES.overlay_marks
"""The prefix of overlayfs's extended attributes.

Rootless clusters use ``user.overlay.``. A process that is not root assumes that prefix, because the only layers that it
can read are those of a rootless cluster.
"""
OPAQUE_XATTR = f"{PREFIX if PRIVILEGES.uses_ptrace else _OVERLAY_MARKS}opaque"
"""The xattr that marks a directory as opaque, so that it hides the same directory in lower layers."""
_PLAIN_WHITEOUT = stat.S_IFREG | stat.S_ISVTX


def is_whiteout(st: os.stat_result) -> bool:
    """Whether the file is a whiteout, which marks a file of a lower layer as deleted."""
    return (st.st_mode == _PLAIN_WHITEOUT and not st.st_size) or (stat.S_ISCHR(st.st_mode) and st.st_rdev == 0)


def make_whiteout(path: str | bytes, dir_fd: int | None = None) -> None:
    """Create a whiteout, which hides any file with the same path in the lower layers."""
    os.mknod(path, _PLAIN_WHITEOUT if PRIVILEGES.uses_ptrace else stat.S_IFCHR, 0, dir_fd=dir_fd)


def has_opaque_mark(directory: int | str | bytes) -> bool:
    """Whether a directory is marked as opaque, so that it hides the contents of the same directory in lower layers."""
    try:
        return os.getxattr(directory, OPAQUE_XATTR) == b"y"
    except OSError:
        return False


def mark_opaque(directory: int | str | bytes) -> None:
    """Mark a directory as opaque, so that it hides the contents of the same directory in lower layers."""
    os.setxattr(directory, OPAQUE_XATTR, b"y")


def convert_marks(upper: str) -> None:
    """Convert a writable layer's whiteouts and opaque directories to the format that this node uses.

    This is needed after the node has switched between namespaces and ptrace.
    """
    for directory, _, names in os.walk(upper):
        for name in set(os.listxattr(directory)) & {f"{PREFIX}opaque", "user.overlay.opaque"} - {OPAQUE_XATTR}:
            mark_opaque(directory)
            os.removexattr(directory, name)
        for path in (f"{directory}/{name}" for name in names):
            if is_whiteout(os.lstat(path)):
                make_whiteout(scratch := f"{os.path.dirname(upper)}/whiteout")
                os.rename(scratch, path)
