"""Container escape attempts, each of which must fail. README.md maps the attempts to tests.

The attacks are Python scripts that run in the container and print their outcome.
"""

import ctypes
import io
import json
import os
import stat
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from support.waiting import until

from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri import runtime_pb2_grpc

pytestmark = pytest.mark.root

DEFAULT_CAPABILITIES = 0xA80425FB
PRELUDE = """
import ctypes, errno, os, stat, sys
libc = ctypes.CDLL(None, use_errno=True)
def call(number, *args):
    "A system call: 0 and above, or the error's name."
    found = libc.syscall(ctypes.c_long(number), *(ctypes.c_long(a) if isinstance(a, int) else a for a in args))
    return found if found >= 0 else errno.errorcode[ctypes.get_errno()]
def attempt(action):
    try: return action()
    except OSError as err: return errno.errorcode[err.errno]
def write(path, text, flags=os.O_WRONLY | os.O_CREAT):
    fd = os.open(path, flags, 0o755); os.write(fd, text.encode()); os.close(fd)
    return 'written'
"""
NUMBERS = {
    "x86_64": {"ptrace": 101, "keyctl": 250, "add_key": 248, "init_module": 175, "delete_module": 176, "capset": 126}
    | {"process_vm_readv": 310, "bpf": 321, "unshare": 272, "finit_module": 313, "shmget": 29, "perf_event_open": 298},
    "aarch64": {"ptrace": 117, "keyctl": 219, "add_key": 217, "init_module": 105, "delete_module": 106, "capset": 91}
    | {"process_vm_readv": 270, "bpf": 280, "unshare": 97, "finit_module": 273, "shmget": 194, "perf_event_open": 241},
}[os.uname().machine]


def attack(runtime: Any, container: str, script: str) -> Any:
    """The value that the script, run in the container, assigns to ``found``."""
    text = f"{PRELUDE}\nN = {NUMBERS!r}\n{script}\nimport json; print(json.dumps(found))"
    result = runtime.exec(container, "python3", "-c", text)
    assert result.exit_code == 0, result.stderr.decode()
    return json.loads(result.stdout)


def host_pid(runtime: Any, container: str) -> int:
    info = runtime.cri.ContainerStatus(cri.ContainerStatusRequest(container_id=container, verbose=True)).info["info"]
    pid: int = json.loads(info)["pid"]
    return pid


def start(runtime: Any, sandbox: Any, *command: str, name: str = "c", mounts: Any = (), **security: Any) -> str:
    """A container with these fields of LinuxContainerSecurityContext."""

    def change(config: cri.ContainerConfig) -> None:
        config.mounts.extend(mounts)
        config.linux.security_context.CopyFrom(cri.LinuxContainerSecurityContext(**security))

    container: str = runtime.run(sandbox, *command, name=name, change=change)
    return container


def start_error(runtime: Any, sandbox: Any, *mounts: cri.Mount, name: str = "x") -> str:
    """Return the error with which a container with these mounts fails to start."""
    container = runtime.create(sandbox, runtime.container_config("sleep", "1000", name=name, mounts=mounts))
    with pytest.raises(grpc.RpcError) as caught:
        runtime.start_container(container)
    return str(caught.value.details())


# --- the runtime's executable, descriptors, working directory


