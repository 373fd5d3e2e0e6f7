"""Cgroup namespaces, and containers that create cgroups of their own. Most need cgroup v2: see ``tests/guest``."""

import io
import os
import shutil
import tarfile
from pathlib import Path

import pytest
from support.waiting import until

from knarr.cri_runtime.cgroups import detect
from knarr.linux import procfs

TOP = Path("/sys/fs/cgroup")
IS_V2 = (TOP / "cgroup.subtree_control").exists()
needs_v2 = pytest.mark.skipif(not IS_V2, reason="needs cgroup v2 as the only hierarchy")
needs_v1 = pytest.mark.skipif(not (TOP / "freezer").exists(), reason="this host has no freezer of version 1")
has_cgroups = pytest.mark.fails_with_ptrace("a container has no cgroups")
changes_cgroups = pytest.mark.fails_with_ptrace("the container would change the host's cgroups", run=False)
SECOND = 10**9
SLEEP = ["sleep", "6000"]
NESTING = """
cd /sys/fs/cgroup
for top in $(test -e cgroup.procs && echo . || echo cpu* memory pids); do
    mkdir -p $top/first $top/other/deep
    case $top in cpuset) continue; esac
    echo $$ >$top/first/cgroup.procs
done
test -e cgroup.procs && echo +memory +pids >cgroup.subtree_control
move='for top in . cpu cpuacct memory pids; do echo $$ >$top/other/deep/cgroup.procs; done'
sh -c "$move; : >/ready; exec sleep 6001" &
exec sleep 6000
"""
"""Moves both of its processes into nested cgroups. On v2 it then enables controllers, so its own takes no process."""


def output(container, *command):
    code, text = container.exec_run(list(command))
    assert code == 0, (text, container.logs())
    return text.decode().strip()


def health(container):
    container.reload()
    assert container.status == "running", container.logs()
    return container.attrs["State"]["Health"]["Status"]


