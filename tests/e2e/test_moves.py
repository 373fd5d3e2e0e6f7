"""A well-used cluster keeps working after its state directory is copied, renamed or put behind a link."""

import base64
import json
import os
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest
from support import releases
from support.rootless_host import USER, Computer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(900), pytest.mark.needs("newuidmap")]

HISTORIES = ("logs", "store", "backups", "events.jsonl", ".scratch-location")
"""The entries that record the past, and so may mention an old path. The store's current objects are checked apart."""
SLEEP = ["sh", "-c", "trap exit TERM; sleep 900 & wait"]
POD_FILES = ("/claim/rows", "/sub/rows", "/host/rows")
CONTAINER_FILES = ("/rows", "/named/rows", "/anonymous/rows", "/bind/rows", "/device/rows")


class User:
    """Runs commands for one state directory after another, as root or as an ordinary user."""

    def __init__(self, host: Computer, is_root: bool) -> None:
        self.home = host.home
        self.uid = 0 if is_root else USER
        self.state = host.home / "first/state"
        self.used = []
        self.variables = {}
        self.rows = 0
        path = f"PATH={Path(sys.executable).parent}:{os.environ['PATH']}"
        as_root = ["nsenter", "-t", str(host.pid), "-n", "-m", "env", "-i", f"HOME={host.home}", path]
        self.prefix = as_root if is_root else host.as_user

    def run(self, *words, state=None, **options):
        self.used.append(state or self.state)
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        command = [*self.prefix, *variables, f"KNARR_STATE_DIR={state or self.state}", "ctl", *map(str, words)]
        return subprocess.run(command, capture_output=True, text=True, check=False, **options)

    def ctl(self, *words, **options):
        result = self.run(*words, **options)
        assert result.returncode == 0, f"{words}: {result.stdout}{result.stderr}"
        return result.stdout

    def refused(self, *words, **options):
        result = self.run(*words, **options)
        assert result.returncode == 1, f"{words}: {result.stdout}{result.stderr}"
        return result.stdout + result.stderr

    def fill(self, *flags):
        self.ctl("up", *flags)
        socket = self.ctl("env").partition("DOCKER_HOST=unix://")[2].split()[0]
        for name in ("bind", "device", "host"):
            (self.state / name).mkdir()
            os.chown(self.state / name, self.uid, self.uid)
        self.ctl("image", "from-host", "sh", "sleep", "cat", "--tag=tools")
        self.build()
        self.ctl("apply", "-f", "-", input="\n".join(map(json.dumps, objects(self.state))))
        self.ctl("container", "network", "create", "app")
        self.ctl("container", "volume", "create", "-otype=none", "-oo=bind", f"-odevice={self.state}/device", "device")
        mounts = ["-vnamed:/named", "-vdevice:/device", f"-v{self.state}/bind:/bind"]
        mounts.append(f"--mount=type=bind,source={socket},target=/docker.sock")
        self.ctl("container", "run", "-d", "--name=new", "--restart=always", "--network=app", *mounts, "app:1", *SLEEP)
        self.ctl("container", "rename", "new", "web")
        self.ctl("container", "run", "--name=done", "app:1", "sh", "-c", "echo kept >/file; echo logged")
        self.ctl("container", "context")
        self.append()

    def build(self):
        (project := self.home / "project").mkdir(exist_ok=True)
        step = f"RUN --mount=type=cache,target=/cache echo {self.rows} >/cache/file"
        (project / "Dockerfile").write_text(f"FROM tools\nCOPY Dockerfile /\n{step}\nVOLUME /anonymous\n")
        self.ctl("image", "build", "--tag=app:1", project)

    def append(self):
        """Add a row in every kind of storage, and check that the earlier rows are still there."""
        self.rows += 1
        script = ("sh", "-ec", "for file; do echo row >>$file; cat $file; done", "sh")
        for command, files in ((("exec", "db", "--"), POD_FILES), (("container", "exec", "web"), CONTAINER_FILES)):
            until(lambda command=command: self.run(*command, "sh", "-c", ":").returncode == 0, timeout_s=120)
            assert self.ctl(*command, *script, *files) == "row\n" * self.rows * len(files)
        assert self.ctl("container", "logs", "done") == "logged\n"
        assert "kept" in self.ctl("container", "cp", "done:/file", "-")

    def contexts(self):
        """The text of the files in which kubectl and Docker keep their contexts."""
        (docker,) = self.home.glob(".docker/contexts/meta/*/meta.json")
        return (self.home / ".kube/config").read_text() + docker.read_text()


def objects(state):
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
    mounts = [{"name": name, "mountPath": f"/{name}"} for name in ("claim", "host")]
    mounts.append({"name": "claim", "mountPath": "/sub", "subPath": "sub"})
    container = {"name": "db", "image": "app:1", "imagePullPolicy": "Never", "command": SLEEP, "volumeMounts": mounts}
    volumes = [
        {"name": "claim", "persistentVolumeClaim": {"claimName": "db"}},
        {"name": "host", "hostPath": {"path": f"{state}/host"}},
    ]
    specs = {"PersistentVolumeClaim": claim, "Pod": {"containers": [container], "volumes": volumes}}
    return [{"apiVersion": "v1", "kind": kind, "metadata": {"name": "db"}, "spec": specs[kind]} for kind in specs]


def mentions(state, old):
    """Search files and links for the path ``old``. The runtime's records also contain paths in base64."""
    found = []
    for path in state.rglob("*"):
        content = b""
        if path.is_symlink():
            content = bytes(path.readlink())
        elif path.is_file() and path.relative_to(state).parts[0] not in HISTORIES:
            content = path.read_bytes()
            with suppress(ValueError, KeyError, TypeError):
                content += base64.b64decode(json.loads(content)["config"])
        if bytes(old) in content:
            found.append(str(path.relative_to(state)))
    return found


