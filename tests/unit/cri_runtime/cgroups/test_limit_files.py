"""The files from which a container reads its limits on a node without cgroups."""

import json
import subprocess
import sys
from dataclasses import replace

import pytest

from knarr.cri_runtime.cgroups import Limits, limit_files
from knarr.cri_runtime.cgroups.emulated import EmulatedCgroups
from knarr.cri_runtime.pod.spec import cgroup_spec

SHOW = """
import json, os, sys
from knarr.cri_runtime.shim import rootfs
spec = {"cgroup": json.loads(sys.argv[1]), "cgroup_mounts": [], "privileged": 1}
rootfs._mount_cgroups(os.open("/", os.O_PATH), spec)
os.system("cd /sys/fs/cgroup; stat -fc %T .; cat cgroup.controllers; test -w cgroup.controllers || echo read-only")
"""


@pytest.mark.parametrize(
    ("controller_lists", "expected"),
    [
        ([""], {"": "memory.max"}),
        (["name=systemd", "net_cls", ""], {"": "memory.max"}),
        (
            ["pids", "memory", "cpu,cpuacct", "cpuset", ""],
            {"memory": "memory.limit_in_bytes", "cpu,cpuacct": "cpu.cfs_quota_us", "cpuset": ""},
        ),
    ],
)
def test_the_files_have_the_hosts_cgroup_version(tmp_path, controller_lists, expected):
    hierarchies = limit_files.hierarchies(controller_lists)
    assert {one.controllers: "".join(one.names[:1]) for one in hierarchies} == expected
    EmulatedCgroups(tmp_path).create("/c", Limits())
    assert all((tmp_path / "c" / name).read_text() for one in hierarchies for name in one.names)


def test_an_update_changes_only_its_own_limits_in_the_files_that_are_mounted(tmp_path):
    cgroups = EmulatedCgroups(tmp_path)
    cgroups.create("/c", Limits(memory_bytes=1 << 30, cpu_quota_us=25_000, cpu_period_us=50_000))
    with (tmp_path / "c/memory.max").open() as memory, (tmp_path / "c/cpu.max").open() as cpu:
        cgroups.apply("/c", Limits(memory_bytes=-1))
        assert (memory.read(), cpu.read()) == ("max\n", "25000 50000\n")
    assert not cgroups._limited and not EmulatedCgroups(tmp_path)._limited
    cgroups.apply("/c", Limits(memory_bytes=4096))
    cgroups.apply("/c", Limits(cpu_quota_us=-1))
    names = ("memory.limit_in_bytes", "cpu.cfs_quota_us", "cpu.max")
    assert [(tmp_path / "c" / name).read_text() for name in names] == ["4096\n", "-1\n", "max 50000\n"]


@pytest.mark.root
@pytest.mark.parametrize(("first", "is_real"), [("cgroup.controllers", True), ("memory.limit_in_bytes", False)])
def test_cgroup_v2_is_covered_as_a_whole_only_if_it_lacks_the_first_file(tmp_path, first, is_real):
    (hierarchy,) = limit_files.hierarchies([""])
    join = EmulatedCgroups(tmp_path).create("/c", Limits())
    cgroup = cgroup_spec(replace(join, hierarchies=(replace(hierarchy, names=(first, *hierarchy.names)),)))
    argv = ["unshare", "--mount", "--cgroup", sys.executable, "-c", SHOW, json.dumps(cgroup)]
    filesystem, *rest = subprocess.check_output(argv, text=True).splitlines()
    assert (filesystem == "cgroup2fs", rest) == (is_real, ["cpu memory", "read-only"])
