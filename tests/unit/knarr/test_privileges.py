"""The privileges of root, derived from the ID maps of its user namespace."""

from knarr.linux.privileges import Privileges

FULL_MAP = "         0          0 4294967295\n"


def test_host_root_has_every_id() -> None:
    rights = Privileges(FULL_MAP, FULL_MAP, "allow\n")
    assert not rights.is_confined
    assert rights.owner(4_000_000_000, -1) == (4_000_000_000, -1)


def test_unmapped_ids_fall_back_to_root() -> None:
    rights = Privileges("1 100000 65536\n0 1000 1\n", "0 1000 1\n1 100000 10\n", "allow\n")
    assert rights.is_confined and not rights.has_one_id
    assert rights.owner(65536, 10) == (65536, 10)
    assert rights.owner(65537, 11) == (0, 0)


def test_a_single_id_mapping_cannot_set_groups() -> None:
    rights = Privileges("0 1000 1\n", "0 1000 1\n", "deny\n")
    assert rights.has_one_id and not rights.may_set_groups


def test_ids_after_a_gap_do_not_count() -> None:
    assert Privileges("0 1000 1\n500 100000 9\n", "", "allow").uids == 1
