"""The cgroup files of a container without namespaces, on a host with cgroup v2."""

import os
from pathlib import Path

import pytest

from knarr.cri_runtime.cgroups import Limits
from knarr.cri_runtime.cgroups.emulated import EmulatedCgroups
from knarr.cri_runtime.ptrace_isolation.cgroup_files import TOP, CgroupFiles
from knarr.cri_runtime.ptrace_isolation.union import Mount, Node
from knarr.cri_runtime.syscalls.peers import Identity
from knarr.cri_runtime.syscalls.threads import Threads
from knarr.linux import procfs


class _ThisThread:
    identity = Identity(os.getpid())


@pytest.fixture
def read(tmp_path):
    """Return a function that reads a file as a container would, whose only process is this one."""
    EmulatedCgroups(tmp_path).create("/c", Limits(memory_bytes=1 << 40, unified={"pids.max": "9"}))
    threads = Threads(None)
    threads.traced[os.getpid()] = _ThisThread()
    files = CgroupFiles(threads, str(tmp_path / "c"))

    def read(name: str, real: str) -> str:
        (host := tmp_path / name).write_text(real)
        node = Node(TOP + b"/" + name.encode(), Mount(b"/sys", b"/sys"), bytes(host), True, (), host.stat())
        own = files.open(node, os.O_RDONLY)
        return Path(os.fsdecode(own.path) if own else host).read_text()

    return read


@pytest.mark.parametrize(
    ("name", "real", "expected"),
    [
        ("memory.max", "4096\n", f"{1 << 40}\n"),
        ("cpu.max", "50000 100000\n", "50000 100000\n"),  # the limit of the container in which knarr runs
        ("pids.max", "max\n", "9\n"),
        ("pids.current", "700\n", "1\n"),
        ("memory.swap.current", "8192\n", "0\n"),
        ("memory.events", "low 0\nmax 35\noom_kill 2\n", "low 0\nmax 0\noom_kill 0\n"),
        ("cpu.pressure", "some avg10=12.53 total=771\n", "some avg10=0.00 total=0\n"),
        ("io.stat", "8:0 rbytes=4096 wbytes=0\n", ""),
        ("cpu.weight", "100\n", "100\n"),
    ],
)
def test_a_file_shows_nothing_of_the_hosts_usage(read, name, real, expected):
    assert read(name, real) == expected


def test_memory_and_cpu_time_are_those_of_the_containers_processes(read):
    assert int(read("memory.current", "0\n")) == pytest.approx(procfs.sizes("self", "status")["RssAnon"], rel=0.5)
    rows = dict(map(str.split, read("cpu.stat", f"usage_usec {10**15}\nnr_periods 5\n").splitlines()))
    assert int(rows["usage_usec"]) / 1e6 == pytest.approx(sum(os.times()[:4]), abs=0.5)
    assert rows["nr_periods"] == "0"
