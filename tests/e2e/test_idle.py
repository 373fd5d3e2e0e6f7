"""A rootless cluster becomes quiet after use, and still notices failures at once."""

import os
import signal
import time
from collections.abc import Iterator

import pytest
from bench import section_idle
from bench.section_idle import RootlessCluster
from support.waiting import until

from knarr.linux import procfs

pytestmark = [
    pytest.mark.root,
    pytest.mark.needs("ip", "newuidmap"),
    pytest.mark.timeout(300),
    pytest.mark.serial,
]

NOTICE_S = 20
"""Far more than an event takes, and less than the timers that would find the failure without one."""


@pytest.fixture(scope="module")
def cluster() -> Iterator[RootlessCluster]:
    with section_idle.rootless_cluster() as running:
        yield running


def test_no_component_keeps_polling_after_use(cluster: RootlessCluster) -> None:
    cluster.ctl("logs", "deployment/web")
    cluster.ctl("exec", "deployment/web", "--", "true")
    cluster.ctl("top", "pods")
    processes = cluster.processes()
    restless = {*processes.values()} - {"ctl.outside"}  # no event reports new ports to the forwarder
    assert {"kubelet", "apiserver", "raftstore", "cri_runtime"} <= restless

    def have_all_slept() -> bool:
        before = section_idle.usage(processes)[1]
        time.sleep(1.1)
        restless.intersection_update(section_idle.usage(processes)[1] - before)
        assert not restless
        return True

    until(have_all_slept, "each component to sleep for more than a second", timeout_s=90, retry_on=AssertionError)


def test_killed_containers_are_noticed_also_after_a_restart_of_the_runtime(cluster: RootlessCluster) -> None:
    def pids(program: str) -> list[int]:
        return [int(process.name) for process, name in cluster.processes().items() if name == program]

    def restarts() -> int:
        counts = cluster.ctl("get", "pods", "-o", "jsonpath={.items[*].status.containerStatuses[0].restartCount}")
        return sum(map(int, counts.split()))

    in_pods = [pid for pid in pids("sleep") if "KUBERNETES_PORT" in procfs.environment(pid)]
    os.kill(in_pods[0], signal.SIGKILL)
    until(lambda: restarts() == 1, "the first restart", timeout_s=NOTICE_S)
    os.kill(min(pids("cri_runtime"), key=lambda pid: procfs.Stat(pid).started_ticks), signal.SIGKILL)
    until(lambda: "web" in cluster.ctl("cri", "pods", check=False), "the new runtime")
    os.kill(in_pods[1], signal.SIGKILL)
    until(lambda: restarts() == 2, "the second restart", timeout_s=NOTICE_S)
