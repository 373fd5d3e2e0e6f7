"""The whiteouts and opaque directories with which a layer on disk hides the files of the layers below it.

overlayfs uses a character device 0/0 and an extended attribute. A node without namespaces often keeps its state on the
overlay of an outer container, which refuses both. Such a node therefore uses an empty file that has only the sticky
bit, and an extended attribute of its own. The functions raise OSError.
"""

import os
import stat

from knarr.linux.owner_records import PREFIX
from knarr.linux.privileges import PRIVILEGES

_OVERLAY_MARKS = "user.overlay." if os.geteuid() else PRIVILEGES.overlay_marks
"""A process of another user than root can read only the layers of a rootless cluster."""
OPAQUE_XATTR = f"{PREFIX if PRIVILEGES.uses_ptrace else _OVERLAY_MARKS}opaque"
"""The xattr that marks a directory as opaque, so that it hides the same directory in lower layers."""
_PLAIN_WHITEOUT = stat.S_IFREG | stat.S_ISVTX


def is_whiteout(st: os.stat_result) -> bool:
    """Whether the file is a whiteout, which marks a file of a lower layer as deleted."""
    return (st.st_mode == _PLAIN_WHITEOUT and not st.st_size) or (stat.S_ISCHR(st.st_mode) and st.st_rdev == 0)


def make_whiteout(path: str | bytes, dir_fd: int | None = None) -> None:
    """Create a file that hides the files with this name in the layers below."""
    os.mknod(path, _PLAIN_WHITEOUT if PRIVILEGES.uses_ptrace else stat.S_IFCHR, 0, dir_fd=dir_fd)


def has_opaque_mark(directory: int | str | bytes) -> bool:
    """Whether a directory hides the content of the same directory in the layers below."""
    try:
        return os.getxattr(directory, OPAQUE_XATTR) == b"y"
    except OSError:
        return False


def mark_opaque(directory: int | str | bytes) -> None:
    """Let a directory hide the content of the same directory in the layers below."""
    os.setxattr(directory, OPAQUE_XATTR, b"y")


def convert_marks(upper: str) -> None:
    """Convert the whiteouts in a writable layer after the node has switched between namespaces and ptrace."""
    for directory, _, names in os.walk(upper):
        for name in set(os.listxattr(directory)) & {f"{PREFIX}opaque", "user.overlay.opaque"} - {OPAQUE_XATTR}:
            mark_opaque(directory)
            os.removexattr(directory, name)
        for path in (f"{directory}/{name}" for name in names):
            if is_whiteout(os.lstat(path)):
                make_whiteout(scratch := f"{os.path.dirname(upper)}/whiteout")
                os.rename(scratch, path)
