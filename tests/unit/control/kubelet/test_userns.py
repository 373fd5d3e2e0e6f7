"""User namespace ID ranges for pods with ``hostUsers: false``."""

from pathlib import Path

import pytest

from knarr.control.kubelet.userns import RANGE_STARTS, RECORD, allocate, free_range, namespace_of


def test_the_last_free_range_is_found_from_any_start() -> None:
    assert {free_range(uid, set(RANGE_STARTS[1:])) for uid in "abc"} == {RANGE_STARTS[0]}
    with pytest.raises(OSError, match="all 5000 ranges"):
        free_range("a", set(RANGE_STARTS))


def test_a_recorded_range_is_kept_and_given_to_no_other_pod(tmp_path: Path) -> None:
    preferred = free_range("new", ())
    (tmp_path / "old").mkdir()
    (tmp_path / "old" / RECORD).write_text(str(preferred))
    for uid in ("old", "new"):
        allocate(tmp_path / uid)
    old, new = namespace_of(tmp_path / "old"), namespace_of(tmp_path / "new")
    assert old is not None and new is not None and old.uids[0].host_id == preferred != new.uids[0].host_id


def test_a_truncated_record_maps_no_host_ids(tmp_path: Path) -> None:
    (tmp_path / RECORD).write_text("655")
    assert namespace_of(tmp_path) is None
