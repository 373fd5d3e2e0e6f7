"""Crash-only design: whichever process is killed, the next start recovers the actual state and leaks nothing."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from waiting import until

from knarr.linux.libc import syscall
from protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root


def test_pods_outlive_the_daemon_and_exits_during_its_downtime_are_reported(mortal: Any) -> None:
    sandbox = mortal.run_sandbox()
    ticking = mortal.run(sandbox, "sh", "-c", "i=0; while :; do i=$((i+1)); echo $i; sleep 0.02; done", name="ticking")
    ending = mortal.run(sandbox, "sh", "-c", "while [ ! -e /dev/shm/end ]; do sleep 0.02; done; exit 9", name="ending")
    waiting = mortal.create(sandbox, mortal.container_config("sleep", "1000", name="waiting"))
    request = cri.PodSandboxStatusRequest(pod_sandbox_id=sandbox[0])
    address = mortal.cri.PodSandboxStatus(request).status.network.ip
    before = mortal.status(ticking)
    log = Path(before.log_path)
    mortal.kill()
    size = log.stat().st_size
    (mortal.base / "state" / "pods" / sandbox[0] / "shared" / "shm" / "end").touch()
    home = mortal.base / "root" / "containers" / ending
    until(lambda: '"exited"' in (home / "status.json").read_text(), "exit record")
    until(lambda: log.stat().st_size > size, "log growth without the daemon")
    mortal.start()
    assert mortal.status(ticking) == before
    assert mortal.exited(ending).exit_code == 9
    assert mortal.status(waiting).state == cri.CONTAINER_CREATED
    assert mortal.cri.PodSandboxStatus(request).status.network.ip == address
    assert mortal.sh(ticking, "echo still here") == "still here"
    mortal.start_container(waiting)
    assert mortal.status(waiting).state == cri.CONTAINER_RUNNING
    numbers = [int(line.split()[3]) for line in log.read_text().splitlines()]
    assert numbers == list(range(1, len(numbers) + 1))
    other = mortal.run_sandbox()
    assert (
        mortal.cri.PodSandboxStatus(cri.PodSandboxStatusRequest(pod_sandbox_id=other[0])).status.network.ip != address
    )


def test_a_pod_is_terminated_when_its_supervisor_dies(mortal: Any) -> None:
    sandbox = mortal.run_sandbox()
    container = mortal.run(sandbox)
    os.kill(mortal.supervisor_of(sandbox[0]), signal.SIGKILL)
    status = mortal.exited(container)
    assert (status.exit_code, status.reason) == (255, "Unknown")
    request = cri.PodSandboxStatusRequest(pod_sandbox_id=sandbox[0])
    assert mortal.cri.PodSandboxStatus(request).status.state == cri.SANDBOX_NOTREADY
    healthy = mortal.run(mortal.run_sandbox())
    assert mortal.sh(healthy, "echo fine") == "fine"


def test_a_supervisor_that_dies_while_the_daemon_is_down(mortal: Any) -> None:
    sandbox = mortal.run_sandbox()
    container = mortal.run(sandbox)
    created = mortal.create(sandbox, mortal.container_config("true", name="created"))
    pid = mortal.supervisor_of(sandbox[0])
    mortal.kill()
    os.kill(pid, signal.SIGKILL)
    mortal.start()
    assert mortal.exited(container).reason == "Unknown"
    assert mortal.status(created).state == cri.CONTAINER_CREATED
    request = cri.PodSandboxStatusRequest(pod_sandbox_id=sandbox[0])
    assert mortal.cri.PodSandboxStatus(request).status.state == cri.SANDBOX_NOTREADY


def test_a_killed_init_is_an_exit(mortal: Any) -> None:
    container = mortal.run(mortal.run_sandbox())
    info = mortal.cri.ContainerStatus(cri.ContainerStatusRequest(container_id=container, verbose=True)).info["info"]
    os.kill(json.loads(info)["pid"], signal.SIGKILL)
    status = mortal.exited(container)
    assert (status.exit_code, status.reason) == (137, "Error")


def test_a_dead_zygote_is_replaced(mortal: Any) -> None:
    mortal.run_sandbox()
    children = Path(f"/proc/{mortal.process.pid}/task/{mortal.process.pid}/children").read_text().split()
    for child in children:
        os.kill(int(child), signal.SIGKILL)
    last = None
    for _ in range(2):  # the first attempt may still reach the dying zygote
        try:
            last = mortal.run_sandbox()
        except Exception:
            continue
    assert last is not None


def test_an_idle_supervisor_may_die_and_exits_with_its_daemon(mortal: Any) -> None:
    mortal.run(mortal.run_sandbox())
    os.kill(until(mortal.spares, "a spare supervisor")[0], signal.SIGKILL)
    until(lambda: not mortal.spares(), "its end")
    mortal.run(mortal.run_sandbox())
    until(mortal.spares, "another one")
    mortal.kill()
    until(lambda: not mortal.spares(), "its end with the daemon's")
    mortal.start()


def test_the_state_directory_may_be_behind_a_symlink(mortal: Any) -> None:
    mortal.stop()
    (mortal.base / "state").rename(mortal.base / "elsewhere")
    (mortal.base / "state").symlink_to("elsewhere")
    mortal.start()
    sandbox = mortal.run_sandbox()
    assert mortal.sh(mortal.run(sandbox), "cat /etc/hostname") == sandbox[0][:12]


def test_partially_created_objects_are_discarded(mortal: Any) -> None:
    sandbox = mortal.run_sandbox()
    container = mortal.create(sandbox, mortal.container_config("true"))
    unannounced = mortal.run_sandbox()
    mortal.kill()
    (mortal.base / "root" / "containers" / container / "spec.json").unlink()  # killed between record and spec
    (mortal.base / "root" / "containers" / ("f" * 64) / "upper").mkdir(parents=True)  # killed before the record
    (mortal.base / "root" / "records" / "sandboxes" / f"{unannounced[0]}.json").unlink()  # killed before the record
    (mortal.base / "root" / "records" / "containers" / "torn.json").write_text('{"id": "to')
    mortal.start()
    assert [item.id for item in mortal.cri.ListPodSandbox(cri.ListPodSandboxRequest()).items] == [sandbox[0]]
    assert not mortal.cri.ListContainers(cri.ListContainersRequest()).containers
    mortal.create(sandbox, mortal.container_config("true"))  # neither name is reserved
    mortal.run_sandbox(unannounced[1])


def test_sigterm_exits_0_and_leaves_pods_running(mortal: Any) -> None:
    container = mortal.run(mortal.run_sandbox())
    assert mortal.stop() == 0
    mortal.start()
    assert mortal.status(container).state == cri.CONTAINER_RUNNING


def test_a_second_daemon_on_the_same_root_is_refused(mortal: Any) -> None:
    command = [
        *(sys.executable, "-m", "cri_runtime", "--root", str(mortal.base / "root")),
        *("--state", str(mortal.base / "state2"), "--listen", f"unix://{mortal.base}/run/second.sock"),
    ]
    result = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    assert result.returncode == 1
    assert result.stderr.startswith("error: another cri_runtime is using") and "Traceback" not in result.stderr


def test_the_socket_is_private(mortal: Any) -> None:
    assert (mortal.base / "run" / "cri.sock").stat().st_mode & 0o777 == 0o600


def test_a_dead_pause_process_stops_its_pod(mortal: Any) -> None:
    sandbox = mortal.run_sandbox()
    container = mortal.run(sandbox)
    supervisor = mortal.supervisor_of(sandbox[0])
    children = Path(f"/proc/{supervisor}/task/{supervisor}/children").read_text().split()
    (pause,) = [int(pid) for pid in children if Path(f"/proc/{pid}/cmdline").read_text().startswith("pause")]
    os.kill(pause, signal.SIGKILL)
    assert mortal.exited(container).exit_code == 137
    request = cri.PodSandboxStatusRequest(pod_sandbox_id=sandbox[0])

    def over() -> bool:
        return bool(mortal.cri.PodSandboxStatus(request).status.state == cri.SANDBOX_NOTREADY)

    until(over, "end of the pod")


def created_process_pid(runtime: Any, sandbox_id: str) -> int:
    """Return the process that will become the sandbox's container, once it is in the pod's PID namespace.

    Until then an intermediate process stands in for it.
    """
    supervisor = runtime.supervisor_of(sandbox_id)

    def waiting() -> list[int]:
        pids = []
        for pid in Path(f"/proc/{supervisor}/task/{supervisor}/children").read_text().split():
            with suppress(FileNotFoundError, ProcessLookupError):  # the intermediate process exits
                is_pause = Path(f"/proc/{pid}/cmdline").read_text().startswith("pause")
                if not is_pause and not Path(f"/proc/{pid}/ns/pid").samefile("/proc/self/ns/pid"):
                    pids.append(int(pid))
        return pids

    (pid,) = until(waiting, "the process that waits")
    return int(pid)


def test_a_created_container_does_not_inherit_the_supervisors_end_of_the_channel(mortal: Any) -> None:
    """Otherwise it would miss the death of a supervisor that died before the parent-death signal was set."""
    sandbox = mortal.run_sandbox()
    mortal.create(sandbox, mortal.container_config("true"))
    pid = created_process_pid(mortal, sandbox[0])

    def pairs() -> list[str]:
        links = set()
        for link in Path(f"/proc/{pid}/fd").iterdir():
            with suppress(FileNotFoundError):  # it is still setting up
                links.add(link.readlink().name)
        command = ["nsenter", f"--net=/proc/{pid}/ns/net", "ss", "-xH"]
        rows = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
        ends = [(row.split()[-3], row.split()[-1]) for row in rows]
        return [one for one, other in ends if {f"socket:[{one}]", f"socket:[{other}]"} <= links]

    until(lambda: not pairs(), "the end of its copy")


def test_a_container_starts_although_its_waiting_process_was_killed(mortal: Any) -> None:
    sandbox = mortal.run_sandbox()
    container = mortal.create(sandbox, mortal.container_config("sleep", "1000"))
    pid = created_process_pid(mortal, sandbox[0])
    os.kill(pid, signal.SIGKILL)
    until(lambda: not Path(f"/proc/{pid}").exists(), "its end")
    mortal.start_container(container)
    assert mortal.exec(container, "true").exit_code == 0
    mortal.remove(sandbox[0])
    mortal.assert_clean()


def test_pod_files_are_readable_regardless_of_who_started_the_daemon(mortal: Any) -> None:
    mortal.stop()
    before = os.umask(0o077)
    try:
        mortal.start()
    finally:
        os.umask(before)
    config = mortal.sandbox_config(hostname="pod", dns_config=cri.DNSConfig(servers=["192.0.2.1"]))
    user = cri.LinuxContainerConfig(security_context={"run_as_user": {"value": 1000}})
    container = mortal.run(mortal.run_sandbox(config), linux=user)
    assert "192.0.2.1" in mortal.sh(container, "cat /etc/hosts /etc/hostname /etc/resolv.conf")


def test_containers_do_not_inherit_ignored_signals_from_the_daemon(mortal: Any) -> None:
    """Shells make background jobs ignore SIGQUIT; some leave signal 32, which the C library reserves, ignored."""
    mortal.stop()
    before = signal.signal(signal.SIGQUIT, signal.SIG_IGN)
    syscall("rt_sigaction", 32, (1).to_bytes(32, "little"), None, 8)  # SIG_IGN
    try:
        mortal.start()
    finally:
        signal.signal(signal.SIGQUIT, before)
        syscall("rt_sigaction", 32, bytes(32), None, 8)
    container = mortal.run(mortal.run_sandbox(), "grep", "SigIgn", "/proc/self/status")
    mortal.exited(container)
    assert mortal.log_of(container).split()[-1] == "0" * 16


def test_a_full_disk_affects_only_the_container_that_filled_it(small: Any) -> None:
    """Its exit status is still known, and its pod keeps running."""
    sandbox = small.run_sandbox()
    neighbour = small.run(sandbox, name="neighbour")
    greedy = small.run(sandbox, "sh", "-c", "dd if=/dev/zero of=/fill bs=1M; echo x >/fill2; exit 7")
    assert (small.exited(greedy).exit_code, small.status(greedy).reason) == (7, "Error")
    small.kill()
    small.start()
    assert small.status(greedy).exit_code == 7
    assert small.exec(neighbour, "true").exit_code == 0
    small.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=greedy))
    # Directories are removed while other calls proceed.
    until(lambda: shutil.disk_usage(small.base / "root").free > 8 << 20, "room on the disk")
    assert small.exited(small.run(sandbox, "true", name="later")).exit_code == 0
