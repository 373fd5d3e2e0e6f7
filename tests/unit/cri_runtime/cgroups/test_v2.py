"""Features specific to the unified hierarchy. On a hybrid host these tests run in a guest (``tests/guest``)."""

import secrets
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.waiting import until

from knarr.cri_runtime.cgroups import DeviceRule, Limits, detect
from knarr.cri_runtime.cgroups.base import CgroupError, Cgroups
from knarr.cri_runtime.cgroups.v2 import V2

TOP = Path("/sys/fs/cgroup")
pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(not (TOP / "cgroup.subtree_control").exists(), reason="this host has more than cgroup v2"),
]
MIB = 1 << 20


@pytest.fixture
def cgroups() -> Cgroups:
    detected = detect()
    assert detected.version == "v2"
    return detected


@pytest.fixture
def path(cgroups: Cgroups) -> Iterator[str]:
    parent = f"/knarr-test-{secrets.token_hex(4)}"
    yield f"{parent}/pod/c"
    cgroups.kill(parent)
    while _started:
        process = _started.pop()
        process.wait()
        assert process.stdout
        process.stdout.close()
    until(lambda: not cgroups.pids(parent), "the processes to exit")
    assert cgroups.remove(parent)


_started: list[subprocess.Popen[str]] = []


def python(cgroups: Cgroups, path: str, script: str) -> subprocess.Popen[str]:
    """Start a Python program in the cgroup, with its output on a pipe."""
    procs = Path(cgroups.join(path).directory, "cgroup.procs")
    process = subprocess.Popen(
        ["sh", "-c", 'echo 0 > "$0" && exec "$@"', str(procs), sys.executable, "-I", "-S", "-c", script],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    _started.append(process)
    return process


def read_line(process: subprocess.Popen[str]) -> str:
    assert process.stdout
    return process.stdout.readline().strip()


def value(path: str, name: str) -> str:
    return (TOP / path[1:] / name).read_text().strip()


def test_every_limit_is_in_its_file(cgroups: Cgroups, path: str) -> None:
    limits = Limits(
        cpu_shares=1024,
        cpu_quota_us=25_000,
        cpu_period_us=50_000,
        memory_bytes=64 * MIB,
        swap_bytes=80 * MIB,
        cpuset_cpus="0",
        cpuset_mems="0",
        pids=33,
        hugepage_bytes={"2MB": 4 * MIB},
        unified={"memory.high": str(32 * MIB), "memory.oom.group": "1"},
    )
    cgroups.create(path, limits)
    expected = {
        "cpu.weight": "100",
        "cpu.max": "25000 50000",
        "memory.max": str(64 * MIB),
        "memory.swap.max": str(16 * MIB),
        "cpuset.cpus.effective": "0",
        "cpuset.mems": "0",
        "pids.max": "33",
        "hugetlb.2MB.max": str(4 * MIB),
        "hugetlb.2MB.rsvd.max": str(4 * MIB),
        "memory.high": str(32 * MIB),
        "memory.oom.group": "1",
    }
    assert {name: value(path, name) for name in expected} == expected


def test_unlimited_again(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits(cpu_quota_us=20_000, memory_bytes=64 * MIB, swap_bytes=64 * MIB))
    assert value(path, "memory.swap.max") == "0"
    cgroups.apply(path, Limits(cpu_quota_us=-1, memory_bytes=-1, swap_bytes=-1))
    assert (value(path, "cpu.max"), value(path, "memory.max")) == ("max 100000", "max")
    assert value(path, "memory.swap.max") == "max"
    with pytest.raises(CgroupError, match=r"memory\.swap\.max"):
        cgroups.apply(path, Limits(memory_bytes=64 * MIB, swap_bytes=32 * MIB))
    assert value(path, "memory.max") == "max"


def test_a_memory_limit_below_the_current_usage_is_refused(cgroups: Cgroups, path: str) -> None:
    """With v1 the kernel refuses such a limit; with v2 it would OOM-kill the process."""
    cgroups.create(path, Limits(memory_bytes=64 * MIB, swap_bytes=64 * MIB))
    process = python(cgroups, path, f"x = b'x' * {20 * MIB}; print('made', flush=True); import time; time.sleep(1000)")
    assert read_line(process) == "made"
    with pytest.raises(CgroupError, match="in use"):
        cgroups.apply(path, Limits(memory_bytes=8 * MIB, swap_bytes=8 * MIB))
    assert value(path, "memory.max") == str(64 * MIB) and process.poll() is None


def test_child_cgroups_are_listed_killed_and_removed(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits())
    below = TOP / path[1:] / "inner"
    below.mkdir()
    process = python(cgroups, f"{path}/inner", "print('up', flush=True); import time; time.sleep(1000)")
    assert read_line(process) == "up"
    assert cgroups.pids(path) == [process.pid]
    assert not cgroups.remove(path)
    cgroups.kill(path)
    assert process.wait(60) == -9
    assert cgroups.remove(path) and not below.exists()


def test_a_frozen_cgroup_can_be_killed(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits())
    process = python(cgroups, path, "print('up', flush=True); import time; time.sleep(1000)")
    assert read_line(process) == "up"
    (TOP / path[1:] / "cgroup.freeze").write_text("1")
    cgroups.kill(path)
    assert process.wait(60) == -9


def test_an_oom_kill_terminates_the_whole_group(cgroups: Cgroups, path: str) -> None:
    limits = Limits(memory_bytes=32 * MIB, swap_bytes=32 * MIB, unified={"memory.oom.group": "1"})
    cgroups.create(path, limits)
    idle = python(cgroups, path, "print('up', flush=True); import time; time.sleep(1000)")
    assert read_line(idle) == "up"
    greedy = python(cgroups, path, f"x = b'x' * {100 * MIB}")
    assert (greedy.wait(60), idle.wait(60)) == (-9, -9)
    kills = cgroups.counters(path)["oom_kills"]  # some kernels count the greedy one once more, for the group
    assert kills >= 2 and f"oom_kill {kills}\n" in Path(cgroups.join(path).oom_file).read_text()


def test_forks_beyond_the_limit_fail(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits(pids=3))
    script = (
        "import os, time\n"
        "for n in range(9):\n"
        "  try:\n"
        "    if os.fork() == 0: time.sleep(1000)\n"
        "  except BlockingIOError: print(n, flush=True); break\n"
        "time.sleep(1000)"
    )
    assert read_line(python(cgroups, path, script)) == "2"
    usage = cgroups.usage(path)
    assert usage and usage.pids == 3 and len(cgroups.pids(path)) == 3
    assert cgroups.counters(path)["threads_max"] == 3


@pytest.mark.skipif(
    not Path("/proc/sys/vm/nr_hugepages").exists() or int(Path("/proc/sys/vm/nr_hugepages").read_text()) < 4,
    reason="this host has reserved no huge pages",
)
def test_huge_pages_beyond_the_limit_are_refused(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits(hugepage_bytes={"2MB": 4 * MIB}))
    script = (
        "import mmap\n"
        "flags = mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS | 0x40000\n"
        f"m = mmap.mmap(-1, {4 * MIB}, flags=flags); m[0] = 1\n"
        f"try: mmap.mmap(-1, {2 * MIB}, flags=flags); print('mapped')\n"
        "except OSError as err: print('refused', err.errno)"
    )
    assert read_line(python(cgroups, path, script)) == "refused 12"


def test_usage_and_counters(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits(memory_bytes=64 * MIB, cpu_quota_us=50_000))
    script = f"x = b'x' * {16 * MIB}; sum(range(10**6)); print('made', flush=True); import time; time.sleep(1000)"
    assert read_line(python(cgroups, path, script)) == "made"
    usage = cgroups.usage(path)
    counters = cgroups.counters(path)
    assert usage and usage.cpu_ns > 0 and usage.page_faults > 0 and usage.pids == 1
    assert 16 * MIB <= usage.rss_bytes <= usage.working_set_bytes <= usage.memory_bytes <= 64 * MIB
    assert usage.memory_limit_bytes == 64 * MIB and usage.swap_bytes is not None
    assert set(counters) == {
        *("cpu_user_ns", "cpu_system_ns", "periods", "throttled_periods", "throttled_ns", "cache_bytes"),
        *("mapped_bytes", "kernel_bytes", "memory_max_bytes", "memory_failures", "oom_kills", "threads"),
    }
    assert counters["cpu_user_ns"] > 0 and counters["periods"] > 0 and counters["threads"] == 1
    assert counters["memory_max_bytes"] >= usage.rss_bytes and counters["oom_kills"] == 0
    assert cgroups.children(path.rpartition("/")[0]) == ["c"]


def test_processes_in_a_nested_root_are_moved_to_a_child_cgroup(cgroups: Cgroups, path: str) -> None:
    """As in a container, whose cgroup root is a subtree of the host's hierarchy."""
    cgroups.create(path, Limits())
    process = python(cgroups, path, "print('up', flush=True); import time; time.sleep(1000)")
    assert read_line(process) == "up"
    inner = V2(TOP / path[1:])
    inner.create("/knarr/c", Limits(pids=5))
    assert value(f"{path}/knarr/c", "pids.max") == "5"
    assert value(f"{path}/init", "cgroup.procs") == str(process.pid)


def test_devices_are_refused_by_a_program(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits(devices=(DeviceRule("c", 1, 3, "rw"),)))
    script = (
        "for name in ('null', 'zero'):\n"
        "  try: open('/dev/' + name, 'rb'); print(name, end=' ')\n"
        "  except PermissionError: print('not', name, end=' ')\n"
        "print()"
    )
    assert read_line(python(cgroups, path, script)) == "null not zero"