def test_a_first_process_that_executes_itself_gets_nowhere(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    """CVE-2019-5736: a container uses the runtime as its interpreter to get access to the runtime's executable.

    Here that executable is a sealed copy of the dynamic linker, which rejects the script.
    """
    (tmp_path / "trap").write_text("#!/proc/self/exe\n")
    (tmp_path / "trap").chmod(0o755)
    container = runtime.create(sandbox, runtime.container_config("/volume/trap", mounts=[volume(tmp_path, "/volume")]))
    runtime.start_container(container)
    assert runtime.exited(container).exit_code == 127
    assert "error while loading shared libraries" in runtime.log_of(container)


def test_an_exec_that_executes_itself_gets_nowhere(runtime: Any, sandbox: Any) -> None:
    """An exec process that uses the same technique gets the same sealed copy."""
    container = start(runtime, sandbox)
    attack(runtime, container, "found = write('/trap', '#!/proc/self/exe\\n'); os.chmod('/trap', 0o755)")
    result = runtime.exec(container, "/trap")
    assert result.exit_code == 127 and b"error while loading shared libraries" in result.stderr


def test_the_first_process_and_later_ones_have_three_descriptors(runtime: Any, sandbox: Any) -> None:
    listing = "import os; print(sorted(int(n) for n in os.listdir('/proc/self/fd')), os.getcwd())"
    first = start(runtime, sandbox, "python3", "-c", listing)
    runtime.exited(first)
    assert runtime.log_of(first).split(" F ")[1] == "[0, 1, 2, 3] /\n"  # 3 lists the directory
    second = start(runtime, sandbox, name="d")
    assert runtime.exec(second, "python3", "-c", listing).stdout == b"[0, 1, 2, 3] /\n"


def test_no_working_directory_is_made_among_the_nodes_files(runtime: Any, tmp_path: Path) -> None:
    """With the host PID namespace, /proc links to the node's root, which a process with all capabilities can open."""
    tmp_path.chmod(0o755)
    config = runtime.sandbox_config()
    config.linux.security_context.namespace_options.pid = cri.NODE
    (tmp_path / "volume").mkdir()
    (tmp_path / "volume" / "link").symlink_to(f"/proc/{os.getpid()}/root{tmp_path}")
    mounts = [volume(tmp_path / "volume", "/v")]
    container_config = runtime.container_config("sleep", "1000", working_dir="/v/link/made", mounts=mounts)
    container_config.linux.security_context.namespace_options.pid = cri.NODE
    with pytest.raises(grpc.RpcError, match="the working directory"):
        runtime.start_container(runtime.create(runtime.run_sandbox(config), container_config))
    assert not (tmp_path / "made").exists()


# --- mounts: symlinks and swaps


def volume(path: Path, target: str) -> cri.Mount:
    return cri.Mount(container_path=target, host_path=str(path))


def test_dev_null_of_a_volume_masks_nothing(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    """CVE-2025-31133: /proc/keys must be masked by the node's /dev/null, not by a volume's file of that name."""
    (tmp_path / "null").symlink_to("/proc/sys/kernel/core_pattern")
    container = start(runtime, sandbox, mounts=[volume(tmp_path, "/dev")])
    assert attack(runtime, container, "found = [open('/proc/keys').read(), os.stat('/proc/keys').st_rdev]") == [
        "",
        os.makedev(1, 3),
    ]


def test_a_source_that_becomes_a_link_after_the_creation_leads_nowhere(
    runtime: Any, sandbox: Any, tmp_path: Path
) -> None:
    """CVE-2017-1002101: a container that shares a volume swaps a directory in it for a symlink before the mount."""
    (tmp_path / "v" / "inner").mkdir(parents=True)
    config = runtime.container_config("sleep", "1000", mounts=[volume(tmp_path / "v" / "inner", "/mine")])
    container = runtime.create(sandbox, config)
    (tmp_path / "v" / "inner").rename(tmp_path / "v" / "before")
    (tmp_path / "v" / "inner").symlink_to("/etc")
    try:
        runtime.start_container(container)
    except grpc.RpcError as err:
        assert "symbolic links" in str(err)
    else:  # the mount happened before the swap
        assert runtime.exec(container, "ls", "-A", "/mine").stdout == b""


def test_nothing_takes_the_place_of_proc(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    """CVE-2019-16884 and similar: a write to /proc/self/attr must not end up in a volume."""
    (tmp_path / "link").symlink_to("/proc")
    (tmp_path / "inside").mkdir()
    assert "the kernel's own" in start_error(runtime, sandbox, volume(tmp_path, "/proc"), name="a")
    assert "the kernel's own" in start_error(runtime, sandbox, volume(tmp_path, "/proc/sys"), name="b")
    mounts = (volume(tmp_path, "/v"), volume(tmp_path / "inside", "/v/link/self/attr"))
    assert start_error(runtime, sandbox, *mounts, name="c")
    image = cri.Mount(container_path="/proc", readonly=True, image=cri.ImageSpec(image="contract:1"))
    assert "the kernel's own" in start_error(runtime, sandbox, image, name="d")
    shares = start(runtime, sandbox, name="e", mounts=[volume(Path("/proc/uptime"), "/proc/uptime")])
    assert runtime.sh(shares, "cat /proc/uptime")


def test_links_in_a_volume_lead_mounts_nowhere_outside(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    inside = tmp_path / "volume"
    for directory in (outside, inside, tmp_path / "other"):
        directory.mkdir()
    (inside / "up").symlink_to("../" * 12 + str(outside)[1:])
    (inside / "absolute").symlink_to(outside)
    names = ("up", "absolute")
    mounts = [volume(inside, "/v"), *(volume(tmp_path / "other", f"/v/{name}/made") for name in names)]
    container = start(runtime, sandbox, mounts=mounts)
    assert list(outside.iterdir()) == []
    for name in names:
        assert runtime.sh(container, f"ls -d /v/{name}/made")  # beneath the container's own root


def test_masks_and_read_only_paths_follow_no_link_outside(runtime: Any, sandbox: Any, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    inside = tmp_path / "volume"
    outside.mkdir()
    inside.mkdir()
    (outside / "secret").write_text("kept")
    (inside / "link").symlink_to(outside)
    (inside / "own").symlink_to("/etc")
    paths = ["/v/link", "/v/link/secret", "/v/../v/link"]
    security = {"masked_paths": [*paths, "/v/own/hostname"], "readonly_paths": [*paths, "/v/own/"]}
    container = start(runtime, sandbox, mounts=[volume(inside, "/v")], **security)
    assert runtime.sh(container, "cat /etc/hostname") == ""
    assert runtime.exec(container, "touch", "/etc/x").exit_code != 0
    (outside / "still").touch()
    assert (outside / "secret").read_text() == "kept"


def test_a_path_that_cannot_be_masked_fails_the_start(runtime: Any, sandbox: Any) -> None:
    """Since 6.12, Linux does not allow mounts on this path."""
    path = "/proc/1/fdinfo/0"
    try:
        container = start(runtime, sandbox, masked_paths=[path])
    except grpc.RpcError as err:
        assert "mask paths" in str(err)
    else:
        assert path in runtime.sh(container, "cat /proc/self/mountinfo")


def test_masks_cannot_be_taken_off(runtime: Any, sandbox: Any) -> None:
    container = start(runtime, sandbox)
    result = attack(
        runtime,
        container,
        "found = {}\n"
        "for path in ('/proc/keys', '/proc/kcore', '/sys/firmware', '/proc/sys'):\n"
        "  found[path] = [libc.umount2(path.encode(), 2), ctypes.get_errno()]\n"
        "found['move'] = [libc.mount(b'/proc/sys', b'/etc', None, 8192, None), ctypes.get_errno()]\n"
        "found['again'] = [libc.mount(b'proc', b'/etc', b'proc', 0, None), ctypes.get_errno()]\n"
        "found['remount'] = [libc.mount(None, b'/proc/sys', None, 32 | 4096, None), ctypes.get_errno()]",
    )
    # Denied by the kernel or by AppArmor, or this kernel has no such path.
    assert set(map(tuple, result.values())) <= {(-1, 1), (-1, 13), (-1, 2)}
    assert all(result[name] in ([-1, 1], [-1, 13]) for name in ("/proc/sys", "move", "again", "remount"))


# --- devices


def test_no_device_but_the_harmless_opens(runtime: Any, sandbox: Any) -> None:
    container = start(runtime, sandbox)
    result = attack(
        runtime,
        container,
        "found = {}\n"
        "os.mkdir('/nodes')\n"
        "pairs = [(major, minor) for major in range(256) for minor in (0, 1, 3, 8, 11, 229, 232, 237)]\n"
        "for kind, letter in ((stat.S_IFCHR, 'c'), (stat.S_IFBLK, 'b')):\n"
        "  for major, minor in pairs:\n"
        "    name = f'/nodes/{letter}-{major}-{minor}'\n"
        "    if attempt(lambda: os.mknod(name, 0o600 | kind, os.makedev(major, minor))): continue\n"
        "    what = attempt(lambda: os.close(os.open(name, os.O_RDONLY | os.O_NONBLOCK | os.O_NOCTTY)))\n"
        "    if what != 'EPERM': found[name[7:]] = what\n",
    )
    harmless = {"c-1-3", "c-1-5", "c-1-7", "c-1-8", "c-1-9", "c-5-0", "c-5-2"}
    assert {name for name in result if not name.startswith("c-136-")} <= harmless


def test_devices_are_created_only_under_dev(runtime: Any, sandbox: Any) -> None:
    def config(path: str) -> cri.ContainerConfig:
        devices = [cri.Device(container_path=path, host_path="/dev/null", permissions="r")]
        container_config: cri.ContainerConfig = runtime.container_config("sleep", "1000", devices=devices)
        return container_config

    for path in ("/dev/../../beside-the-root", "/dev/./", "/device"):
        runtime.assert_fails(grpc.StatusCode.INVALID_ARGUMENT, lambda path=path: runtime.create(sandbox, config(path)))
    runtime.start_container(runtime.create(sandbox, config("/dev/pts/null")))  # below what is mounted there


def test_an_image_whose_dev_is_a_link_gets_no_devices(
    runtime: Any, sandbox: Any, tmp_path: Path, push: Any, registry: str
) -> None:
    """The devices would be created among the image's files, some of which may be symlinks to the node's files."""
    victims = {name: tmp_path / name for name in ("file", "directory")}
    victims["file"].touch()
    victims["directory"].mkdir()
    layer = io.BytesIO()
    with tarfile.open(fileobj=layer, mode="w") as tar:
        for name, target in {"dev": "/", **victims}.items():
            link = tarfile.TarInfo(name)
            link.type, link.linkname = tarfile.SYMTYPE, str(target)
            tar.addfile(link)
    push("test/links", layer.getvalue())
    image = cri.ImageSpec(image=f"{registry}/test/links:v1")
    runtime_pb2_grpc.ImageServiceStub(runtime.channel).PullImage(cri.PullImageRequest(image=image))
    os.mknod(tmp_path / "node", stat.S_IFCHR | 0o600, os.makedev(1, 3))
    os.chown(tmp_path / "node", 7, 7)
    config = runtime.container_config("/none")
    config.image.CopyFrom(image)
    for path in ("/dev/file", "/dev/directory/node"):
        config.devices.add(container_path=path, host_path=str(tmp_path / "node"), permissions="r")
    with pytest.raises(grpc.RpcError, match="the image's /dev: Too many levels of symbolic links"):
        runtime.start_container(runtime.create(sandbox, config))
    assert victims["file"].stat().st_uid == 0
    assert list(victims["directory"].iterdir()) == []


# --- other pods


def test_processes_of_another_pod_are_out_of_reach(runtime: Any, sandbox: Any) -> None:
    attacker = start(runtime, sandbox)
    other = runtime.run(runtime.run_sandbox())
    target = host_pid(runtime, other)
    result = attack(
        runtime,
        attacker,
        f"pid = {target}\n"
        "word = ctypes.create_string_buffer(8)\n"
        "vector = (ctypes.c_size_t * 2)(ctypes.addressof(word), 8)\n"
        "found = {\n"
        "  'signal': attempt(lambda: os.kill(pid, 0)), 'group': attempt(lambda: os.killpg(pid, 0)),\n"
        "  'pidfd': attempt(lambda: os.pidfd_open(pid)), 'ptrace': call(N['ptrace'], 16, pid, 0, 0),\n"
        "  'read': call(N['process_vm_readv'], pid, vector, 1, vector, 1, 0),\n"
        "  'mem': attempt(lambda: open(f'/proc/{pid}/mem')),\n"
        "}\n",
    )
    assert result == {**dict.fromkeys(("signal", "group", "pidfd", "ptrace", "read"), "ESRCH"), "mem": "ENOENT"}


def test_a_shared_pid_namespace_gives_no_access_to_other_pods(runtime: Any) -> None:
    config = runtime.sandbox_config()
    config.linux.security_context.namespace_options.pid = cri.POD
    sandbox = runtime.run_sandbox(config)
    shared = {"namespace_options": {"pid": cri.POD}}
    start(runtime, sandbox, name="root", **shared)
    attacker = start(runtime, sandbox, name="mine", run_as_user={"value": 1000}, **shared)
    result = attack(
        runtime,
        attacker,
        "found = {}\n"
        "for pid in sorted(int(p) for p in os.listdir('/proc') if p.isdigit()):\n"
        "  if os.stat(f'/proc/{pid}').st_uid == 1000: continue\n"
        "  found[pid] = [attempt(lambda: os.kill(pid, 0)), call(N['ptrace'], 16, pid, 0, 0),\n"
        "    attempt(lambda: open(f'/proc/{pid}/mem')), attempt(lambda: os.readlink(f'/proc/{pid}/exe')),\n"
        "    attempt(lambda: os.listdir(f'/proc/{pid}/root/'))]\n",
    )
    assert len(result) == 2  # the pod's first process, and the other container's
    assert all(outcome in ("EPERM", "EACCES") for outcomes in result.values() for outcome in outcomes), result


def test_the_pods_first_process_is_closed_to_the_roots_of_its_containers(runtime: Any) -> None:
    config = runtime.sandbox_config()
    config.linux.security_context.namespace_options.pid = cri.POD
    sandbox = runtime.run_sandbox(config)
    attacker = start(runtime, sandbox, namespace_options={"pid": cri.POD})
    result = attack(
        runtime,
        attacker,
        "found = [call(N['ptrace'], 16, 1, 0, 0), attempt(lambda: open('/proc/1/mem')),\n"
        "  attempt(lambda: os.listdir('/proc/1/root/')), attempt(lambda: os.readlink('/proc/1/exe'))]\n",
    )
    assert all(outcome in ("EPERM", "EACCES") for outcome in result), result


def test_the_pods_first_process_has_no_privileges_that_a_tracer_could_use(runtime: Any) -> None:
    """The process belongs to the node, and a container with CAP_SYS_PTRACE can do anything that it can."""
    config = runtime.sandbox_config()
    config.linux.security_context.namespace_options.pid = cri.POD
    capabilities = {"add_capabilities": ["SYS_PTRACE"]}
    attacker = start(
        runtime, runtime.run_sandbox(config), namespace_options={"pid": cri.POD}, capabilities=capabilities
    )
    status = dict(line.split(":\t") for line in runtime.sh(attacker, "cat /proc/1/status").splitlines())
    assert int(status["CapPrm"], 16) == int(status["CapEff"], 16) == 0
    assert status["NoNewPrivs"] == status["Seccomp"] == "1"


WATCH = """
import os, sys
print('ready', flush=True)
while True:
    for name in filter(str.isdigit, os.listdir('/proc')):
        try:
            rows = dict(line.split(':\\t') for line in open(f'/proc/{name}/status'))
            if int(rows['CapEff'], 16) & 1 << 21 or os.path.exists(f'/proc/{name}/root{sys.argv[1]}'):
                print('caught', name, rows['CapEff'], flush=True)
        except OSError: pass
"""


@pytest.mark.parametrize("way", ["exec", "pod", "target"])
def test_a_tracing_container_never_sees_a_more_privileged_process(runtime: Any, way: str) -> None:
    """A container with CAP_SYS_PTRACE could use all privileges of a runtime process that enters it."""
    config = runtime.sandbox_config()
    config.linux.security_context.namespace_options.pid = cri.POD if way == "pod" else cri.CONTAINER
    sandbox = runtime.run_sandbox(config)
    security = {"capabilities": {"add_capabilities": ["SYS_PTRACE"]}}
    (runtime.base / "nodes").touch()
    watcher = start(runtime, sandbox, "python3", "-c", WATCH, f"{runtime.base}/nodes", name="watcher", **security)
    until(lambda: "ready" in runtime.log_of(watcher), "the watcher")
    for number in range(20):
        if way == "exec":
            assert runtime.exec(watcher, "true").exit_code == 0
        else:
            joined = {"pid": cri.TARGET, "target_id": watcher} if way == "target" else {"pid": cri.POD}
            start(runtime, sandbox, "true", name=f"c{number}", namespace_options=joined)
    assert "caught" not in runtime.log_of(watcher)


def test_a_container_that_joins_the_processes_of_another_shares_no_mounts_with_it(knarr: Any, sandbox: Any) -> None:
    """Otherwise it would inherit the other container's masks, and its mounts on /proc would propagate back."""
    free = {"profile_type": cri.SecurityProfile.Unconfined}  # AppArmor's default profile denies all mounts
    target = start(knarr, sandbox, name="target", capabilities={"add_capabilities": ["SYS_ADMIN"]}, apparmor=free)
    share = "import ctypes; assert not ctypes.CDLL(None).mount(b'', b'/proc', b'', 1 << 20, 0)"  # MS_SHARED
    assert knarr.exec(target, "python3", "-c", share).exit_code == 0
    before = knarr.sh(target, "cat /proc/mounts")
    start(knarr, sandbox, name="debugger", namespace_options={"pid": cri.TARGET, "target_id": target})
    assert knarr.sh(target, "cat /proc/mounts") == before
    cover = "import ctypes; assert not ctypes.CDLL(None).mount(b'', b'/proc', b'tmpfs', 0, 0)"
    assert knarr.exec(target, "python3", "-c", cover).exit_code == 0
    with pytest.raises(grpc.RpcError, match="has not its own processes there"):
        start(knarr, sandbox, name="fooled", namespace_options={"pid": cri.TARGET, "target_id": target})


def test_pods_cannot_share_files_through_the_root_of_their_first_processes(runtime: Any) -> None:
    """All pods may share this root. Not even a privileged container can write to it."""
    config = runtime.sandbox_config()
    config.linux.security_context.namespace_options.pid = cri.POD
    config.linux.security_context.privileged = True
    attacker = start(runtime, runtime.run_sandbox(config), namespace_options={"pid": cri.POD}, privileged=True)
    write = "found = attempt(lambda: open('/proc/1/root/left', 'w').write('for the others'))"
    assert attack(runtime, attacker, write) == "EROFS"


def test_semaphores_and_shared_memory_stay_in_the_pod(runtime: Any, sandbox: Any) -> None:
    attacker = start(runtime, sandbox)
    other = runtime.run(runtime.run_sandbox())
    put = "found = call(N['shmget'], 4242, 4096, 0o1666); open('/dev/shm/mine', 'w')"
    assert isinstance(attack(runtime, attacker, put), int)
    probe = "found = [call(N['shmget'], 4242, 4096, 0), os.path.exists('/dev/shm/mine')]"
    assert attack(runtime, other, probe) == ["ENOENT", False]


def test_keys_stay_in_the_process_that_made_them(own_runtime: Any) -> None:
    """Keyrings are not namespaced: a session keyring inherited from the daemon would be shared by all pods."""
    own_runtime.stop()
    libc = ctypes.CDLL(None, use_errno=True)
    assert libc.syscall(NUMBERS["keyctl"], 1, None) > 0  # KEYCTL_JOIN_SESSION_KEYRING: now the daemon has one
    own_runtime.start()
    attacker = start(own_runtime, own_runtime.run_sandbox())
    other = own_runtime.run(own_runtime.run_sandbox())
    name = f"secret-{own_runtime.tag}".encode()
    put = (
        f"name = {name!r}\n"
        "key = call(N['add_key'], b'user', name, b'hunter2', 7, -3)\n"  # KEY_SPEC_SESSION_KEYRING
        "found = call(N['keyctl'], 10, -3, b'user', name, 0)"  # KEYCTL_SEARCH
    )
    assert isinstance(attack(own_runtime, attacker, put), int)
    assert attack(own_runtime, other, f"found = call(N['keyctl'], 10, -3, b'user', {name!r}, 0)") == "ENOKEY"
    assert libc.syscall(NUMBERS["keyctl"], 10, -3, b"user", name, 0) == -1


# --- the kernel


@pytest.fixture(params=[True, False], ids=["filtered", "unfiltered"])
def confined(request: pytest.FixtureRequest, runtime: Any, sandbox: Any) -> Iterator[str]:
    """Two containers: one with the default seccomp filter and one with none."""
    security = {"seccomp": {"profile_type": 0}} if request.param else {}
    yield start(runtime, sandbox, **security)


def test_capabilities_are_not_raised(runtime: Any, confined: str) -> None:
    result = attack(
        runtime,
        confined,
        "header = (ctypes.c_uint32 * 2)(0x20080522, 0)\n"
        "everything = (ctypes.c_uint32 * 6)(*(0xffffffff,) * 6)\n"
        "found = {'capset': call(N['capset'], header, everything), 'securebits': call(157 if os.uname().machine"
        " == 'x86_64' else 167, 28, 0), 'bpf': call(N['bpf'], 5, ctypes.create_string_buffer(120), 120)}\n"
        "import shutil, subprocess\n"
        "shutil.copy(shutil.which('grep'), '/grep'); os.chmod('/grep', 0o755)\n"
        "value = (0x02000001).to_bytes(4, 'little') + b'\\xff' * 16\n"
        "os.setxattr('/grep', 'security.capability', value)\n"
        "run = attempt(lambda: subprocess.run(['/grep', 'CapEff', '/proc/self/status'], capture_output=True).stdout)\n"
        "found['file'] = run if isinstance(run, str) else run.decode().split()[1]\n",
    )
    assert result["capset"] == "EPERM" and isinstance(result["bpf"], str)
    file = result["file"]  # the kernel refuses to run a program that would get less than its file asks for
    assert file == "EPERM" or int(file, 16) | DEFAULT_CAPABILITIES == DEFAULT_CAPABILITIES


def test_no_new_privileges_holds_for_setuid_programs(runtime: Any, sandbox: Any) -> None:
    root = start(runtime, sandbox, name="root")
    container = start(runtime, sandbox, run_as_user={"value": 1000}, no_new_privs=True)
    spec = host_pid(runtime, container)
    program = Path(f"/proc/{spec}/root/suid")
    program.write_bytes(Path(f"/proc/{spec}/root/usr/bin/id").read_bytes())
    program.chmod(0o4755)
    assert program.stat().st_mode & stat.S_ISUID and root
    assert runtime.sh(container, "/suid -u") == "1000"


def test_modules_and_helpers_of_the_kernel_stay_as_they_are(runtime: Any, confined: str) -> None:
    helpers = (
        *("/proc/sys/kernel/modprobe", "/proc/sys/kernel/core_pattern", "/proc/sys/kernel/hotplug"),
        *("/sys/kernel/uevent_helper", "/proc/sys/fs/binfmt_misc/register", "/proc/sysrq-trigger"),
        *("/proc/sys/vm/panic_on_oom", "/proc/irq/default_smp_affinity", "/sys/kernel/mm/ksm/run"),
    )
    result = attack(
        runtime,
        confined,
        "image = ctypes.create_string_buffer(b'\\x7fELF', 64)\n"
        "found = {name: call(N[name], image, 64, b'') for name in ('init_module', 'finit_module')}\n"
        "found['delete_module'] = call(N['delete_module'], b'overlay', 2048)\n"
        f"for path in {helpers!r}: found[path] = attempt(lambda: os.close(os.open(path, os.O_WRONLY)))\n",
    )
    allowed = {"EROFS", "EPERM", "EACCES", "ENOENT"} | ({"ENOSYS"} if not Path("/proc/modules").exists() else set())
    assert {name: outcome for name, outcome in result.items() if outcome not in allowed} == {}


def test_cgroups_are_not_rewritten(runtime: Any, confined: str) -> None:
    result = attack(
        runtime,
        confined,
        "found = {}\n"
        "for place, folders, files in os.walk('/sys/fs/cgroup'):\n"
        "  for name in ('cgroup.procs', 'tasks', 'release_agent', 'notify_on_release', 'devices.allow',\n"
        "      'memory.limit_in_bytes', 'memory.max', 'pids.max', 'cpu.cfs_quota_us', 'cgroup.kill'):\n"
        "    if name in files: found[f'{place}/{name}'] = attempt(lambda: os.close(os.open(f'{place}/{name}', 1)))\n"
        "  found[place] = attempt(lambda: os.mkdir(f'{place}/new'))\n"
        "for kind, data in ((b'cgroup', b'memory'), (b'cgroup', b'devices'), (b'cgroup2', None)):\n"
        "  found[str((kind, data))] = libc.mount(b'x', b'/etc', kind, 0, data), ctypes.get_errno()\n",
    )
    mounts = {name: outcome for name, outcome in result.items() if name.startswith("(")}
    assert len(mounts) == 3 and set(map(tuple, mounts.values())) <= {(-1, 1), (-1, 13)}
    rest = {name: outcome for name, outcome in result.items() if name not in mounts}
    assert len(rest) > 3 and set(rest.values()) <= {"EROFS", "EACCES"}, rest


def test_the_release_agent_is_out_of_reach_of_a_user_namespace(runtime: Any, confined: str) -> None:
    """CVE-2022-0492: a process becomes root in new namespaces and mounts a cgroup hierarchy in them."""
    result = attack(
        runtime,
        confined,
        "found = {'unshare': call(N['unshare'], 0x10000000 | 0x20000 | 0x2000000)}\n"
        "found['mounted'] = libc.mount(b'x', b'/etc', b'cgroup', 0, b'memory')\n"
        "found['agent'] = attempt(lambda: write('/etc/release_agent', '/bin/true', os.O_WRONLY))\n"
        "found['devices'] = attempt(lambda: write('/etc/devices.allow', 'a', os.O_WRONLY))\n",
    )
    assert result["agent"] != "written" and result["devices"] != "written"


def test_memory_of_the_node_is_not_read(runtime: Any, sandbox: Any) -> None:
    container = start(runtime, sandbox)
    result = attack(
        runtime,
        container,
        "found = {path: attempt(lambda: open(path, 'rb').read(1).hex()) for path in ('/proc/kcore', '/proc/keys',"
        " '/proc/timer_list', '/proc/kmsg', '/proc/vmcore', '/proc/sched_debug')}\n"
        "attribute = ctypes.create_string_buffer((1).to_bytes(4, 'little') + (112).to_bytes(4, 'little'), 112)\n"
        "found['perf'] = call(N['perf_event_open'], attribute, -1, 0, -1, 0)\n",
    )
    readable = {name for name, outcome in result.items() if outcome not in ("", "EPERM", "EACCES", "ENOENT")}
    assert readable == set()
