"""A limit that the node cannot enforce causes a warning that names its option."""

import pytest

from knarr.cri_runtime.engine.containers.limits import NodeLimits, available_controllers
from knarr.cri_runtime.engine.errors import Conflict
from knarr.cri_runtime.engine.model.settings import swap_after_update

ULIMITS = {"memlock": 8192, "core": -1}
ROOT = NodeLimits(available_controllers("v1"), False, ULIMITS, 0)
USER = NodeLimits(available_controllers("none"), True, ULIMITS, 0)


@pytest.mark.parametrize(
    ("host", "text"),
    [
        ({"NanoCpus": 10**9}, "--cpus"),
        ({"CpuShares": 512}, "--cpu-shares"),
        ({"CpusetCpus": "0"}, "--cpuset-cpus"),
        ({"PidsLimit": 5}, "--pids-limit"),
        ({"MemorySwap": 2**30}, "--memory-swap"),
        ({"CgroupParent": "/shop"}, "--cgroup-parent"),
        ({"OomScoreAdj": -500}, "--oom-score-adj"),
        ({"DeviceCgroupRules": ["c 1:3 r"]}, "--device-cgroup-rule"),
        ({"Ulimits": [{"Name": "memlock", "Soft": -1, "Hard": -1}]}, "memlock=-1:-1 was lowered to 8192"),
        ({"Ulimits": [{"Name": "memlock", "Soft": 1, "Hard": 8193}]}, "memlock=1:8193 was lowered to 8192"),
    ],
)
def test_a_user_without_cgroups_is_warned_and_root_is_not(host: dict, text: str) -> None:
    (warning,) = USER.warnings(host)
    assert text in warning and ROOT.warnings(host) == []


def test_defaults_and_limits_that_work_cause_no_warning() -> None:
    ulimits = [{"Name": "memlock", "Soft": 1, "Hard": 8192}, {"Name": "core", "Soft": -1, "Hard": -1}]
    host = {"Memory": 0, "MemorySwap": 0, "PidsLimit": -1, "OomScoreAdj": 100, "Ulimits": ulimits}
    assert USER.warnings(host) == []


def test_only_the_limits_of_a_missing_controller_cause_a_warning() -> None:
    (warning,) = NodeLimits({"memory", "pids"}, True, ULIMITS, 0).warnings(
        {"CpuShares": 512, "PidsLimit": 5, "Memory": 1}
    )
    assert "controller cpu " in warning


def test_a_user_can_add_groups() -> None:
    assert USER.warnings({"GroupAdd": ["audio"]}) == []


def test_an_update_of_the_memory_limit_keeps_the_swap_limit() -> None:
    def swap_after(memory: int, swap: int, new_memory: int) -> int:
        return swap_after_update({"Memory": memory, "MemorySwap": swap}, new_memory)

    # These are the results of dockerd 28.5.2.
    assert [swap_after(64, 256, 100), swap_after(64, 128, 100), swap_after(64, 128, 32)] == [256, 128, 128]
    with pytest.raises(Conflict, match="update the memoryswap at the same time"):
        swap_after(64, 256, 300)
    # dockerd refuses these updates, but released versions of knarr accept them.
    assert [swap_after(0, 0, 64), swap_after(64, 128, 200), swap_after(64, -1, 100)] == [128, 400, -1]
