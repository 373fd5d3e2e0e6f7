"""When emulated memory limits are checked. tests/contract/engine/test_emulated_limits.py compares the victims."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from knarr.cri_runtime.cgroups import Limits, emulated, oom

MIB = 1 << 20


@pytest.mark.parametrize(
    ("age_s", "growth_mib", "used_mib", "expected_s"),
    [
        (60, 0, 100, 1),
        (60, -50, 100, 1),
        (1, 0, 100, 0.025),
        (60, 5, 100, 0.025),
        (60, 0, 250, 0.2),
        (60, 0, 300, 0.025),
    ],
)
def test_only_a_steady_container_is_checked_rarely(age_s, growth_mib, used_mib, expected_s):
    assert oom.next_check_s(age_s, growth_mib * MIB, used_mib * MIB, 256 * MIB) == expected_s


def test_a_process_with_the_lowest_adjustment_is_never_killed():
    immune, small = oom.Candidate(1, 900 * MIB, -1000), oom.Candidate(2, MIB, -999)
    assert oom.rank_victims([immune, small], 64 * MIB) == [small]
    assert oom.rank_victims([immune], 64 * MIB) == []


@pytest.mark.parametrize(
    ("unified", "sizes_mib", "killed"),
    [
        ({}, [1, 40], [False, True]),
        ({"memory.oom.group": "1"}, [1, 40], [True, True]),
        ({}, [30, 1, 35, 40], [True, False, True, True]),
    ],
)
def test_one_check_kills_as_many_as_it_takes_or_the_whole_container(tmp_path, monkeypatch, unified, sizes_mib, killed):
    program = "import sys; data = b'x' * (int(sys.argv[1]) << 20); print(flush=True); sys.stdin.read()"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with ExitStack() as stack:
        argvs = ([sys.executable, "-c", program, str(size_mib)] for size_mib in sizes_mib)
        processes = [stack.enter_context(subprocess.Popen(argv, **pipes)) for argv in argvs]
        assert all(process.stdout.readline() for process in processes)
        cgroups = emulated.EmulatedCgroups(tmp_path, lambda *_: {"c": [process.pid for process in processes]})
        cgroups.create("/c", Limits(memory_bytes=30 * MIB, unified=unified))
        cgroups._check_due_limits()
    assert [process.returncode == -9 for process in processes] == killed


@pytest.mark.parametrize("change", ["del data", "sys.exit()"])
def test_a_small_process_is_spared_if_the_large_one_shrinks_or_exits_during_a_check(tmp_path, monkeypatch, change):
    large = f"import sys; data = b'x' * (60 << 20); print(flush=True); input(); {change}; print(flush=True)"
    programs = (f"{large}; sys.stdin.read()", "import sys; print(flush=True); sys.stdin.read()")
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "bufsize": 0}
    rank_victims = oom.rank_victims

    def rank_after_the_change(candidates, limit):
        processes[0].stdin.write(b"\n")
        if not processes[0].stdout.readline():
            processes[0].wait()
        return rank_victims(candidates, limit)

    with ExitStack() as stack:
        processes = [stack.enter_context(subprocess.Popen([sys.executable, "-c", text], **pipes)) for text in programs]
        assert all(process.stdout.readline() for process in processes)
        monkeypatch.setattr(oom, "rank_victims", rank_after_the_change)
        cgroups = emulated.EmulatedCgroups(tmp_path, lambda *_: {"c": [process.pid for process in processes]})
        cgroups.create("/c", Limits(memory_bytes=30 * MIB))
        cgroups._check_due_limits()
    assert [process.returncode for process in processes] == [0, 0]


def test_a_victim_that_no_longer_belongs_to_the_container_is_spared(tmp_path, monkeypatch):
    program = "import sys; print(flush=True); sys.stdin.read()"
    with subprocess.Popen([sys.executable, "-c", program], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline()
        scans = iter([{"c": [process.pid]}])  # only the first scan finds the process in the container
        cgroups = emulated.EmulatedCgroups(tmp_path, lambda *_: next(scans, {}))
        cgroups.create("/c", Limits(memory_bytes=1))
        cgroups._check_due_limits()
    assert (tmp_path / "c" / "memory.events").exists()
    assert process.returncode == 0
