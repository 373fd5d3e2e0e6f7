"""The permissions of a container, and their limits."""

import contextlib
import json
import os
import stat
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri

pytestmark = pytest.mark.root

DEFAULT_CAPABILITIES = 0xA80425FB


def start(runtime: Any, sandbox: Any, *command: str, name: str = "c", **security: Any) -> str:
    """A container with these fields of LinuxContainerSecurityContext."""

    def change(config: cri.ContainerConfig) -> None:
        config.linux.security_context.CopyFrom(cri.LinuxContainerSecurityContext(**security))

    container: str = runtime.run(sandbox, *command, name=name, change=change)
    return container


def proc_status(runtime: Any, container: str, field: str) -> str:
    return str(runtime.sh(container, f"grep ^{field}: /proc/self/status")).split(":")[1].strip()


# --- users


def test_users_and_groups(runtime: Any, sandbox: Any) -> None:
    by_number = start(runtime, sandbox, name="a", run_as_user={"value": 1234}, supplemental_groups=[7, 8])
    assert runtime.sh(by_number, "id -u; id -g; id -G").split("\n") == ["1234", "0", "0 7 8"]
    grouped = start(runtime, sandbox, name="b", run_as_user={"value": 1234}, run_as_group={"value": 99})
    assert runtime.sh(grouped, "id -u; id -g") == "1234\n99"
    assert proc_status(runtime, grouped, "CapEff") == "0" * 16
    root = start(runtime, sandbox, name="c", run_as_username="root")
    assert runtime.sh(root, "id -u") == "0"
    for name, bad in (("e", {"run_as_username": "nobody-of-that-name"}), ("f", {"run_as_group": {"value": 99}})):
        call = lambda n=name, b=bad: start(runtime, sandbox, name=n, **b)  # noqa: E731
        runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, call)


def test_the_user_is_reported_and_its_groups_are_strict(runtime: Any, sandbox: Any) -> None:
    container = start(runtime, sandbox, name="a", run_as_user={"value": 1234}, supplemental_groups=[7, 8])
    reported = runtime.status(container).user.linux
    assert (reported.uid, reported.gid, list(reported.supplemental_groups)) == (1234, 0, [0, 7, 8])
    strict = start(runtime, sandbox, name="b", run_as_username="root", supplemental_groups_policy=cri.Strict)
    assert runtime.sh(strict, "id -G") == "0"


# --- capabilities, filters, paths


def test_default_capabilities(runtime: Any, sandbox: Any) -> None:
    container = start(runtime, sandbox)
    for name in ("CapEff", "CapPrm", "CapBnd"):
        assert int(proc_status(runtime, container, name), 16) == DEFAULT_CAPABILITIES
    assert int(proc_status(runtime, container, "CapInh"), 16) == 0


def test_capabilities_are_added_and_dropped(runtime: Any, sandbox: Any) -> None:
    more = start(runtime, sandbox, name="a", capabilities={"add_capabilities": ["NET_ADMIN"]})
    assert int(proc_status(runtime, more, "CapEff"), 16) == DEFAULT_CAPABILITIES | 1 << 12
    none = start(runtime, sandbox, name="b", capabilities={"drop_capabilities": ["ALL"]})
    assert int(proc_status(runtime, none, "CapBnd"), 16) == 0
    one = start(
        runtime,
        sandbox,
        name="c",
        capabilities={"drop_capabilities": ["ALL"], "add_capabilities": ["CHOWN"]},
    )
    assert int(proc_status(runtime, one, "CapEff"), 16) == 1
    every = start(runtime, sandbox, name="d", capabilities={"add_capabilities": ["ALL"]})
    assert int(proc_status(runtime, every, "CapEff"), 16) > 1 << 36


