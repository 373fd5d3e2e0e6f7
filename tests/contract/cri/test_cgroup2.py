"""Limits and stats on a host with only cgroup v2. On other hosts these tests run in a guest (``tests/guest``)."""

from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri

TOP = Path("/sys/fs/cgroup")
MIB = 1 << 20
pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(not (TOP / "cgroup.subtree_control").exists(), reason="this host has more than cgroup v2"),
]


def resources(**given: Any) -> Any:
    def change(config: cri.ContainerConfig) -> None:
        config.linux.resources.MergeFrom(cri.LinuxContainerResources(**given))

    return change


def read_cgroup_file(runtime: Any, container: str, name: str) -> str:
    return (TOP / runtime.tag / container / name).read_text().strip()


def update(runtime: Any, container: str, **given: Any) -> None:
    linux = cri.LinuxContainerResources(**given)
    runtime.cri.UpdateContainerResources(cri.UpdateContainerResourcesRequest(container_id=container, linux=linux))


def test_limits_and_unified_files(runtime: Any, sandbox: Any) -> None:
    requested = resources(
        cpu_quota=30_000,
        cpu_period=60_000,
        cpu_shares=1024,
        memory_limit_in_bytes=64 * MIB,
        memory_swap_limit_in_bytes=96 * MIB,
        cpuset_cpus="0",
        hugepage_limits=[cri.HugepageLimit(page_size="2MB", limit=2 * MIB)],
        unified={"memory.high": str(48 * MIB), "pids.max": "77"},
    )
    container = runtime.run(sandbox, change=requested)
    expected = {
        "cpu.max": "30000 60000",
        "cpu.weight": "100",
        "memory.max": str(64 * MIB),
        "memory.swap.max": str(32 * MIB),
        "cpuset.cpus.effective": "0",
        "hugetlb.2MB.max": str(2 * MIB),
        "memory.high": str(48 * MIB),
        "pids.max": "77",
    }
    assert {name: read_cgroup_file(runtime, container, name) for name in expected} == expected
    assert runtime.sh(container, "cat /sys/fs/cgroup/memory.max /sys/fs/cgroup/pids.max") == f"{64 * MIB}\n77"
    assert runtime.exec(container, "sh", "-c", "echo max > /sys/fs/cgroup/memory.max").exit_code != 0


def test_resource_updates(runtime: Any, sandbox: Any) -> None:
    requested = resources(memory_limit_in_bytes=64 * MIB, memory_swap_limit_in_bytes=64 * MIB, cpu_quota=50_000)
    container = runtime.run(sandbox, change=requested)
    update(runtime, container, memory_swap_limit_in_bytes=80 * MIB)  # memory plus swap, as CRI defines it
    assert (
        read_cgroup_file(runtime, container, "memory.max"),
        read_cgroup_file(runtime, container, "memory.swap.max"),
    ) == (
        str(64 * MIB),
        str(16 * MIB),
    )
    update(runtime, container, cpu_period=200_000, unified={"memory.high": "33554432"})
    assert read_cgroup_file(runtime, container, "cpu.max") == "50000 200000"
    assert read_cgroup_file(runtime, container, "memory.high") == "33554432"
    reported = runtime.status(container).resources.linux
    assert (reported.cpu_quota, reported.memory_swap_limit_in_bytes) == (50_000, 80 * MIB)


@pytest.mark.parametrize("name", ["cgroup.procs", "../cgroup.kill", "memory", "memory./../../pids.max", ""])
def test_unified_keys_cannot_reach_other_files(runtime: Any, sandbox: Any, name: str) -> None:
    config = runtime.container_config("sleep", "1000")
    config.linux.resources.unified[name] = "1"
    with pytest.raises(grpc.RpcError) as caught:
        runtime.create(sandbox, config)
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT and "unified" in caught.value.details()
    container = runtime.run(sandbox, name="other")
    with pytest.raises(grpc.RpcError) as caught:
        update(runtime, container, unified={name: "1"})
    assert caught.value.code() is grpc.StatusCode.INVALID_ARGUMENT


def test_an_oom_kills_the_whole_cgroup_and_is_reported(runtime: Any, sandbox: Any) -> None:
    """With memory.oom.group, the first process is killed too, although it used no memory."""
    requested = resources(
        memory_limit_in_bytes=32 * MIB, memory_swap_limit_in_bytes=32 * MIB, unified={"memory.oom.group": "1"}
    )
    script = "dd if=/dev/zero of=/dev/null bs=200M count=1 & sleep 100000"
    status = runtime.exited(runtime.run(sandbox, "sh", "-c", script, change=requested))
    assert (status.exit_code, status.reason) == (137, "OOMKilled")


def test_stats(runtime: Any, sandbox: Any) -> None:
    script = "dd if=/dev/zero bs=16M count=1 | sleep 100000"  # it holds what it cannot write
    container = runtime.run(sandbox, "sh", "-c", script, change=resources(memory_limit_in_bytes=128 * MIB))

    def measured() -> Any:
        stats = runtime.cri.ContainerStats(cri.ContainerStatsRequest(container_id=container)).stats
        return stats if stats.memory.rss_bytes.value >= 16 * MIB else None

    stats = until(measured, "16 MiB in use")
    assert stats.cpu.usage_core_nano_seconds.value > 0
    assert 16 * MIB <= stats.memory.working_set_bytes.value <= stats.memory.usage_bytes.value <= 128 * MIB
    assert stats.memory.available_bytes.value == 128 * MIB - stats.memory.working_set_bytes.value
    pods = runtime.cri.ListPodSandboxMetrics(cri.ListPodSandboxMetricsRequest()).pod_metrics
    rows = {metric.name: metric.value.value for row in pods[0].container_metrics for metric in row.metrics}
    assert rows["container_memory_rss"] >= 16 * MIB and rows["container_spec_memory_limit_bytes"] == 128 * MIB


def test_a_privileged_containers_nested_cgroups_are_removed_with_it(runtime: Any) -> None:
    config = runtime.sandbox_config()
    config.linux.security_context.privileged = True
    sandbox = runtime.run_sandbox(config)

    def change(config: cri.ContainerConfig) -> None:
        config.linux.security_context.privileged = True

    script = (
        "read line < /proc/self/cgroup; inner=/sys/fs/cgroup${line#0::}/inner; "
        "mkdir $inner && echo $$ > $inner/cgroup.procs && echo moved && exec sleep 100000"
    )
    container = runtime.run(sandbox, "sh", "-c", script, change=change)
    until(lambda: runtime.log_of(container), "output")
    assert "moved" in runtime.log_of(container)
    home = TOP / runtime.tag / container
    assert (home / "inner" / "cgroup.procs").read_text() and not (home / "cgroup.procs").read_text()
    runtime.remove(sandbox[0])
    assert not home.exists()
