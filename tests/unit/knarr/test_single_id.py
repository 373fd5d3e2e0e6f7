"""The lines by which real programs report that a node has a single user ID."""

import pytest

from knarr.containers.single_id import has_id_failure


@pytest.mark.parametrize(
    ("line", "is_failure"),
    [
        ("chown: changing ownership of '/tmp': Invalid argument", True),
        ('error: failed switching to "daemon": operation not permitted', False),
        ("sudo: /usr/bin/sudo must be owned by uid 0 and have the setuid bit set", False),
        ("sudo: /etc/sudo.conf is owned by uid 5, should be 0", False),
        ("permanently_set_uid: was able to restore old [e]gid [preauth]", False),
        ("chown: cannot access '/data': No such file or directory", False),
        ("setfacl: var: Invalid argument", True),
        ("setfacl: var: Operation not supported", False),
        ("ERROR 1698 (28000): Access denied for user 'root'@'localhost'", False),
        ("ERROR 1045 (28000): Access denied for user 'root'@'localhost' (using password: YES)", False),
        ('FATAL:  Peer authentication failed for user "app"', False),
        ("chown: changing ownership of '/tmp': Operation not permitted", False),
        ("newuidmap: write to uid_map failed: Operation not permitted", True),
        ("write /proc/7/gid_map: invalid argument", True),
        ("mount: Operation not permitted", False),
    ],
)
def test_only_failures_that_subordinate_ids_avoid_are_recognized(line: str, is_failure: bool) -> None:
    assert has_id_failure(["starting", line]) == is_failure
