"""Listing rotated log files and planning a rotation."""

from knarr.control.kubelet.logs.rotation_plan import plan_rotation, rotated_files

NOW = 1_767_225_600.0  # 2026-01-01T00:00:00Z


def test_the_last_rotated_file_stays_plain_and_older_ones_are_compressed() -> None:
    files = ["0.log", "0.log.20251231-000001.gz", "0.log.20251231-000002", "10.log", "0.log.bak"]
    actions = plan_rotation("0.log", files, 5, NOW)
    assert actions is not None
    assert (actions.remove, actions.compress, actions.target) == (
        (),
        ("0.log.20251231-000002",),
        "0.log.20260101-000000",
    )


def test_the_oldest_files_and_crash_leftovers_are_removed() -> None:
    days = [f"0.log.2025120{day}-000000.gz" for day in range(1, 5)]
    crash = ["0.log.20251209-000000.tmp", "0.log.20251204-000000"]
    actions = plan_rotation("0.log", ["0.log", *days, *crash], 3, NOW)
    assert actions is not None
    assert actions.remove == tuple(sorted([*days[:3], *crash]))
    assert plan_rotation("0.log", ["0.log", *days], 2, NOW).remove == tuple(days)  # type: ignore[union-attr]


def test_two_rotations_in_one_second_wait() -> None:
    assert plan_rotation("0.log", ["0.log", "0.log.20260101-000000.gz"], 5, NOW) is None


def test_rotated_files_are_sorted_and_deduplicated() -> None:
    files = ["0.log.20260102-000000", "0.log.20260101-000000", "0.log.20260101-000000.gz", "0.log.20260103-000000.tmp"]
    assert rotated_files("0.log", files) == ["0.log.20260101-000000.gz", "0.log.20260102-000000"]