def change_times(top):
    return {path: path.lstat().st_ctime_ns for path in (top, *top.rglob("*"))}


def copy(source, target):
    subprocess.run(["cp", "-a", source, target], check=True)


@pytest.fixture
def user(request):
    with Computer() as host:
        user = User(host, request.param == "root")
        yield user
        for state in dict.fromkeys(reversed(user.used)):
            if (state / "up.json").exists():
                user.run("down", "--purge", state=state)


def long(*values):
    return pytest.param(*values, marks=pytest.mark.long)


@pytest.mark.parametrize(
    ("user", "release", "nodes"),
    [
        ("rootless", "", 1),
        long("root", "", 2),
        long("root", releases.BEFORE_MOVES, 1),
        long("rootless", releases.BEFORE_MOVES, 2),
    ],
    indirect=["user"],
)
def test_a_copy_works_and_leaves_the_original_alone(user, release, nodes):
    original = user.state
    if release:
        user.variables = {"PYTHONPATH": releases.unpack(release, user.home / "release")}
    user.fill(f"--nodes={nodes}")
    installed = user.variables
    user.variables = {"PYTHONPATH": user.home / "another-installation"}
    assert "older than the installed knarr" in user.run("status").stderr
    user.variables = installed
    user.ctl("down")
    assert "config" in mentions(original, original)
    before = change_times(original)

    copy(original.parent, user.home / "second")
    user.state = user.home / "second/state"
    user.variables = {"KUBECONFIG": original / "kubeconfig"}  # as 'ctl env' has set it
    user.ctl("up")
    user.variables = {}
    user.append()
    assert user.ctl("get", "pv", "-o", "jsonpath={..local.path}").startswith(f"{user.state}/")
    user.ctl("down")
    assert mentions(user.state, original) == []

    user.state.rename(user.home / "disk")
    user.state.symlink_to(user.home / "disk")
    user.ctl("up")
    user.append()
    user.build()
    (claim,) = user.state.glob("**/claims/pvc-*/rows")
    user.ctl("delete", "pod/db", "pvc/db")
    until(lambda: not claim.exists(), timeout_s=60)
    user.ctl("down", "--purge")
    assert change_times(original) == before
    assert str(original) in user.contexts() and str(user.state) not in user.contexts()


@pytest.mark.long
@pytest.mark.parametrize("user", ["root", "rootless"], indirect=True)
def test_copies_do_not_disturb_a_running_original_which_is_then_renamed(user):
    original = user.state
    user.fill()
    copy_of_running = user.home / "hot"
    subprocess.run(["cp", "-a", original, copy_of_running], check=False)  # files may vanish meanwhile
    for command in (("delete", "pod/db"), ("get", "pods"), ("status",), ("store", "del", "key"), ("backup", "create")):
        assert f"copied from {original}" in user.refused(*command, state=copy_of_running)
    assert f"ctl --state-dir {original} down" in user.refused("up", state=copy_of_running)
    user.ctl("down", "--purge", state=copy_of_running)
    user.ctl("status")
    user.append()

    renamed = user.home / "é ü"
    original.rename(renamed)
    try:
        assert "moved while it was running" in user.refused("up", state=renamed)
    finally:
        renamed.rename(original)
    user.ctl("down")
    user.state = original.rename(renamed)
    user.ctl("up")
    user.append()
    assert str(original) not in user.contexts() and not original.exists()


@pytest.mark.long
@pytest.mark.parametrize("user", ["rootless"], indirect=True)
def test_the_default_cluster_moves_after_a_logout(user):
    (session := user.home / "session").mkdir()
    os.chown(session, USER, USER)
    user.variables = {"XDG_RUNTIME_DIR": session}
    user.state = original = user.home / ".local/share/knarr"
    user.fill()
    (session / "knarr").rename(session / "gone")
    assert f"its runtime directory {session}/knarr is gone" in user.refused("status")
    assert "is gone" not in user.refused("status")
    user.ctl("enter", "cp", "-a", original, user.home / "disk")
    user.ctl("down", "--purge")
    user.state = user.home / "disk"
    user.ctl("up")
    user.append()
    assert str(session) not in user.contexts()
    assert mentions(user.state / "cri/records", session) == []


@pytest.mark.long
@pytest.mark.parametrize("user", ["root"], indirect=True)
def test_named_clusters_move_with_their_parent(user):
    first = user.home / "first"
    user.variables = {"KNARR_CLUSTERS_DIR": first}
    user.state = first / "kind"
    user.ctl("kind", "create", "cluster")
    user.fill()
    user.ctl("down")
    second = first.rename(user.home / "second")
    user.variables = {"KNARR_CLUSTERS_DIR": second}
    user.state = second / "kind"
    user.ctl("--cluster=kind", "up")
    user.append()
    user.ctl("--context=kind-kind", "get", "pod/db")
    user.ctl("down")
    assert mentions(user.state, first) == []
    user.ctl("kind", "delete", "cluster")
    assert "kind-kind" not in user.contexts() and not first.exists()


@pytest.mark.parametrize("user", ["rootless"], indirect=True)
def test_a_relative_path_with_a_comma_and_quotes_works(user):
    user.state = user.home / 'Doe, Jane\'s "$état"'
    relative = os.path.relpath(user.state, user.ctl("enter", "pwd").strip())
    result = user.run("up", state=relative)
    user.used.remove(relative)
    assert result.returncode == 0, result.stderr
    assert "Healthy" in user.ctl("status")
    assert "Containers: 0" in user.ctl("container", "system", "info")
