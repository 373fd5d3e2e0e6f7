"""An unprivileged user follows the README, with subordinate IDs and with a single ID.

By default knarr is already installed. In the long tests the user installs it with pip, on Debian 12 and 13.
"""

import json
import os
import re
import shutil
import signal
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from support import gateway_api, isolation
from support.rootless_host import PROJECT, ROUTER, USER, Computer
from support.waiting import until
from versions.__main__ import NO_SOURCE
from versions.interpreters import debian_root

from knarr.ctl.local.host.processes import identify

HERE = "here"
ONLY_HERE = "does not apply: the test uses a program of this host"
CURL = "curl -s --fail --retry 90 --retry-all-errors --retry-delay 1 --max-time 10"
STATE = ".local/share/knarr"
READ_LIMITS = """
mounts = [line.split() for line in open("/proc/self/mounts")]
def read(controller, v1, v2):  # as Java and Go do
    if ":memory:" not in open("/proc/self/cgroup").read():
        return open(next(f"{mount[1]}/{v2}" for mount in mounts if mount[2] == "cgroup2")).read().split()[0]
    top = next(mount[1] for mount in mounts if mount[2] == "cgroup" and controller in mount[3].split(","))
    return open(f"{top}/{v1}").read().strip()
print(read("memory", "memory.limit_in_bytes", "memory.max"), read("cpu", "cpu.cfs_quota_us", "cpu.max"))
"""
TOKEN = "/var/run/secrets/kubernetes.io/serviceaccount/token"

pytestmark = [
    pytest.mark.root,
    pytest.mark.serial,
    pytest.mark.timeout(900),
    pytest.mark.needs("newuidmap"),
]


class User(Computer):
    """A host, with helpers for the commands that its user runs."""

    def sh(self, script: str) -> str:
        result = self.run("sh", "-ec", f"cd\n{script}")
        return result.stdout + result.stderr

    def start(self, name: str, program: str, container: dict | None = None, **spec: object) -> None:
        """Create a pod that runs a Python program."""
        first = {"name": "c", "image": "python:host", "command": ["python3", "-c", program], **(container or {})}
        spec = {"containers": [first], "restartPolicy": "Never", "terminationGracePeriodSeconds": 0, **spec}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
        self.run("ctl", "create", "-f", "-", input=json.dumps(pod))

    def output(self, name: str, program: str, container: dict | None = None, **spec: object) -> str:
        """Run a Python program in a pod until it exits, and return its output."""
        self.start(name, program, container, **spec)
        self.ctl(
            "wait", f"pod/{name}", "--for=jsonpath={.status.containerStatuses[0].state.terminated}", "--timeout=90s"
        )
        return self.ctl("logs", name).strip()

    def why(self, name: str) -> str:
        return self.run("ctl", "why", f"pod/{name}", check=False).stdout

    def processes(self) -> list[str]:
        """Return the command lines of the user's processes that refer to this host's home directory."""
        result = subprocess.run(["ps", "-ww", "-o", "args=", "-u", str(USER)], capture_output=True, text=True)
        return [line for line in result.stdout.splitlines() if str(self.home) in line]


class OnDebian(User):
    """A host with a Debian root file system, where the user has the source and the wheels of the dependencies."""

    def __init__(self, has_ids: bool) -> None:
        super().__init__(has_ids=has_ids)
        self._root = debian_root("rootless", "uidmap", "curl")
        project = tomllib.loads((PROJECT / "pyproject.toml").read_text())
        download = [sys.executable, "-m", "pip", "download", "-q"]
        for needed in (project["project"]["dependencies"], project["build-system"]["requires"]):
            argv = [*download, "--only-binary=:all:", "-d", self._root / "wheels", *needed]
            subprocess.run(argv, check=True, env=isolation.with_proxies())

    def _passages(self) -> list[str]:
        shutil.copytree(PROJECT, self.home / "source", symlinks=True, ignore=NO_SOURCE)
        directory = self.directory
        return [
            f"chown -R {USER}:{USER} {self.home}; cd {directory}; mkdir root upper work; cp -r etc upper",
            f"mount -t overlay -o lowerdir={self._root},upperdir=upper,workdir=work debian root; cd root",
            f"mkdir -p .before .{self.home}; mount --bind {self.home} .{self.home}",
            'for place in dev proc sys run; do mount --rbind "/$place" "$place"; done',
            "pivot_root . .before; cd /; umount -l /.before",
        ]

    @property
    def as_user(self) -> list[str]:
        return [*super().as_user, f"PATH={self.home}/venv/bin:/usr/bin"]


