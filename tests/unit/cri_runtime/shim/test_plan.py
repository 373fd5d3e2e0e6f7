"""Which mounts a container gets, and in which order; and the pause program."""

import os
import socket
import subprocess
from pathlib import Path

import pytest
from support.waiting import until

from knarr.cri_runtime.linux.namespace import unshare
from knarr.cri_runtime.shim import pause, volumes
from knarr.linux.constants import (
    CLONE_NEWNS,
    MS_PRIVATE,
    MS_REC,
)
from knarr.linux.mount import mount
from knarr.linux.paths import Held
from tests.support.forked import in_child
from tests.unit.cri_runtime.shim.specs import specification


def spec(*mounts: tuple[str, str]) -> dict:
    rows = [{"source": s, "target": t, "readonly": "", "propagation": "private"} for s, t in mounts]
    return specification("/place") | {"mounts": rows, "cgroup_mounts": [["cgroup2", "", ""]]}


def targets(spec: dict) -> list[str]:
    return [operation.target for operation in volumes.plan(spec)]


def test_parents_come_before_children() -> None:
    assert targets(spec(("/a", "/x/y/z"), ("/b", "/x"), ("/c", "/x/y")))[-3:] == ["/x", "/x/y", "/x/y/z"]


def test_a_mount_replaces_the_default_mounts_at_and_below_its_target() -> None:
    assert "/dev/shm" in targets(spec())
    assert targets(spec(("/mine", "/dev/shm"))).count("/dev/shm") == 1
    assert targets(spec(("/dev", "/dev"))) == ["/dev"]


def test_a_shared_proc_is_mounted_unless_a_volume_replaces_it() -> None:
    shared_proc = volumes.ProcMount("/", -1)
    assert volumes.plan(spec(("/a", "/proc/stat")), shared_proc)[0] is shared_proc
    assert shared_proc not in volumes.plan(spec(("/proc", "/proc")), shared_proc)


def test_image_volumes_are_overridden_by_mounts_and_may_contain_mounts() -> None:
    declared = spec(("/a", "/data"), ("/b", "/vol/deep")) | {"volumes": ["/data", "/data/deeper", "/vol"]}
    planned = volumes.plan(declared)
    assert [operation.target for operation in planned if isinstance(operation, volumes.Volume)] == ["/vol"]
    assert targets(declared)[-3:] == ["/vol", "/data", "/vol/deep"]


def test_operations_describe_themselves() -> None:
    assert "bind /a on /x, rw, private" in [operation.describe() for operation in volumes.plan(spec(("/a", "/x")))]


@pytest.mark.root
def test_the_pause_program_sends_its_mounts_and_lives_as_long_as_its_input_is_held() -> None:
    def work() -> None:
        unshare(CLONE_NEWNS)
        mount("", "/", "", MS_REC | MS_PRIVATE)  # where mounts are shared, the program's would cover the node's root
        local, peer = socket.socketpair()
        with Held(os.open("/proc/self/ns/mnt", os.O_RDONLY)) as here:
            file = pause.executable()
            program = f"/proc/self/fd/{file}"
            process = subprocess.Popen(["pause"], executable=program, pass_fds=[file], stdin=peer, stdout=here)
        peer.close()
        try:
            _, (mounts,), _, _ = socket.recv_fds(local, 1, 1)
            with Held(mounts):
                assert Path(f"/proc/self/fd/{mounts}").readlink() != Path("/proc/self/ns/mnt").readlink()
            with pytest.raises(subprocess.TimeoutExpired):
                process.wait(0.05)
            fds = Path(f"/proc/{process.pid}/fd")
            until(lambda: {int(fd.name) for fd in fds.iterdir()} == {0, 1, 2, file}, "it to close the sent descriptor")
            local.close()
            assert process.wait(60) == 0
        finally:
            process.kill()
            process.wait()

    in_child(work)
