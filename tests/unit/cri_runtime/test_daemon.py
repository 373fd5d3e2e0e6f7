"""The directories in which the daemon may create its socket."""

import os
import stat
from pathlib import Path

import pytest

from knarr.cri_runtime.daemon import check_socket_directory

OWN_UID = os.geteuid()


def directory(mode: int, uid: int = 0, gid: int = 0) -> os.stat_result:
    return os.stat_result((stat.S_IFDIR | mode, 1, 1, 2, uid, gid, 0, 0, 0, 0))


@pytest.mark.parametrize(
    ("mode", "uid", "gid"), [(0o755, 0, 0), (0o700, OWN_UID, 5), (0o1777, 0, 0), (0o770, 0, 0), (0o755, 0, 9)]
)
def test_a_directory_in_which_no_other_user_can_replace_the_socket_is_accepted(mode: int, uid: int, gid: int) -> None:
    check_socket_directory(directory(mode, uid, gid), Path("/run/x"))


@pytest.mark.parametrize(("mode", "uid", "gid"), [(0o777, 0, 0), (0o755, 4242, 0), (0o775, 0, 9), (0o1777, 4242, 0)])
def test_a_directory_in_which_other_users_can_replace_the_socket_is_refused(mode: int, uid: int, gid: int) -> None:
    with pytest.raises(OSError, match=r"/run/x .*replace the socket: ch"):
        check_socket_directory(directory(mode, uid, gid), Path("/run/x"))
