"""What root may do, by the files of its user namespace."""

from knarr.linux.rights import Rights

WHOLE = "         0          0 4294967295\n"


def test_the_machines_root_has_every_id_and_the_trusted_marks() -> None:
    rights = Rights(WHOLE, WHOLE, "allow\n")
    assert not rights.is_confined and rights.overlay_marks == "trusted.overlay."
    assert rights.owner(4_000_000_000, -1) == (4_000_000_000, -1)


def test_root_stands_in_for_ids_beyond_the_ranges() -> None:
    rights = Rights("1 100000 65536\n0 1000 1\n", "0 1000 1\n1 100000 10\n", "allow\n")
    assert rights.is_confined and not rights.has_one_id and rights.overlay_marks == "user.overlay."
    assert rights.owner(65536, 10) == (65536, 10)
    assert rights.owner(65537, 11) == (0, 0)


def test_one_id_comes_without_groups() -> None:
    rights = Rights("0 1000 1\n", "0 1000 1\n", "deny\n")
    assert rights.has_one_id and not rights.may_set_groups


def test_ids_behind_a_gap_do_not_count() -> None:
    assert Rights("0 1000 1\n500 100000 9\n", "", "allow").uids == 1
