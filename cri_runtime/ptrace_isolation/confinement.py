"""Opens a file whose real owner is about to change, and checks that the file is inside a writable mount.

The tracer looks up a path one name at a time, and then uses the whole host path. In the meantime, another container may
have replaced a directory with a link to the host's files. Landlock does not restrict chown(2), so the tracer asks the
kernel where the descriptor has ended up, and changes the owner only through that descriptor.
"""

import errno
import os

from knarr.cri_runtime.ptrace_isolation.long_paths import path_of_directory
from knarr.cri_runtime.ptrace_isolation.union import Mount
from knarr.cri_runtime.syscalls.model.credentials import require
from knarr.linux.constants import O_PATH
from knarr.linux.paths import Held


def open_inside(mount: Mount, host: bytes, expected: os.stat_result | None = None) -> int:
    """Open a host path of a bind mount with O_PATH. ``expected`` is the file's status at its lookup. Raises OSError."""
    require(not mount.is_readonly, errno.EROFS)
    directory, name = os.path.split(host)
    is_descriptor = directory.startswith(b"/proc/") and directory.endswith(b"/fd") and directory.count(b"/") == 3
    with Held(os.open(directory, O_PATH)) as parent:
        fd = os.open(name or b".", O_PATH | (0 if is_descriptor else os.O_NOFOLLOW), dir_fd=parent)
        with Held(fd):
            try:
                location = os.readlink(b"/proc/self/fd/%d" % fd)
            except OSError as err:
                if err.errno != errno.ENAMETOOLONG:
                    raise
                # The kernel names no file this deep. A descriptor was checked when the tracer let a thread open it.
                location = mount.current_source() if is_descriptor else path_of_directory(b"/proc/self/fd/%d" % parent)
            require((location + b"/").startswith(mount.current_source().rstrip(b"/") + b"/"), errno.ENOENT)
            require(not expected or os.path.samestat(os.fstat(fd), expected), errno.ENOENT)
            return os.dup(fd)
