"""Logs are rotated while their writers hold them open."""

import fcntl
import subprocess
import sys
import time
from pathlib import Path

import pytest

from knarr.ctl.supervisor import logs

WRITE = """
import os, sys, time
log = os.open(sys.argv[1], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
for number in range(int(sys.argv[2])):
    while number % 10_000 == 0 and os.fstat(log).st_size > 1_000_000:
        time.sleep(0.001)
    os.write(log, b"line %d %s\\n" % (number, b"x" * (number % 300)))
"""
"""Waits for a rotation that has fallen far behind, so that there are several, however the processes are scheduled."""


def lines_of(log: Path) -> list[str]:
    """All lines of a log and its older files, the oldest first, without blank ones."""
    older = sorted(log.parent.glob(f"{log.name}.*"), key=lambda path: int(path.suffix[1:]), reverse=True)
    return [line for path in (*older, log) for line in path.read_text().split("\n") if line.strip()]


def can_cut_front(directory: Path) -> bool:
    """Return whether the file system of ``directory`` supports lossless rotation."""
    kind = subprocess.run(["stat", "-f", "-c", "%T", directory], capture_output=True, text=True, check=True).stdout
    return kind.strip() in ("ext2/ext3", "xfs")


def test_no_line_is_lost_or_doubled_while_a_component_writes(tmp_path: Path) -> None:
    if not can_cut_front(tmp_path):
        pytest.skip("needs ext4 or XFS")
    log = tmp_path / "a.log"
    count = 60_000
    writer = subprocess.Popen([sys.executable, "-c", WRITE, str(log), str(count)])
    rotations = 0
    while writer.poll() is None:
        rotations += logs.rotate(str(log), 100_000, 1_000)
    assert writer.returncode == 0
    assert rotations > 3
    assert [int(line.split()[1]) for line in lines_of(log)] == list(range(count))


def test_rotation_falls_back_to_copy_and_truncate(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise OSError(95, "Operation not supported")

    monkeypatch.setattr(logs, "_cut_front", refuse)
    log = tmp_path / "a.log"
    text = "".join(f"line {number}\n" for number in range(20_000))
    log.write_text(text)
    assert logs.rotate(str(log), 100_000, 5)
    assert log.read_text() == ""
    assert (tmp_path / "a.log.1").read_text() == text


def test_the_configured_number_of_files_is_kept(tmp_path: Path) -> None:
    log = tmp_path / "a.log"

    def fill(name: str) -> None:
        log.write_text(f"{name}\n" * 30_000)

    for number in range(6):
        fill(f"round {number}")
        assert logs.rotate(str(log), 100_000, 3)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["a.log", "a.log.1", "a.log.2"]
    assert (tmp_path / "a.log.2").read_text().startswith("round 4\n")
    fill("last")
    assert logs.rotate(str(log), 100_000, 1)  # fewer than before
    assert [path.name for path in tmp_path.iterdir()] == ["a.log"]
    assert log.stat().st_size < 10_000


def test_older_logs_survive_a_full_disk(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fill(log: int, path: str, start: int, end: int | None) -> None:
        Path(path).write_text("some")
        raise OSError(28, "No space left on device")

    log = tmp_path / "a.log"
    log.write_text("current\n" * 30_000)
    for number in (1, 2):
        (tmp_path / f"a.log.{number}").write_text(f"older {number}\n")
    monkeypatch.setattr(logs, "_copy", fill)
    for _ in range(5):
        with pytest.raises(OSError, match="No space left"):
            logs.rotate(str(log), 100_000, 4)
    assert lines_of(log)[:3] == ["older 2", "older 1", "current"]
    monkeypatch.undo()
    assert logs.rotate(str(log), 100_000, 4)
    assert lines_of(log) == ["older 2", "older 1", *["current"] * 30_000]


def test_a_small_or_missing_log_is_not_rotated(tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    assert not logs.rotate(str(log), 10, 3)
    log.write_text("short\n")
    assert not logs.rotate(str(log), 10, 3)
    assert [path.name for path in tmp_path.iterdir()] == ["a.log"]


def test_a_log_is_rotated_by_one_process_at_a_time(tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_text("line\n" * 30_000)
    with (tmp_path / "a.log.lock").open("w") as other:
        fcntl.flock(other, fcntl.LOCK_EX)
        assert not logs.rotate(str(log), 100_000, 3)
    with log.open() as reader:
        fcntl.flock(reader, fcntl.LOCK_EX)
        assert logs.rotate(str(log), 100_000, 3), "a reader cannot prevent the rotation"


def test_a_log_without_newlines_is_rotated(tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_bytes(b"x" * 3_000_000)
    started = time.thread_time()
    assert logs.rotate(str(log), 100_000, 3)
    assert time.thread_time() - started < 10
    assert log.stat().st_size + (tmp_path / "a.log.1").stat().st_size == 3_000_000