def test_ambient_unknown_and_full_names_of_capabilities(runtime: Any, sandbox: Any) -> None:
    one = {"drop_capabilities": ["ALL"], "add_capabilities": ["CAP_CHOWN"]}
    assert int(proc_status(runtime, start(runtime, sandbox, name="c", capabilities=one), "CapEff"), 16) == 1
    ambient = start(
        runtime,
        sandbox,
        name="e",
        run_as_user={"value": 1000},
        capabilities={"add_ambient_capabilities": ["NET_BIND_SERVICE"]},
    )
    assert (
        int(proc_status(runtime, ambient, "CapEff"), 16) == int(proc_status(runtime, ambient, "CapAmb"), 16) == 1 << 10
    )
    bad = {"add_capabilities": ["NO_SUCH"]}
    call = lambda: start(runtime, sandbox, name="f", capabilities=bad)  # noqa: E731
    runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, call)


def test_no_new_privileges(runtime: Any, sandbox: Any) -> None:
    assert proc_status(runtime, start(runtime, sandbox, name="a"), "NoNewPrivs") == "0"
    sealed = start(runtime, sandbox, name="b", no_new_privs=True, seccomp={"profile_type": 0})
    assert proc_status(runtime, sealed, "NoNewPrivs") == "1" and proc_status(runtime, sealed, "Seccomp") == "2"


@pytest.mark.parametrize("user", [0, 1000])
def test_the_default_filter(runtime: Any, sandbox: Any, user: int) -> None:
    container = start(runtime, sandbox, run_as_user={"value": user}, seccomp={"profile_type": 0})
    assert proc_status(runtime, container, "Seccomp") == "2"
    assert b"not permitted" in runtime.exec(container, "unshare", "--user", "true").stderr
    threads = "import _thread; l=_thread.allocate_lock(); l.acquire(); _thread.start_new_thread(l.release,())"
    assert runtime.exec(container, "python3", "-c", f"{threads}; l.acquire(); print('ran')").stdout == b"ran\n"


def test_localhost_filters(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    rule = {"names": ["chmod", "fchmodat", "fchmod"], "action": "SCMP_ACT_ERRNO", "errnoRet": 5}
    profile = tmp_path / "p.json"
    profile.write_text(json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]}))
    container = start(runtime, sandbox, seccomp={"profile_type": 2, "localhost_ref": str(profile)})
    probe = "import os\ntry: os.chmod('/', 0o755)\nexcept OSError as e: print(e.errno)"
    assert runtime.exec(container, "python3", "-c", probe).stdout == b"5\n"
    missing = {"profile_type": 2, "localhost_ref": str(tmp_path / "none.json")}
    call = lambda: start(runtime, sandbox, name="x", seccomp=missing)  # noqa: E731
    runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, call)