def check(*command):
    return {"test": ["CMD", *command], "interval": SECOND // 5, "timeout": 1800 * SECOND, "retries": 10**6}


def cgroup_path(container):
    """Return a container's cgroup path, derived from that of its first process."""
    container.reload()
    lines = Path(f"/proc/{container.attrs['State']['Pid']}/cgroup").read_text().splitlines()
    return "/".join(
        lines[-1 if IS_V2 else [":pids:" in line for line in lines].index(True)].split(":")[2].split("/")[:3]
    )


@pytest.mark.parametrize(
    "privileged", [pytest.param(False, marks=has_cgroups), pytest.param(True, marks=changes_cgroups)]
)
@pytest.mark.parametrize("mode", [None, "private", "host"])
def test_cgroup_namespace_modes(client, mode, privileged):
    container = client.containers.run(
        "busybox", SLEEP, cgroupns=mode, privileged=privileged, network_mode="none", detach=True
    )
    expected = mode or ("private" if IS_V2 else "host")
    assert container.attrs["HostConfig"]["CgroupnsMode"] == expected
    namespaces = output(container, "sh", "-c", "readlink /proc/1/ns/cgroup; readlink /proc/self/ns/cgroup").split()
    assert namespaces[0] == namespaces[1]
    assert (namespaces[0] == str(Path("/proc/self/ns/cgroup").readlink())) == (expected == "host")
    directory = "/sys/fs/cgroup" if IS_V2 else "/sys/fs/cgroup/pids"
    if IS_V2 and expected == "host":
        assert cgroup_path(container).split("/")[1] in output(container, "ls", directory).split()
        return
    assert output(container, "find", "/sys/fs/cgroup", "-path", f"{directory}/*", "-type", "d") == ""
    assert "1" in output(container, "cat", f"{directory}/cgroup.procs").split()
    assert (container.exec_run(["mkdir", f"{directory}/inner"]).exit_code == 0) == privileged
    assert detect().children(cgroup_path(container)) == ["inner"] * privileged


@pytest.mark.parametrize("pid_mode", [None, "host"])
@changes_cgroups
def test_the_lifecycle_covers_nested_cgroups(client, pid_mode):
    options = {"privileged": True, "cgroupns": "private", "network_mode": "none", "pid_mode": pid_mode, "detach": True}
    container = client.containers.run("busybox", ["sh", "-c", NESTING], **options)
    until(lambda: any(change["Path"] == "/ready" for change in container.diff() or ()))
    cgroups = detect()
    path = cgroup_path(container)
    assert cgroups.children(path) == ["first", "other"]
    assert not [*TOP.glob("first"), *TOP.glob("*/first")]
    assert output(container, "cat", "/proc/self/cgroup").endswith("0::/first" if IS_V2 else ":/")
    pids = cgroups.pids(path)
    assert sorted(int(row[1]) for row in container.top()["Processes"]) == sorted(pids)
    assert container.stats(stream=False, one_shot=True)["pids_stats"]["current"] == 2 == len(pids)
    container.update(mem_limit="200m", memswap_limit="200m")
    container.pause()
    assert cgroups.is_frozen(path)
    if IS_V2:
        until(lambda: "frozen 1" in Path(f"{TOP}{path}/other/deep/cgroup.events").read_text())
    container.unpause()
    container.stop(timeout=0)
    until(lambda: not cgroups.pids(path))
    container.remove()
    assert not [*TOP.glob(path[1:]), *TOP.glob(f"*{path}")]


@needs_v1
@pytest.mark.parametrize("privileged", [False, True])
@has_cgroups
def test_a_container_has_its_own_cgroup_in_every_hierarchy(client, privileged):
    options = {"privileged": privileged, "cgroupns": "private", "network_mode": "none", "detach": True}
    container = client.containers.run("busybox", SLEEP, **options)
    path = cgroup_path(container)
    assert set(procfs.cgroups(container.attrs["State"]["Pid"]).values()) == {path}
    hierarchies = {top.name for top in TOP.iterdir()} - {"unified"}
    assert set(output(container, "ls", "/sys/fs/cgroup").split()) == hierarchies
    for name in hierarchies:
        assert "1" in output(container, "cat", f"/sys/fs/cgroup/{name}/tasks").split()


@needs_v1
@changes_cgroups
def test_nested_cgroups_are_removed_from_every_hierarchy_even_if_frozen(client):
    options = {"privileged": True, "cgroupns": "private", "network_mode": "none", "detach": True}
    container = client.containers.run("busybox", SLEEP, **options)
    path = cgroup_path(container)
    script = """cd /sys/fs/cgroup; sleep 6001 >/dev/null 2>&1 &
        for top in *; do mkdir -p $top/outer/inner; done
        echo $! >freezer/outer/inner/tasks; echo FROZEN >freezer/outer/freezer.state"""
    output(container, "sh", "-ec", script)
    until(lambda: Path(f"{TOP}/freezer{path}/outer/inner/freezer.state").read_text() == "FROZEN\n")
    container.remove(force=True)
    assert not [*TOP.glob(f"*{path}")]


@pytest.fixture
def host_programs(client, remove_added_images):
    """Options for a privileged container that runs the host's programs. The host's root cgroup must stay as it is."""
    archive = io.BytesIO()
    with tarfile.open(fileobj=archive, mode="w") as tar:
        for name in ("/bin", "/sbin", "/lib", "/lib64", "/etc/passwd", "/etc/group", "/etc/os-release"):
            if os.path.lexists(name):
                tar.add(name, recursive=False)
    client.api.import_image_from_data(archive.getvalue(), repository="programs")
    client.containers.run("busybox", "true", network_mode="none")  # the runtime has set up its own cgroup now

    def root_cgroup():
        children = {child.name for child in TOP.iterdir() if child.is_dir()}
        own = [Path(f"/proc/{pid}/cgroup").read_text() for pid in (1, 2, os.getpid())]
        return children, own, (TOP / "cgroup.subtree_control").read_text()

    before = root_cgroup()
    yield {
        "image": "programs",
        "volumes": ["/usr:/usr:ro"],
        "tmpfs": {"/run": "exec", "/tmp": "", "/var/lib/docker": "exec,dev"},
        "environment": {"container": "docker"},
        "privileged": True,
        "network_mode": "none",
        "detach": True,
    }
    assert root_cgroup() == before


@needs_v2
@pytest.mark.skipif(not Path("/usr/lib/systemd/systemd").exists(), reason="needs systemd")
@changes_cgroups
def test_systemd_in_a_container(client, host_programs):
    unit = "[Unit]\\nDefaultDependencies=no\\n[Service]\\nExecStart=sleep 6000\\nMemoryMax=64M\\n"
    script = f"""mkdir -p /etc/systemd/system; printf '{unit}' >/etc/systemd/system/idle.service
        exec /usr/lib/systemd/systemd --unit=idle.service"""
    is_active = check("systemctl", "is-active", "idle.service")
    container = client.containers.run(command=["sh", "-c", script], healthcheck=is_active, **host_programs)
    until(lambda: health(container) == "healthy")
    path = cgroup_path(container)
    assert Path(f"{TOP}{path}/system.slice/idle.service/memory.max").read_text() == f"{64 << 20}\n"
    assert output(container, "cat", "/proc/self/cgroup") == "0::/init.scope"
    container.kill()
    container.remove()
    assert not Path(f"{TOP}{path}").exists()


@needs_v2
@pytest.mark.skipif(not shutil.which("dockerd"), reason="needs dockerd")
@changes_cgroups
def test_dockerd_in_a_container(client, host_programs):
    script = """cd /sys/fs/cgroup; mkdir init
        until xargs -rn1 <cgroup.procs >init/cgroup.procs; echo +cpu +memory +pids >cgroup.subtree_control; do :; done
        containerd & until ctr version; do sleep 1; done  # dockerd would wait only 15 seconds for its own
        exec dockerd --containerd=/run/containerd/containerd.sock --iptables=false --bridge=none --storage-driver=vfs"""
    container = client.containers.run(
        command=["sh", "-c", script], healthcheck=check("test", "-S", "/var/run/docker.sock"), **host_programs
    )
    until(lambda: health(container) == "healthy")
    output(container, "sh", "-c", "tar -c /bin /lib /lib64 | docker import - inner")
    flags = [
        "--detach",
        "--volume=/usr:/usr:ro",
        "--network=none",
        "--memory=64m",
        "--security-opt=apparmor=unconfined",
    ]
    inner = output(container, "docker", "run", *flags, "inner", *SLEEP).split()[-1]
    path = cgroup_path(container)
    assert Path(f"{TOP}{path}/docker/{inner}/memory.max").read_text() == f"{64 << 20}\n"
    assert output(container, "cat", "/proc/self/cgroup") == "0::/init"
    assert output(container, "docker", "exec", inner, "echo", "inside") == "inside"
    container.remove(force=True)
    assert not Path(f"{TOP}{path}").exists()
