"""The lines by which real programs report that a node has a single user ID."""

import pytest

from knarr.containers.single_id import has_id_failure


@pytest.mark.parametrize(
    ("line", "is_failure"),
    [
        ("chown: changing ownership of '/tmp': Invalid argument", True),
        ('error: failed switching to "daemon": operation not permitted', True),
        ("sudo: /usr/bin/sudo must be owned by uid 0 and have the setuid bit set", True),
        ("sudo: /etc/sudo.conf is owned by uid 5, should be 0", True),
        ("permanently_set_uid: was able to restore old [e]gid [preauth]", True),
        ("chown: cannot access '/data': No such file or directory", False),
        ("setfacl: var: Invalid argument", True),
        ("setfacl: var: Operation not supported", False),
        ("ERROR 1698 (28000): Access denied for user 'root'@'localhost'", True),
        ("ERROR 1045 (28000): Access denied for user 'root'@'localhost' (using password: YES)", False),
        ('FATAL:  Peer authentication failed for user "app"', True),
        ("mount: Operation not permitted", False),
    ],
)
def test_only_failures_of_users_and_owners_are_recognized(line: str, is_failure: bool) -> None:
    assert has_id_failure(["starting", line]) == is_failure
