"""The host's real cgroups: creation, limits, usage, killing and removal."""

import os
import secrets
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from knarr.cri_runtime.cgroups import Limits, detect
from knarr.cri_runtime.cgroups.base import CgroupError, Cgroups
from knarr.cri_runtime.cgroups.detect import parse
from knarr.cri_runtime.cgroups.v1 import V1
from knarr.cri_runtime.cgroups.v2 import V2

pytestmark = pytest.mark.root


@pytest.fixture
def cgroups() -> Cgroups:
    return detect()


@pytest.fixture
def path(cgroups: Cgroups) -> Iterator[str]:
    parent = f"/knarr-test-{secrets.token_hex(4)}"
    yield f"{parent}/pod/c"
    cgroups.kill(f"{parent}/pod/c")
    assert cgroups.remove(parent)


def enter(cgroups: Cgroups, path: str) -> subprocess.Popen[bytes]:
    join = cgroups.join(path)
    process = subprocess.Popen(["sleep", "1000"])
    for file in (*join.tasks, *([f"{join.directory}/cgroup.procs"] if join.directory else [])):
        Path(file).write_text(str(process.pid))
    return process


def test_the_lifecycle_of_a_cgroup(cgroups: Cgroups, path: str) -> None:
    parent = path.split("/")[1]
    assert cgroups.missing_ancestors(path) == [f"/{parent}", f"/{parent}/pod"]
    cgroups.create(path, Limits(memory_bytes=64 << 20, pids=50, cpu_shares=100))
    assert cgroups.missing_ancestors(path) == []
    process = enter(cgroups, path)
    assert cgroups.pids(path) == [process.pid]
    usage = cgroups.usage(path)
    assert usage and usage.pids == 1 and usage.memory_limit_bytes == 64 << 20
    assert not cgroups.remove(path)
    cgroups.kill(path)
    assert process.wait(60) == -9
    assert cgroups.remove(path) and cgroups.remove(path)
    assert cgroups.usage(path) is None and cgroups.pids(path) == []
    assert cgroups.children(f"/{parent}") == ["pod"]


def test_a_frozen_process_can_be_thawed_or_killed(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits())
    process = enter(cgroups, path)
    cgroups.freeze(path, True)
    assert cgroups.is_frozen(path)
    cgroups.freeze(path, False)
    assert not cgroups.is_frozen(path)
    cgroups.freeze(path, True)
    cgroups.kill(path)
    assert process.wait(60) == -9


def test_v1_alone_freezes_too(path: str) -> None:
    tops, _ = parse(Path("/proc/self/mountinfo").read_text())
    if "freezer" not in tops:
        pytest.skip("this host has no freezer of version 1")
    v1 = V1(tops, None)
    v1.create(path, Limits())
    process = enter(v1, path)
    v1.freeze(path, True)
    assert v1.is_frozen(path)
    v1.kill(path)
    assert process.wait(60) == -9
    assert not v1.is_frozen(path)
    assert v1.remove(f"/{path.split('/')[1]}")


def test_containers_on_a_hybrid_host_see_version_1_only() -> None:
    hybrid = V1({"cpu": Path("/sys/fs/cgroup/cpu")}, Path("/sys/fs/cgroup/unified"))
    assert hybrid.mounts() == [("cgroup", "cpu", "cpu")]


def test_a_refused_limit_leaves_no_cgroup(cgroups: Cgroups, path: str) -> None:
    with pytest.raises(CgroupError, match="4000") as refusal:
        cgroups.create(path, Limits(cpuset_cpus="4000"))
    assert refusal.value.__cause__ is not refusal.value  # code that follows the causes would never finish
    assert cgroups.usage(path) is None


def test_a_change_of_limits_is_atomic(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits(memory_bytes=64 << 20, cpuset_cpus="0"))
    with pytest.raises(CgroupError):
        cgroups.apply(path, Limits(memory_bytes=32 << 20, cpuset_cpus="4000"))
    usage = cgroups.usage(path)
    assert usage and usage.memory_limit_bytes == 64 << 20
    cgroups.apply(path, Limits(memory_bytes=96 << 20))
    usage = cgroups.usage(path)
    assert usage and usage.memory_limit_bytes == 96 << 20


def test_memory_and_swap_limits_can_be_lifted(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits(memory_bytes=64 << 20, swap_bytes=64 << 20))
    cgroups.apply(path, Limits(memory_bytes=-1, swap_bytes=-1))
    usage = cgroups.usage(path)
    assert usage and usage.memory_limit_bytes is None


def test_a_later_limit_applies_to_running_processes(cgroups: Cgroups, path: str) -> None:
    cgroups.create(path, Limits())
    process = enter(cgroups, path)
    with pytest.raises(CgroupError):
        cgroups.apply(path, Limits(cpuset_cpus="4000"))
    cgroups.apply(path, Limits(cpuset_cpus="0"))
    assert os.sched_getaffinity(process.pid) == {0}
    cgroups.kill(path)
    assert process.wait(60) == -9


def test_a_limit_without_its_controller_is_refused_by_name_and_a_share_is_left_out(path: str) -> None:
    _, unified = parse(Path("/proc/self/mountinfo").read_text())
    if unified is None or "memory" in (unified / "cgroup.controllers").read_text():
        pytest.skip("this host's version 2 has the memory controller")
    cgroups = V2(unified)
    cgroups.create(path, Limits(cpu_shares=2))
    with pytest.raises(CgroupError, match="lacks the controller memory"):
        cgroups.apply(path, Limits(memory_bytes=64 << 20))


def test_huge_pages_are_limited_when_only_v2_has_the_controller(cgroups: Cgroups, path: str) -> None:
    _, unified = parse(Path("/proc/self/mountinfo").read_text())
    if unified is None or "hugetlb" not in (unified / "cgroup.controllers").read_text():
        pytest.skip("this host's version 2 has no huge pages")
    cgroups.create(path, Limits(hugepage_bytes={"2MB": 4 << 20}))
    cgroups.apply(path, Limits(hugepage_bytes={"2MB": 2 << 20}))
    assert int((unified / path.strip("/") / "hugetlb.2MB.max").read_text()) == 2 << 20