@contextmanager
def following_the_readme(user: User) -> Iterator[User]:
    """Run the README's quick start, and ``ctl down`` after the block."""
    block = (PROJECT / "README.md").read_text().partition("```console\n")[2].partition("```")[0]
    commands = re.findall(r"^\$ (.*)", block, re.MULTILINE)
    with user:
        if isinstance(user, OnDebian):
            user.sh("python3 -m venv venv; venv/bin/pip install -q --no-index --find-links /wheels ./source")
        try:
            user.messages = user.sh("\n".join(commands))
            assert "You've hit web" in user.messages
            yield user
            user.ctl("down")
            until(lambda: not user.processes())
        finally:
            user.ctl("down", "--purge")
        assert not (user.home / STATE).exists()


@pytest.fixture(scope="module", params=[HERE, pytest.param("debian", marks=pytest.mark.long)])
def system(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture(scope="module")
def many(system: str) -> Iterator[User]:
    """A user with subordinate ids."""
    with following_the_readme(User() if system == HERE else OnDebian(has_ids=True)) as user:
        yield user


@pytest.fixture(scope="module")
def one(system: str) -> Iterator[User]:
    """A user without subordinate IDs."""
    with following_the_readme(User(has_ids=False) if system == HERE else OnDebian(has_ids=False)) as user:
        yield user


def test_the_readmes_service_responds_on_localhost(many: User, one: User) -> None:
    for user in (many, one):
        assert "You've hit web" in user.sh(f"{CURL} localhost:8080")


def test_the_url_of_a_route_has_the_forwarded_port(many: User) -> None:
    rule = {"backendRefs": [gateway_api.backend("web", 8080)]}
    routes = [gateway_api.route("shop", rule), gateway_api.route("named", rule, hostnames=["shop.localhost"])]
    manifests = "\n".join(map(json.dumps, [*gateway_api.crds(), gateway_api.gateway(), *routes]))
    many.run("ctl", "apply", "--server-side", "-f", "-", input=manifests)
    url = many.ctl("url", "httproute/shop", "--timeout=90s").strip()
    assert re.fullmatch(r"http://127\.0\.0\.1:3\d{4}", url) and "You've hit web" in many.sh(f"curl -s {url}")
    assert many.ctl("url", "httproute/named") == "http://shop.localhost:20080\n"
    assert "is accepted by Gateway main" in many.ctl("why", "httproute/shop")
    many.ctl("delete", "gateway/main")


def test_the_url_of_a_cluster_ip_works_after_the_command_has_exited(many: User) -> None:
    many.ctl("expose", "deployment/web", "--name=inner", "--port=80", "--target-port=8080")
    assert "run 'ctl url service/inner'" in many.ctl("describe", "service/inner")
    url = many.ctl("url", "service/inner", "--timeout=90s").strip()
    assert re.fullmatch(r"http://127\.0\.0\.1:\d+", url) and "You've hit web" in many.sh(f"{CURL} {url}")
    assert many.ctl("url", "service/inner").strip() == url and url in many.ctl("describe", "service/inner")
    many.ctl("delete", "service/inner")


def test_the_rootless_limitations_are_reported_once(many: User, one: User) -> None:
    assert "runs without root" in many.messages and "Limits are best effort" in many.messages
    assert "one user ID" in one.messages and "one user ID" not in many.messages
    assert "--no-id-emulation" in one.messages and "emulate" not in many.messages
    assert "note:" not in one.sh("ctl up; ctl status")


def test_status_shows_the_port_forwarder(one: User) -> None:
    assert ["forwarder", "Healthy"] in [line.split()[:2] for line in one.ctl("status").splitlines()]


def test_a_command_in_the_namespaces_reaches_a_pods_address(one: User) -> None:
    one.ctl("rollout", "status", "deployment/web", "--timeout=90s")
    address = one.ctl("get", "pods", "-l", "app=web", "-o", "jsonpath={.items[0].status.podIP}")
    assert "You've hit web" in one.sh(f"ctl enter {CURL} {address}:8080")
    assert one.run("ctl", "enter", "sh", "-c", "exit 7", check=False).returncode == 7


def test_a_pod_has_its_user_and_reads_its_volumes(many: User, one: User) -> None:
    program = f"import os; open('{TOKEN}'); open('/dev/stdout', 'w'); print(os.getuid(), os.getgid(), *os.getgroups())"
    context = {"runAsUser": 1000, "runAsGroup": 3000, "fsGroup": 2000}
    assert many.output("user", program, securityContext=context) == "1000 3000 2000 3000"
    assert one.output("user", program, securityContext=context) == "1000 3000 2000 3000"


def test_a_host_path_that_needs_root_is_kept_in_the_state_directory(one: User) -> None:
    container = {"name": "c", "image": "python:host", "command": ["python3", "-c", "open('/data/rows', 'w')"]}
    container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
    spec = {"containers": [container], "volumes": [{"name": "data", "hostPath": {"path": "/usr/node-data"}}]}
    one.ctl("run", "kept", "--image=python:host", "--restart=Never", f"--overrides={json.dumps({'spec': spec})}")
    one.ctl("wait", "pod/kept", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=90s")
    until(lambda: "kubelet/host-paths/usr+node-data" in one.ctl("describe", "pod/kept"), "the event")
    one.ctl("delete", "pod/kept")


def test_a_quiet_start_prints_nothing_routine(one: User) -> None:
    assert "already up" not in one.ctl("up", "--quiet")


def test_a_pods_token_is_in_memory(one: User) -> None:
    program = "print(*(line.split()[2] for line in open('/proc/mounts') if '/serviceaccount ' in line))"
    assert one.output("token", program) == "tmpfs"


CHANGES_OF_USER = """
import ctypes, os, signal, subprocess, sys, threading

def show(name):
    print(name, os.getresuid(), os.getresgid(), os.stat("/data").st_uid == os.geteuid(), flush=True)

def show_after_exec(name):
    os.execv(sys.executable, ["python3", "-c", f"import os; print('{name}', os.getresuid(), os.getresgid())"])

def drop():
    os.chown("/data", 999, 998), os.setgroups([998]), os.setgid(998), os.setuid(999)

def daemon():
    os.seteuid(5), os.seteuid(0), drop(), show("daemon")
    try:
        os.seteuid(0)
    except OSError:
        print("cannot become root again", flush=True)

def with_threads():
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    drop()
    signal.signal(signal.SIGUSR1, lambda *_: print("signal", flush=True))
    signal.raise_signal(signal.SIGUSR1), signal.raise_signal(signal.SIGSTOP), show_after_exec("with threads")

def exec_in_a_thread():
    threading.Thread(target=lambda: (drop(), show_after_exec("in a thread"))).start()
    threading.Event().wait()

def exec_in_a_later_thread():
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    os.setuid(6)
    again = ["python3", "-c", "import os; os.setuid(6); print('again', os.getuid())"]
    threading.Thread(target=os.execv, args=(sys.executable, again)).start()
    threading.Event().wait()

def user_before_group():
    libc, header, sets = ctypes.CDLL(None), (ctypes.c_uint * 2)(0x20080522, 0), (ctypes.c_uint * 6)()
    libc.prctl(8, 1, 0, 0, 0), libc.capget(header, sets), os.setresuid(7, 7, 7), libc.capset(header, sets)
    os.setresgid(8, 8, 8), show_after_exec("user before group")

def group_before_fork():
    os.setgid(3), subprocess.run([sys.executable, "-c", "import os; print(os.getuid(), os.getgid())"], user=4)

os.makedirs("/data", exist_ok=True)
for scenario in daemon, with_threads, exec_in_a_thread, exec_in_a_later_thread, user_before_group, group_before_fork:
    if not (pid := os.fork()):
        scenario(), os._exit(0)
    while os.WIFSTOPPED(status := os.waitpid(pid, os.WUNTRACED)[1]):
        print("stopped", flush=True), os.kill(pid, signal.SIGCONT)
    assert status == 0
print("root", os.getuid())
"""


def test_with_one_id_programs_change_their_user_as_with_subordinate_ids(many: User, one: User) -> None:
    python = ("python3", "-c", CHANGES_OF_USER)
    expected = many.ctl("container", "run", "--rm", "python:host", *python)
    assert expected.startswith("daemon (999, 999, 999) (998, 998, 998) True\n") and expected.endswith("4 3\nroot 0\n")
    assert one.ctl("container", "run", "--rm", "python:host", *python) == expected
    assert one.output("changes", CHANGES_OF_USER) == expected.strip()
    one.ctl(
        "container", "run", "-d", "--name=idle", "-u5", "python:host", "python3", "-c", "import time; time.sleep(999)"
    )
    assert one.ctl("container", "exec", "-u0", "idle", *python) == expected
    one.ctl("container", "rm", "-f", "idle")
    dockerfile = f"FROM python:host\nRUN {json.dumps(python)}"
    result = one.run("ctl", "image", "build", "-", input=dockerfile)
    assert expected in result.stdout + result.stderr and "lost" not in result.stdout + result.stderr


def test_with_one_id_generated_set_id_calls_have_the_kernels_results(many: User, one: User) -> None:
    program = (Path(__file__).parents[1] / "support/set_id_sequences.py").read_text()
    run = ("container", "run", "--rm", "python:host", "python3", "-c", program)
    expected = many.ctl(*run).splitlines()
    assert len(expected) > 1000 and any("EPERM" in line for line in expected)
    assert one.ctl(*run).splitlines() == expected


@pytest.mark.needs("gosu", "setpriv")
@pytest.mark.parametrize("tool", ["gosu 999:998", "setpriv --reuid 999 --regid 998 --clear-groups --bounding-set=-all"])
def test_with_one_id_an_entrypoint_restarts_itself_as_another_user(one: User, system: str, tool: str) -> None:
    if system != HERE:
        pytest.skip(ONLY_HERE)
    program = shutil.which(tool.split()[0])
    one.ctl("image", "from-host", program, "sh", "id", "chown", "stat", "--tag", "entrypoint:1")
    script = f'if [ "$(id -u)" = 0 ]; then chown 999 /; exec {tool} sh -ec "$0"; fi'
    script += "; echo $$ $(id -u) $(id -g) $(stat -c %u /)"
    assert one.ctl("container", "run", "--rm", "entrypoint:1", "sh", "-ec", script, script) == "1 999 998 999\n"


CAPABILITIES_AFTER_A_CHANGE = """
import ctypes, os, sys, threading

SHOW = "print(*(line for line in open('/proc/self/status') if line.startswith('Cap')), sep='', end='', flush=True)"
WRITE = "import os; os.system('echo written >/proc/$PPID/fd/1')"

def daemon():
    os.setgid(999), os.setuid(999), exec(SHOW)

def like_gosu():
    threading.Thread(target=threading.Event().wait, daemon=True).start()
    os.setgid(999), os.setuid(999), os.execv(sys.executable, ["python3", "-c", f"{SHOW}; {WRITE}"])

def without_a_bounding_capability():
    ctypes.CDLL(None).prctl(24, 0, 0, 0, 0), like_gosu()

def with_securebits():
    ctypes.CDLL(None).prctl(28, 4, 0, 0, 0), daemon()

for scenario in daemon, like_gosu, without_a_bounding_capability, with_securebits:
    reader, writer = os.pipe()
    os.fchmod(writer, 0o666)
    if not os.fork():
        os.dup2(writer, 1), scenario(), os._exit(0)
    os.close(writer), print(scenario.__name__, open(reader).read(), flush=True), os.wait()
"""


def test_with_one_id_a_change_of_the_user_leaves_the_same_capabilities(many: User, one: User) -> None:
    run = ("container", "run", "--rm", "python:host", "python3", "-c", CAPABILITIES_AFTER_A_CHANGE)
    expected = many.ctl(*run)
    assert expected.count("written") == 2 and expected.count("CapPrm:\t0000000000000000") == 3
    assert one.ctl(*run) == expected


def test_ids_are_not_emulated_with_subordinate_ids(many: User) -> None:
    program = (
        "import os; os.chown('/', 7, 8); print(os.stat('/')[4:6], 'Seccomp:\\t0' in open('/proc/1/status').read())"
    )
    assert many.output("real", program) == "(7, 8) True"


SET_ACL = """
import os, struct
entries = [(1, 6, -1), (2, 6, 5), (4, 4, -1), (16, 6, -1), (32, 4, -1)]
acl = struct.pack("<I", 2) + b"".join(struct.pack("<HHi", *entry) for entry in entries)
try:
    os.setxattr("/tmp", "system.posix_acl_access", acl)
except OSError as err:
    raise SystemExit(f"setfacl: /tmp: {err.strerror}")
"""


@pytest.mark.needs("docker")
def test_a_failure_due_to_one_id_is_explained(many: User, one: User, system: str) -> None:
    python = ("python3", "-c", SET_ACL)
    cause = "/etc/subuid"
    run = ("ctl", "container", "run", "--name=owner", "python:host", *python)
    assert cause in one.run(*run, check=False).stderr and cause not in many.run(*run).stderr
    assert cause in one.run("ctl", "why", "container/owner", check=False).stdout
    dockerfile = f"FROM python:host\nRUN {json.dumps(python)}"
    assert cause in one.run("ctl", "image", "build", "-", input=dockerfile, check=False).stderr
    if system == HERE:
        docker = one.run("sh", "-c", 'eval "$(ctl env)"; docker build -', input=dockerfile, check=False)
        assert cause in docker.stderr
    for user in (many, one):
        user.ctl("container", "rm", "owner")


def test_why_names_the_owner_of_a_denied_file(many: User, one: User) -> None:
    program = "import os; os.mkdir('/db'); os.chown('/db', 7, 8)"
    for user in (many, one):
        dockerfile = f"FROM python:host\nRUN {json.dumps(['python3', '-c', program])}"
        user.run("ctl", "image", "build", "--tag=denied", "-", input=dockerfile)
        run = ("ctl", "container", "run", "--name=denied", "--user=5", "denied")
        user.run(*run, "python3", "-c", "open('/db/table', 'w')", check=False)
        said = " ".join(user.run("ctl", "why", "container/denied", check=False).stdout.split())
        assert "runs as user 5" in said and "owner 7:8" in said and "subordinate" not in said
        user.ctl("container", "rm", "denied")


def test_with_one_id_an_exec_opens_the_proc_files_of_its_own_user(one: User) -> None:
    idle = ("python3", "-c", "import time; time.sleep(999)")
    one.ctl("container", "run", "-d", "--name=hooked", "-u5:6", "python:host", *idle)
    hook = ("python3", "-c", "import os; print(os.getuid(), os.getgid()); open('/proc/1/fd/1', 'w')")
    assert one.ctl("container", "exec", "hooked", *hook) == "5 6\n"
    other = one.run("ctl", "container", "exec", "-u7:6", "hooked", *hook, check=False)
    assert other.stdout == "7 6\n" and "PermissionError" in other.stderr
    one.ctl("container", "rm", "-f", "hooked")


def test_chown_needs_its_capability(many: User, one: User) -> None:
    run = ("ctl", "container", "run", "--rm", "--cap-drop=CHOWN", "python:host", "python3", "-c")
    for user in (many, one):
        errors = user.run(*run, "import os; os.chown('/tmp', 999, 999)", check=False).stderr
        assert "Operation not permitted" in errors and "subordinate" not in errors


def test_a_private_key_that_the_fs_group_may_read_belongs_to_root(many: User, one: User) -> None:
    """PostgreSQL requires this."""
    program = "import os; key = os.fstat(os.open('/tls/key', os.O_RDONLY)); print(key.st_uid, oct(key.st_mode)[-3:])"
    container = {"volumeMounts": [{"name": "tls", "mountPath": "/tls"}]}
    volumes = [{"name": "tls", "secret": {"secretName": "tls", "defaultMode": 0o600}}]
    context = {"runAsUser": 999, "fsGroup": 999}
    for user in (many, one):
        user.ctl("create", "secret", "generic", "tls", "--from-literal=key=x")
        assert user.output("key", program, container, volumes=volumes, securityContext=context) == "0 640"


def test_why_suggests_keep_id_for_a_failed_chmod_on_a_bind_mount(many: User) -> None:
    run = ("ctl", "container", "run", "--name=mode", "-u1000", f"--volume={many.home}/pgdata:/data", "python:host")
    many.run(*run, "python3", "-c", "import os; os.chmod('/data', 0o700)", check=False)
    explanation = many.run("ctl", "why", "container/mode", check=False).stdout
    assert "/data" in explanation and "ctl up --keep-id" in explanation
    many.ctl("container", "rm", "mode")


def test_a_ulimit_above_the_users_own_is_lowered_with_a_warning(one: User) -> None:
    program = "import resource; print(*resource.getrlimit(resource.RLIMIT_NOFILE))"
    run = ("ctl", "container", "run", "--rm", "--ulimit=core=0", "--ulimit=nofile=-1", "--ulimit=memlock=-1")
    result = one.run(*run, "python:host", "python3", "-c", program)
    ceiling = one.sh("ulimit -Hn").strip()
    assert result.stdout.split() == [ceiling, ceiling]
    assert f"nofile=-1:-1 was lowered to {ceiling}" in result.stderr and "core" not in result.stderr


def test_a_limit_without_an_effect_causes_a_warning(one: User) -> None:
    is_enforced = one.ctl("container", "system", "info", "--format={{.PidsLimit}}").strip() == "true"
    run = ("ctl", "container", "run", "--rm", "--pids-limit=50")
    warnings = one.run(*run, "python:host", "python3", "-V").stderr
    assert ("--pids-limit (PidsLimit) has no effect" in warnings) != is_enforced


def test_a_bind_source_that_cannot_be_created_is_named(one: User) -> None:
    run = ("ctl", "container", "run", "--rm", "--volume=/usr/no-such-shop/data:/data", "python:host", "python3")
    assert "mount source path '/usr/no-such-shop/data' for /data" in one.run(*run, check=False).stderr


@pytest.mark.long
def test_id_emulation_can_be_turned_off() -> None:
    with User(has_ids=False) as user:
        try:
            assert "emulates" not in user.sh("ctl up --no-id-emulation; ctl image from-host chown --tag chown:1")
            result = user.run("ctl", "container", "run", "--rm", "chown:1", "chown", "7", "/", check=False)
            assert result.returncode == 1 and "/etc/subuid" in result.stderr
            user.sh("ctl down; ctl up --id-emulation; ctl container run --rm chown:1 chown 7 /")
        finally:
            user.ctl("down", "--purge")


def test_an_unmapped_uid_is_rejected_with_a_remedy(many: User) -> None:
    many.start("beyond", "", securityContext={"runAsUser": 1_000_000})
    until(lambda: "/etc/subuid" in many.why("beyond"))


def test_a_pod_with_a_user_namespace_gets_a_range_of_subordinate_ids(many: User, one: User) -> None:
    program = f"open('{TOKEN}'); open('/usr/new', 'w'); print(*open('/proc/self/uid_map').read().split())"
    context = {"runAsUser": 0}  # the token's file is for this user alone
    assert many.output("first", program, hostUsers=False, securityContext=context) == "0 1 65536"
    assert many.output("second", program, hostUsers=False, securityContext=context) == "0 65537 65536"
    one.start("first", program, hostUsers=False)
    until(lambda: "/etc/subuid" in one.why("first"))


def test_a_container_above_its_memory_limit_is_killed(one: User) -> None:
    limits = {"resources": {"limits": {"memory": "60Mi"}}}
    one.start("modest", "import time; data = b'x' * 20_000_000; time.sleep(999)", limits)
    one.output("greedy", "import time; data = b'x' * 100_000_000; time.sleep(999)", limits)
    pods = one.ctl("get", "pods")
    assert re.search(r"greedy +0/1 +OOMKilled", pods) and not re.search("modest.*OOMKilled", pods)
    said = " ".join(one.why("greedy").split())
    assert "knarr, which enforces" in said


def test_a_pod_can_read_its_limits(many: User, one: User) -> None:
    container = {"resources": {"limits": {"memory": "60Mi", "cpu": "500m"}}, "securityContext": {"runAsUser": 1000}}
    for user in (many, one):
        assert user.output("reader", READ_LIMITS, container) == f"{60 << 20} 50000"


def test_a_docker_container_can_read_a_new_limit_and_is_killed_above_it(one: User) -> None:
    one.ctl("container", "run", "-d", "--name=greedy", "python:host", "python3", "-c", "import time; time.sleep(999)")
    one.ctl("container", "update", "-m60m", "--memory-swap=60m", "--cpus=0.5", "greedy")
    assert one.ctl("container", "exec", "greedy", "python3", "-c", READ_LIMITS).split() == [str(60 << 20), "50000"]
    one.ctl("container", "rm", "-f", "greedy")
    python = ("python3", "-c", "import time; data = b'x' * 100_000_000; time.sleep(999)")
    one.run("ctl", "container", "run", "--name=greedy", "-m60m", "python:host", *python, check=False)
    assert "knarr enforces" in " ".join(one.run("ctl", "why", "container/greedy", check=False).stdout.split())
    one.ctl("container", "rm", "greedy")


def test_the_containers_of_a_pod_share_its_memory_limit(one: User) -> None:
    def holding(name: str, size: int) -> dict[str, object]:
        program = f"import time; data = b'x' * {size}; time.sleep(999)"
        return {"name": name, "image": "python:host", "command": ["python3", "-c", program]}

    containers = [holding("c", 60_000_000), holding("small", 40_000_000)]
    one.output("shared", "", containers=containers, resources={"limits": {"memory": "90Mi"}})
    assert re.search(r"shared +1/2 +OOMKilled", one.ctl("get", "pods"))


def test_no_process_outlives_a_host_pid_container(one: User) -> None:
    program = "import os, time\nif pid := os.fork(): print(pid)\nelse: os.setsid(); time.sleep(999)"
    orphan = one.output("host", program, hostPID=True, hostNetwork=True)
    until(lambda: not Path("/proc", orphan).exists())


def test_exec_and_debug_work_in_a_host_pid_pod(many: User) -> None:
    many.start("shared", "import time; time.sleep(999)", hostPID=True)
    many.ctl("wait", "pod/shared", "--for=condition=Ready", "--timeout=90s")
    command = ["--", "python3", "-c", "import os; print(os.readlink('/proc/self/ns/pid'))"]
    host_namespace = f"{Path('/proc/self/ns/pid').readlink()}\n"
    assert many.ctl("exec", "shared", *command) == host_namespace
    many.ctl("debug", "shared", "--image=python:host", "--target=c", "-c", "debugger", *command)
    until(lambda: many.run("ctl", "logs", "shared", "-c", "debugger", check=False).stdout == host_namespace)


def test_a_build_removes_directories_of_lower_layers_and_gives_files_to_any_user(many: User, one: User) -> None:
    steps = [
        "import os; os.makedirs('/a/b'); open('/a/b/old', 'w')",
        "import os, shutil; shutil.rmtree('/a'); os.makedirs('/a/new')",
        "import os; print('has', os.listdir('/a'), os.stat('/app').st_uid)",
    ]
    lines = [
        "FROM python:host",
        "COPY --chown=77 app.py /app",
        *(f"RUN {json.dumps(['python3', '-c', step])}" for step in steps),
    ]
    for user in (many, one):
        result = user.run("sh", "-c", 'ctl image build -f - "$(ctl example)"', input="\n".join(lines))
        assert "has ['new'] 77" in result.stdout + result.stderr


def test_a_container_of_the_engine_publishes_a_port_and_pauses(many: User) -> None:
    many.sh("ctl container run -d --name web -p 8081:8080 kubia:v1")
    assert "You've hit" in many.sh('curl -s "$(ctl url container/web --timeout=90s)"')
    assert many.ctl("url", "web") == many.ctl("url", "service/web") != many.ctl("url", "container/web")
    many.ctl("container", "rename", "web", "other")
    assert many.ctl("url", "other") == many.ctl("url", "container/other")
    assert "no Service, Ingress or container is named absent" in many.run("ctl", "url", "absent", check=False).stderr
    many.sh("ctl container rename other web; ctl container pause web")
    assert many.run("curl", "-s", "--max-time", "1", "localhost:8081", check=False).returncode
    assert "You've hit" in many.sh(f"ctl container unpause web; {CURL} localhost:8081; ctl container rm -f web")


@pytest.mark.needs("docker")
def test_docker_runs_a_container(one: User, system: str) -> None:
    if system != HERE:
        pytest.skip(ONLY_HERE)
    script = """eval "$(ctl env)"; docker -H "${DOCKER_HOST:?}" run --rm -u 33 python:host python3 -c '%s'"""
    assert one.sh(script % "import os; print(os.getuid())").startswith("33\n")


def test_the_engine_reports_the_cgroup_version_of_the_host(one: User) -> None:
    is_v2 = Path("/sys/fs/cgroup/cgroup.controllers").exists()
    version = one.ctl("container", "system", "info", "--format={{.CgroupVersion}}")
    assert version == ("2\n" if is_v2 else "1\n")


def test_a_container_joins_the_namespaces_of_another(one: User) -> None:
    run = ("container", "run", "--pull=never")
    python = ("python:host", "python3", "-c")
    one.ctl(*run, "-d", "--name=donor", "--ipc=shareable", *python, "import time; time.sleep(601)")
    show = "import os; print(os.readlink('/proc/self/ns/ipc'), open('/proc/1/cmdline').read())"
    expected = one.ctl("container", "exec", "donor", "python3", "-c", show)
    assert one.ctl(*run, "--rm", "--pid=container:donor", "--ipc=container:donor", *python, show) == expected
    one.ctl("container", "rm", "-f", "donor")


@pytest.mark.long
def test_the_demo_and_a_python_api_cluster_run_alongside_the_users_cluster(one: User) -> None:
    assert "All 10 steps passed" in one.sh("ctl demo")
    program = "import knarr\nwith knarr.Cluster(nodes=2) as cluster: print(len(cluster.get('nodes')['items']))"
    assert one.run("python", "-c", program).stdout == "2\n"


def test_the_cluster_survives_a_killed_namespace_keeper(one: User) -> None:
    keeper = json.loads((one.home / STATE / "rootless.json").read_text())["pid"]
    assert str(one.home).encode() in Path(f"/proc/{keeper}/cmdline").read_bytes()
    os.kill(keeper, signal.SIGKILL)
    until(lambda: not any("knarr.ctl.outside" in line for line in one.processes()))
    assert "already up" in one.ctl("up")
    assert "You've hit web" in one.sh(f"{CURL} localhost:8080")


def test_a_cluster_whose_sockets_were_removed_restarts_without_its_old_processes(one: User) -> None:
    pids = re.findall(r'"pid": ([1-9]\d+)', one.sh("ctl cri inspect $(ctl cri ps -q)"))
    before = [process for pid in pids if (process := identify(int(pid)))]  # a pid alone may be reused
    one.sh(f"rm -r {STATE}/run; ctl up")
    assert before and "You've hit web" in one.sh(f"{CURL} localhost:8080")
    assert not any(process.alive() for process in before)


def test_root_is_refused_access_to_the_users_cluster(one: User) -> None:
    ctl = ["nsenter", "-t", str(one.pid), "-n", sys.executable, "-m", "knarr.ctl", f"--state-dir={one.home / STATE}"]
    result = subprocess.run([*ctl, "down"], capture_output=True, text=True, check=False)
    assert result.returncode == 1 and "use it as its user" in result.stderr


@pytest.mark.needs("busybox")
def test_a_rootless_host_joins_a_rootful_cluster_and_their_pods_reach_each_other() -> None:
    with User() as user:
        other = user.hold(["nsenter", "-t", str(user.world), "-n", "unshare", "--mount"], "mount -t tmpfs run /run")
        root_ctl = [
            "nsenter",
            "-t",
            str(other),
            "-n",
            "-m",
            sys.executable,
            "-m",
            "ctl",
            f"--state-dir={user.directory}/x",
        ]

        def ctl(*args: str) -> str:
            return subprocess.run([*root_ctl, *args], stdout=subprocess.PIPE, text=True, check=True).stdout

        try:
            ctl("up", "--node-name=root", f"--node-ip={ROUTER}")
            user.sh(f"{ctl('token', 'create').strip()} --node-name=user")
            ctl("image", "from-host", "busybox", "--tag", "busybox:host")
            user.ctl("image", "from-host", "busybox", "--tag", "busybox:host")
            assert ctl("get", "nodes", "-l", "knarr.dev/rootless", "-o", "name") == "node/user\n"
            for node in ("root", "user"):
                overrides = json.dumps({"spec": {"nodeName": node, "terminationGracePeriodSeconds": 0}})
                script = "busybox seq 20000 >/large; exec busybox httpd -f -p 8000 -h /"  # the file needs many packets
                server = ["--command", "--", "busybox", "sh", "-c", script]
                ctl("run", node, "--image=busybox:host", "--restart=Never", f"--overrides={overrides}", *server)
            ctl("wait", "pod/root", "pod/user", "--for=condition=Ready", "--timeout=90s")
            for client, server in (("root", "user"), ("user", "root")):
                address = ctl("get", "pod", server, "-o", "jsonpath={.status.podIP}")
                get = f"busybox timeout 5 busybox wget -qO- http://{address}:8000/large | busybox grep -x 20000"
                call = [*root_ctl, "exec", client, "--", "busybox", "sh", "-c", get]
                until(lambda call=call: not subprocess.run(call, check=False).returncode)
            user.ctl("leave")
            until(lambda: not user.processes())
        finally:
            user.ctl("down", "--purge")
            ctl("down", "--purge")
