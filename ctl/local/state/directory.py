"""Creates a state directory, and decides whether a path can be used for one."""

import os
import re
import stat
from contextlib import suppress
from pathlib import Path

from knarr.ctl.lib.defaults import rootless_user
from knarr.ctl.lib.directories import make_user_directory
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.owned_files import is_owned
from knarr.rpc.targets import SOCKET_PATH_MAX

_SPECIAL_IN_URL = re.compile(r"[#?%\x00-\x1f\x7f\udc80-\udcff]")
"""Matches what Docker's clients misread in DOCKER_HOST, which they parse as a URL. The last range is invalid UTF-8."""


def create_state_dir(path: Path) -> None:
    """Create a state directory unless it exists. Raises OSError.

    Only root's is open to other users, because members of the ``docker`` group need to reach the socket in it.
    """
    make_user_directory(path)


def make_private(layout: Layout) -> None:
    """Make a rootless cluster's state directory inaccessible to other users, even if it already existed.

    The Docker socket depends on this protection, because the socket itself must allow group access so that containers
    can use it.

    As an exception, a state directory that contains files which knarr did not create keeps its mode. In that case, only
    knarr's own files and subdirectories are made private. Raises OSError.
    """
    if not rootless_user():
        return
    entries = list(layout.state_dir.iterdir())
    owned = [path for path in entries if is_owned(path) and not path.is_symlink()]
    directories = [layout.state_dir] if all(map(is_owned, entries)) else []
    for path in (*directories, *owned, layout.run, layout.logs):
        with suppress(FileNotFoundError):
            status = path.stat()
            if status.st_uid == os.geteuid() and status.st_mode & 0o077:
                path.chmod(stat.S_IMODE(status.st_mode) & ~0o077)


def length_problem(socket: Path) -> str:
    """Return why a socket cannot have this path, or "" if it can."""
    length = len(os.fsencode(socket))
    if length > SOCKET_PATH_MAX:
        return f"the path {socket} is too long for a socket ({length} bytes, but the limit is {SOCKET_PATH_MAX})"
    return ""


def docker_problem(layout: Layout) -> str:
    """Return why Docker's clients cannot reach the socket of this state directory, or "" if they can."""
    socket = layout.engine_socket.absolute()
    if special := _SPECIAL_IN_URL.search(str(socket)):
        return f"Docker's clients cannot reach {str(socket)!r}, because they misread {special[0]!r} in DOCKER_HOST"
    return length_problem(socket)


def kubectl_problem(layout: Layout) -> str:
    """Return why KUBECONFIG cannot name the kubeconfig of this state directory, or "" if it can."""
    kubeconfig = layout.kubeconfig.absolute()
    if ":" in str(kubeconfig):
        return f"kubectl cannot read {kubeconfig}, because ':' separates the files in KUBECONFIG"
    return ""