def test_a_filter_need_not_allow_the_runtimes_own_syscalls(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    """It is in force before the program runs, as new privileges stay possible."""
    profile = tmp_path / "p.json"
    rule = {"names": ["setsid", "sendto"], "action": "SCMP_ACT_ERRNO"}
    profile.write_text(json.dumps({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [rule]}))
    container = start(runtime, sandbox, seccomp={"profile_type": 2, "localhost_ref": str(profile)})
    assert runtime.exec(container, "true").exit_code == 0


def test_masked_and_readonly_paths(runtime: Any, sandbox: Any) -> None:
    own = start(runtime, sandbox, name="b", masked_paths=["/etc/passwd"], readonly_paths=["/usr"])
    assert runtime.sh(own, "cat /etc/passwd") == ""
    assert runtime.exec(own, "touch", "/usr/x").exit_code != 0


def test_kernel_paths_are_masked_by_default(runtime: Any, sandbox: Any) -> None:
    container = start(runtime, sandbox, name="a")
    assert runtime.sh(container, "cat /proc/timer_list /proc/keys 2>/dev/null | head -c 1; ls /sys/firmware") == ""
    assert runtime.exec(container, "sh", "-c", "echo 1 > /proc/sys/vm/swappiness").exit_code != 0
    assert runtime.exec(container, "sh", "-c", "echo h > /proc/sysrq-trigger").exit_code != 0


def test_readonly_root(runtime: Any, sandbox: Any) -> None:
    container = start(runtime, sandbox, readonly_rootfs=True)
    assert b"Read-only" in runtime.exec(container, "touch", "/x").stderr
    runtime.sh(container, "touch /dev/shm/x")


@pytest.fixture
def privileged_sandbox(runtime: Any) -> Any:
    """A pod that may have privileged containers."""
    config = runtime.sandbox_config()
    config.linux.security_context.privileged = True
    return runtime.run_sandbox(config)


def test_privileged(runtime: Any, privileged_sandbox: Any) -> None:
    container = start(runtime, privileged_sandbox, privileged=True)
    assert int(proc_status(runtime, container, "CapEff"), 16) > 1 << 36
    runtime.sh(container, "mount -t tmpfs x /etc")
    nodes = runtime.sh(container, "ls /dev").split()
    host_devices = {path.name for path in Path("/dev").iterdir() if path.is_char_device()}
    assert host_devices - {"console"} <= set(nodes)


def test_privileged_may_modify_kernel_objects(runtime: Any, privileged_sandbox: Any) -> None:
    container = start(runtime, privileged_sandbox, privileged=True)
    options = runtime.sh(container, "grep ' /sys sysfs ' /proc/mounts").split()[3]
    assert "rw" in options.split(",")


def test_unprivileged_cannot_mount_or_make_devices_work(runtime: Any, sandbox: Any) -> None:
    container = start(runtime, sandbox)
    assert runtime.exec(container, "mount", "-t", "tmpfs", "x", "/tmp").exit_code != 0
    root_device = Path("/").stat().st_dev
    probe = (
        f"import os,stat; os.mknod('/disk', 0o600|stat.S_IFBLK, {root_device})\n"
        "try: open('/disk','rb')\nexcept PermissionError: print('refused')"
    )
    assert runtime.exec(container, "python3", "-c", probe).stdout == b"refused\n"
    assert runtime.exec(container, "head", "-c", "1", "/dev/zero").stdout == b"\0"


def test_requested_devices_are_available(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    fuse = tmp_path / "fuse"
    os.mknod(fuse, 0o666 | stat.S_IFCHR, os.makedev(10, 229))

    def change(config: cri.ContainerConfig) -> None:
        config.devices.add(container_path="/dev/mine", host_path=str(fuse), permissions="r")

    container = runtime.run(sandbox, change=change)
    assert runtime.sh(container, "stat -c %t:%T /dev/mine") == "a:e5"
    # Whether or not the host has the driver, the error must not be a permission error.
    assert b"not permitted" not in runtime.exec(container, "sh", "-c", ": < /dev/mine").stderr
    assert b"not permitted" in runtime.exec(container, "sh", "-c", ": > /dev/mine").stderr


# --- escapes


def test_nothing_of_the_runtime_leaks_in(runtime: Any, sandbox: Any) -> None:
    container = start(runtime, sandbox)
    fds = runtime.sh(container, "ls -l /proc/1/fd /proc/self/fd 2>/dev/null || true")  # a pause process shows no names
    assert str(runtime.base) not in fds and "socket" not in fds
    assert runtime.sh(container, "readlink /proc/self/cwd") == "/"
    environment = runtime.sh(container, "env")
    assert {line.split("=")[0] for line in environment.splitlines()} <= {
        "PATH",
        "HOME",
        "HOSTNAME",
        "PWD",
        "SHLVL",
        "_",
    }


def test_the_runtimes_program_cannot_be_written(runtime: Any, sandbox: Any) -> None:
    """CVE-2019-5736: execute the runtime's own binary, keep it open, and write to it after the process has exited."""
    container = runtime.run(sandbox)
    # As the interpreter of a script: the kernel itself opens /proc/self/exe while that is still the runtime.
    runtime.sh(container, "printf '#!/proc/self/exe\\n' > /trap; chmod 755 /trap 2>/dev/null || true")
    probe = (
        "import os,time\n"
        "open('/trap','w').write('#!/proc/self/exe\\n'); os.chmod('/trap',0o755); print('set',flush=True)\n"
        "end=time.time()+600; found=set()\n"
        "while time.time()<end and not os.path.exists('/done'):\n"
        "  for p in os.listdir('/proc'):\n"
        "    if not p.isdigit(): continue\n"
        "    try: target=os.readlink(f'/proc/{p}/exe')\n"
        "    except OSError: continue\n"
        "    try: fd=os.open(f'/proc/{p}/exe',os.O_WRONLY); found.add('WROTE '+target); os.close(fd)\n"
        "    except OSError as e: found.add(f'{e.errno} {target}')\n"
        "print(found)\n"
    )
    watcher = runtime.run(sandbox, "python3", "-c", probe, name="watcher")
    until(lambda: "set" in runtime.log_of(watcher), "the watcher")
    for _ in range(20):
        try:
            runtime.exec(watcher, "/trap", timeout=1)
        except grpc.RpcError:
            pass
    runtime.exec(watcher, "touch", "/done")
    runtime.exited(watcher)
    assert "WROTE /usr/bin/python" not in runtime.log_of(watcher)


PRIVILEGE_FIELDS = ("Uid", "Gid", "Groups", "CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb", "NoNewPrivs", "Seccomp")


def process_privileges(container: str) -> set[str]:
    """Return the privileges of each process in the container's cgroup, as seen from the node."""
    privileges = set()
    for process in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            if container in (process / "cgroup").read_text():
                rows = (process / "status").read_text().splitlines()
                privileges.add("\n".join(row for row in rows if row.startswith(PRIVILEGE_FIELDS)))
    return privileges


@pytest.mark.parametrize("sealed", [False, True])
def test_a_process_waiting_for_the_start_has_only_the_programs_privileges(knarr: Any, sealed: bool) -> None:
    sandbox = knarr.run_sandbox()
    security = {"no_new_privs": sealed, "seccomp": {"profile_type": 0}}
    running = start(knarr, sandbox, **security)
    config = knarr.container_config("sleep", "1000", name="waiting")
    config.linux.security_context.CopyFrom(cri.LinuxContainerSecurityContext(**security))
    waiting = knarr.create(sandbox, config)
    until(lambda: process_privileges(waiting) == process_privileges(running), "the same rights")
    knarr.remove(sandbox[0])


STOP_NEW_PROCESSES = """
import os, signal
known = set(os.listdir('/proc'))
print('set', flush=True)
while not os.path.exists('/volume/over'):
    for name in set(os.listdir('/proc')) - known:
        if name.isdigit():
            try: os.kill(int(name), signal.SIGSTOP)
            except ProcessLookupError: pass
"""


def test_a_container_that_stops_the_first_processes_of_others_blocks_no_other_pod(
    own_runtime: Any, tmp_path: Path
) -> None:
    config = own_runtime.sandbox_config()
    config.linux.security_context.namespace_options.pid = cri.POD
    sandbox = own_runtime.run_sandbox(config)
    volume = cri.Mount(container_path="/volume", host_path=str(tmp_path))
    hostile = own_runtime.run(sandbox, "python3", "-c", STOP_NEW_PROCESSES, name="hostile", mounts=[volume])
    until(lambda: "set" in own_runtime.log_of(hostile), "the hostile container")
    for number in range(20):
        container = own_runtime.create(sandbox, own_runtime.container_config("sleep", "1000", name=f"c{number}"))
        with contextlib.suppress(grpc.RpcError):  # or its program is stopped, which concerns only the two containers
            own_runtime.start_container(container)
        own_runtime.cri.RemoveContainer(cri.RemoveContainerRequest(container_id=container))
    (tmp_path / "over").touch()
    own_runtime.exited(hostile)
    assert own_runtime.sh(own_runtime.run(sandbox), "echo well") == "well"


def test_a_pod_does_not_see_another(runtime: Any, sandbox: Any) -> None:
    attacker = runtime.run(sandbox)
    other = runtime.run(runtime.run_sandbox(), "sleep", "98765")
    assert "98765" not in runtime.command_lines(attacker)
    assert other not in runtime.sh(attacker, "cat /proc/self/cgroup /proc/self/mountinfo | grep -v overlay || true")


def test_working_directories_outside_are_refused(runtime: Any, sandbox: Any) -> None:
    for index, path in enumerate(("/proc/self/fd/3", "/proc/self/fd/7", "/proc/self/fd/8/../../..")):
        config = runtime.container_config("sleep", "1000", name=f"w{index}", working_dir=path)
        container = runtime.create(sandbox, config)
        with pytest.raises(grpc.RpcError):
            runtime.start_container(container)


# --- propagation and recursive read-only


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Path]:
    """A shared mount of the host."""
    path = tmp_path / "volume"
    path.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "volume", path], check=True)
    subprocess.run(["mount", "--make-shared", path], check=True)
    (path / "sub").mkdir()
    yield path
    subprocess.run(["umount", "-R", path], check=True)


