"""User resolution for incomplete images: no user, no /etc/passwd, malformed rows."""

import pytest

from knarr.cri_runtime.pod.errors import InvalidConfig
from knarr.cri_runtime.pod.users import User, UserRequest, resolve

ROOT = User(0, 0, (0,), "/")


@pytest.mark.parametrize("passwd", ["", "\n", "nobody", "other:x:7:7::/home/other:/bin/sh\n"])
def test_the_default_user_is_root_even_if_passwd_lacks_it(passwd: str) -> None:
    assert resolve(UserRequest(), passwd, "") == ROOT


def test_a_group_without_a_user_runs_as_root_in_that_group() -> None:
    assert resolve(UserRequest(group="5", groups=(9,)), "", "") == User(0, 5, (5, 9), "/")


def test_a_row_with_a_non_numeric_group_is_ignored() -> None:
    assert resolve(UserRequest(), "root:x:0:wheel:root:/root:/bin/sh\n", "") == ROOT
    with pytest.raises(InvalidConfig, match='no user "app"'):
        resolve(UserRequest("app"), "app:x:7:::/app:/bin/sh\n", "")
