"""Spawning a container's first process, which the supervisor does partly in the container's mount namespace."""

import os
import stat
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root


def process_state(pid: int) -> tuple[list[str], ...]:
    """Return a process's open files, root, working directory, namespaces and umask."""
    process = Path(f"/proc/{pid}")
    places = [process / "root", process / "cwd", *sorted((process / "ns").iterdir())]
    umask = [line for line in (process / "status").read_text().splitlines() if line.startswith("Umask")]
    fds = sorted(str(fd.readlink()) for fd in (process / "fd").iterdir())
    return fds, [str(place.readlink()) for place in places], umask


def test_failed_starts_leave_the_supervisor_unchanged(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    (tmp_path / "file").touch()

    def fail(name: str, command: str = "sleep", target: str = "/volume", **fields: Any) -> None:
        mounts = [cri.Mount(host_path=str(tmp_path / "file"), container_path=target)]
        container = runtime.create(sandbox, runtime.container_config(command, name=name, mounts=mounts, **fields))
        with pytest.raises(grpc.RpcError):
            runtime.start_container(container)
        runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=container))

    runtime.run(sandbox)
    supervisor = runtime.supervisor_of(sandbox[0])
    before = process_state(supervisor)
    for number in range(3):
        for tty in (False, True):
            fail(f"program-{number}-{tty}", command="/nothing", tty=tty, stdin=True)
            fail(f"proc-{number}-{tty}", target="/proc/version", tty=tty, stdin=True)
            fail(f"dev-{number}-{tty}", target="/dev", tty=tty, stdin=True)
    until(lambda: process_state(supervisor) == before, f"{before} again")


def test_a_terminal_is_the_console_whatever_a_volume_has_there(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    """A device in a volume is never opened: the supervisor has access even if the container's cgroup denies it."""
    os.mknod(tmp_path / "console", stat.S_IFCHR | 0o600, os.makedev(240, 77))  # opening it fails: no such device
    mounts = [cri.Mount(host_path=str(tmp_path), container_path="/dev")]
    probe = "import os; print(os.ttyname(0), os.stat('/dev/console').st_rdev == os.fstat(0).st_rdev)"
    container = runtime.run(sandbox, "python3", "-c", probe, tty=True, mounts=mounts)
    assert runtime.exited(container).exit_code == 0
    assert "/dev/console True" in runtime.log_of(container)


def test_supervisors_do_not_grow_with_exited_containers(runtime: Any, sandbox: Any) -> None:
    def live(name: str) -> None:
        container = runtime.run(sandbox, name=name)
        runtime.exec(container, "true")
        runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=container))

    def kibibytes() -> int:
        lines = Path(f"/proc/{runtime.supervisor_of(sandbox[0])}/status").read_text().splitlines()
        return next(int(line.split()[1]) for line in lines if line.startswith("RssAnon"))

    for number in range(10):
        live(f"early-{number}")
    before = kibibytes()
    for number in range(40):
        live(f"late-{number}")
    assert kibibytes() < before + 300


def test_a_removed_container_leaves_no_cgroup_in_its_pod(knarr: Any) -> None:
    """The kernel keeps a cgroup busy for a moment after it stops listing the exiting process."""
    sandbox = knarr.run_sandbox()
    for number in range(40):
        container = knarr.create(sandbox, knarr.container_config("true", name=str(number)))
        knarr.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=container))
        assert not [parent for parent in knarr.traces()["cgroups"] if Path(parent, container).exists()]
    knarr.remove_all()
    knarr.assert_clean()