@pytest.mark.parametrize("mode", [cri.PROPAGATION_PRIVATE, cri.PROPAGATION_HOST_TO_CONTAINER])
def test_host_to_container_mount_propagation(runtime: Any, sandbox: Any, volume: Path, mode: int) -> None:
    mount = cri.Mount(container_path="/v", host_path=str(volume), propagation=mode)
    container = runtime.run(sandbox, mounts=[mount])
    subprocess.run(["mount", "-t", "tmpfs", "late", volume / "sub"], check=True)
    (volume / "sub" / "late").touch()
    assert runtime.sh(container, "ls /v/sub") == ("late" if mode == cri.PROPAGATION_HOST_TO_CONTAINER else "")


def test_container_to_host_mount_propagation(runtime: Any, privileged_sandbox: Any, volume: Path) -> None:
    def change(config: cri.ContainerConfig) -> None:
        config.linux.security_context.privileged = True
        config.mounts.add(container_path="/v", host_path=str(volume), propagation=cri.PROPAGATION_BIDIRECTIONAL)

    container = runtime.run(privileged_sandbox, change=change)
    runtime.sh(container, "mount -t tmpfs inner /v/sub && touch /v/sub/inner")
    assert (volume / "sub" / "inner").exists()


def test_mounts_that_cannot_propagate_are_rejected(runtime: Any, privileged_sandbox: Any, volume: Path) -> None:
    subprocess.run(["mount", "--make-private", volume], check=True)

    def change(config: cri.ContainerConfig) -> None:
        config.linux.security_context.privileged = True
        config.mounts.add(container_path="/v", host_path=f"{volume}/sub", propagation=cri.PROPAGATION_BIDIRECTIONAL)

    config = runtime.container_config("true")
    change(config)
    error = runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, lambda: runtime.create(privileged_sandbox, config))
    assert "shared mount" in error


def test_recursive_read_only(runtime: Any, sandbox: Any, volume: Path) -> None:
    subprocess.run(["mount", "-t", "tmpfs", "inner", volume / "sub"], check=True)
    plain = cri.Mount(container_path="/ro", host_path=str(volume), readonly=True)
    deep = cri.Mount(container_path="/rro", host_path=str(volume), readonly=True, recursive_read_only=True)
    container = runtime.run(sandbox, mounts=[plain, deep])
    runtime.sh(container, "touch /ro/sub/x")
    assert runtime.exec(container, "touch", "/ro/x").exit_code != 0
    assert runtime.exec(container, "touch", "/rro/sub/x").exit_code != 0


def test_a_profile_that_would_not_be_enforced_is_refused(runtime: Any, sandbox: Any) -> None:
    for fields in (
        {"apparmor": cri.SecurityProfile(profile_type=cri.SecurityProfile.Localhost, localhost_ref="mine")},
        {"apparmor_profile": "localhost/mine"},
    ):
        config = runtime.container_config("true")
        config.linux.security_context.MergeFrom(cri.LinuxContainerSecurityContext(**fields))
        runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, lambda c=config: runtime.create(sandbox, c))
