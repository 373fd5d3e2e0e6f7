"""One host is upgraded from the previous release while it runs, and from older ones after ``ctl down``."""

import json
import subprocess
from functools import partial

import pytest
from support import releases
from support.builds.runner import BUILDX
from support.machines import Machines
from support.rootless_host import Computer
from support.waiting import until
from support.web_pods import start_web

pytestmark = [pytest.mark.root, pytest.mark.serial, pytest.mark.timeout(600)]

COUNTER = "echo v >>/data/f; echo l >>/f; cat /data/f /f | xargs; exec httpd -f -h /data"
"""Each start adds a line to a volume and to the writable layer."""
WEB = (
    "--restart=always",
    "--stop-timeout=0",
    "-p8080:80",
    "-vdata:/data",
    "--tmpfs=/t",
    "busybox",
    "sh",
    "-c",
    COUNTER,
)
LOGINS = {
    "apiVersion": "apiextensions.k8s.io/v1",
    "kind": "CustomResourceDefinition",
    "metadata": {"name": "logins.example.com"},
    "spec": {
        "group": "example.com",
        "scope": "Namespaced",
        "names": {"plural": "logins", "kind": "Login"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": {
            "type": "object", "properties": {"user": {"type": "string", "pattern": "^(?!admin)"}},
        }}}],
    },
}  # fmt: skip


@pytest.fixture(scope="module")
def previous(tmp_path_factory):
    return releases.unpack(releases.PREVIOUS, tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module")
def before_engine(tmp_path_factory):
    tree = releases.unpack(releases.BEFORE_ENGINE, tmp_path_factory.mktemp("release"))
    (tree / "knarr-0.1.0.dist-info").mkdir()  # this release reads its version from there
    (tree / "knarr-0.1.0.dist-info/METADATA").write_text("Name: knarr\nVersion: 0.1.0\n")
    return tree


@pytest.fixture
def host():
    with Machines(1) as (machine,):
        yield machine
        machine.run("ctl", "down", "--purge", check=False)  # removing the machine would leave its cgroups behind


@pytest.fixture
def rootless():
    with Computer(has_ids=False) as computer:
        yield computer
        computer.run("ctl", "down", "--purge", check=False)


def ctl_of(release, host, *args):
    return host.run("env", f"PYTHONPATH={release}", "ctl", *args).stdout


def wait_for_starts(host, count):
    """Wait until the container web has started ``count`` times with all its data, and serves its port."""
    page = ("curl", "--silent", "--max-time", "2", "127.0.0.1:8080/f")
    until(lambda: host.run(*page, check=False).stdout == "v\n" * count, timeout_s=60)


def fill(host, old):
    """Start a cluster with the pod web and the container web."""
    old("up")
    start_web(host.state_dir, old, "hello")
    old("image", "from-host", "busybox", "--tag", "busybox")
    old("container", "network", "create", "--label=kept=yes", "back")
    old("container", "run", "-d", "--name=web", "--network=back", *WEB)


def pid_files(host):
    return {path.name: path.read_text() for path in (host.state_dir / "run").glob("*.pid")}


def test_the_previous_release_is_upgraded_while_it_runs_and_comes_back_from_a_backup(host, previous, tmp_path):
    old = partial(ctl_of, previous, host)
    fill(host, old)
    old("backup", "create", "--full", str(tmp_path / "backup"))  # it restarts the container
    wait_for_starts(host, 2)
    old("rollout", "status", "daemonset/web", "--timeout=120s")
    until(lambda: "Running" in old("get", "pods"), timeout_s=60)
    pod = old("get", "pods", "-o", "name").strip()
    identity = ("get", pod, "-o", "jsonpath={.status.containerStatuses[0].containerID}")
    before = old(*identity)
    address = old("get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")

    assert "upgraded to" in host.ctl("upgrade")
    assert host.ctl("upgrade").startswith("nothing to do") and host.ctl(*identity) == before
    assert host.ctl("exec", pod, "--", "busybox", "cat", "/w/index.html") == "hello\n"
    assert host.run("curl", "--silent", "--retry", "5", "--retry-all-errors", address).stdout == "hello\n"
    assert host.ctl("container", "exec", "web", "cat", "/f") == "l\n" * 2
    host.ctl("container", "restart", "web")
    wait_for_starts(host, 3)

    host.ctl("down", "--purge")
    old("backup", "restore", str(tmp_path / "backup"))
    old("up")
    assert old("container", "run", "--rm", "--pull=never", "-vdata:/data", "busybox", "cat", "/data/f") == "v\n"
    old("rollout", "status", "daemonset/web", "--timeout=120s")


@pytest.mark.parametrize(
    "commit",
    [
        releases.WITH_ENGINE,
        *(
            pytest.param(commit, marks=pytest.mark.long)
            for commit in (
                releases.WITH_SNAPSHOTS,
                releases.WITH_KIND,
                releases.BEFORE_RECORDED_OWNERS,
                releases.BEFORE_ENFORCED_MODES,
            )
        ),
    ],
)
def test_an_older_cluster_is_refused_until_it_is_stopped_and_keeps_its_data(commit, tmp_path):
    with Machines(2) as (host, other):
        try:
            old = partial(ctl_of, releases.unpack(commit, tmp_path), host)
            fill(host, old)
            join = old("token", "create").split()[1:]
            before = pid_files(host)
            for command in (("upgrade",), ("upgrade", "--force"), ("up",)):
                assert "run 'ctl down' and then 'ctl up'" in host.refused(*command)
            assert "run 'ctl down' on every host" in other.refused(*join)
            assert pid_files(host) == before != {} and not (other.state_dir / "up.json").exists()
            wait_for_starts(host, 1)

            assert "cannot" not in host.ctl("down")
            assert not (host.state_dir / "run").exists()
            host.ctl("up")
            wait_for_starts(host, 2)
            assert host.ctl("container", "exec", "web", "cat", "/f") == "l\n" * 2
            assert host.ctl("container", "network", "inspect", "-f", "{{.Labels.kept}}", "back") == "yes\n"
            host.ctl("rollout", "status", "daemonset/web", "--timeout=120s")
        finally:
            host.run("ctl", "down", "--purge", check=False)


def test_the_containers_of_the_first_format_are_stopped_in_order_and_keep_their_data(host, before_engine):
    old = partial(ctl_of, before_engine, host)
    old("image", "from-host", "busybox", "--tag", "busybox")
    old("container", "run", "-d", "--name=first", *WEB)
    old("container", "rename", "first", "web")
    old("container", "create", "--name=made", "busybox", "echo", "made")
    orderly = "trap 'echo flushed; exit' TERM; echo ready; sleep 600 & wait"
    old("container", "run", "-d", "--name=db", "busybox", "sh", "-c", orderly)
    until(lambda: old("container", "logs", "db") == "ready\n")
    assert "run 'ctl down' and then 'ctl up'" in host.refused("upgrade")
    wait_for_starts(host, 1)

    host.ctl("down")
    assert host.ctl("container", "start", "-a", "made") == "made\n"
    assert host.ctl("container", "logs", "db") == "ready\nflushed\n"
    host.ctl("container", "start", "web")
    wait_for_starts(host, 2)
    assert host.ctl("container", "exec", "web", "cat", "/f") == "l\n" * 2
    assert host.ctl("container", "port", "web") == "80/tcp -> 0.0.0.0:8080\n"
    assert not (host.state_dir / "pki").exists()


def test_up_after_an_install_reports_what_changed(host, before_engine):
    old = partial(ctl_of, before_engine, host)
    manifest = host.state_dir / "manifest.json"
    old("up")
    manifest.write_text(json.dumps(LOGINS))
    old("apply", "-f", str(manifest))
    old("wait", "--for=condition=Established", "crd/logins.example.com")
    host.ctl("down")
    output = host.ctl("up")
    assert all(text in output for text in ("ctl env", "--registry-pushes", "view, edit and admin", "RE2"))
    assert "RE2" not in host.ctl("up")
    login = {"apiVersion": "example.com/v1", "kind": "Login", "metadata": {"name": "a"}, "user": "admin"}
    manifest.write_text(json.dumps(login))
    assert "the pattern '^(?!admin)' of user is not enforced" in host.run("ctl", "create", "-f", str(manifest)).stderr


@pytest.mark.skipif(not BUILDX.exists(), reason="needs docker buildx")
def test_a_project_is_built_at_each_stage_of_an_upgrade(host, previous, tmp_path):
    installed = tmp_path / "installed"
    ctl = partial(ctl_of, installed, host)
    project = tmp_path / "project"
    project.mkdir()
    (project / "Dockerfile").write_text("FROM busybox\nRUN echo base >/base\nCOPY . /app\n")
    docker = (f"DOCKER_HOST=unix://{host.state_dir}/run/docker.sock", f"DOCKER_CONFIG={tmp_path}/docker")

    def install(tree):
        installed.unlink(missing_ok=True)
        installed.symlink_to(tree)

    def build(stage):
        (project / "stage").write_text(stage)
        host.run("env", *docker, str(BUILDX), "build", f"--tag={stage}", str(project))

    def check(*stages):
        for stage in stages:
            assert ctl("container", "run", "--rm", stage, "cat", "/base", "/app/stage") == f"base\n{stage}"

    install(previous)
    ctl("image", "from-host", "busybox", "--tag", "busybox")
    (project / "stage").write_text("old")
    ctl("image", "build", "--tag=old", str(project))
    install(releases.PROJECT)
    build("mixed")  # the engine starts on demand, so it is newer than the runtime
    ctl("upgrade")
    build("new")
    check("old", "mixed", "new")


@pytest.mark.long
@pytest.mark.skipif(not BUILDX.exists(), reason="needs docker buildx")
@pytest.mark.parametrize(
    "commit",
    [
        releases.BEFORE_MOVES,
        releases.BEFORE_RECORDED_OWNERS,
        releases.BEFORE_ENFORCED_MODES,
        releases.BEFORE_DERIVED_LIMITS,
        releases.PREVIOUS,
    ],
)
def test_compose_pods_host_paths_and_kept_contexts_survive_an_upgrade(rootless, commit):
    old = releases.unpack(commit, rootless.home / "release")
    project = rootless.home / "project"
    project.mkdir()
    (project / "Dockerfile").write_text('FROM busybox\nCOPY *.txt /app/\nSTOPSIGNAL SIGKILL\nCMD ["httpd", "-f"]\n')
    compose = project / "compose.yaml"
    compose.write_text("services: {web: {build: ., volumes: ['data:/data']}}\nvolumes: {data: {}}\n")
    docker = f"DOCKER_HOST=unix://{rootless.home}/.local/share/knarr/run/docker.sock"

    def use(release, stage, rows):
        """Build from the kept context, and add a row to the project's volume and to a hostPath that needs root."""
        ctl = partial(ctl_of, release, rootless)
        (project / f"{stage}.txt").write_text(stage)
        rootless.run("env", docker, str(BUILDX), "build", f"--tag={stage}", str(project))
        (project / f"{stage}.txt").unlink()
        assert ctl("container", "run", "--rm", "--pull=never", stage, "sh", "-c", "cat /app/*") == stage

        append = ("sh", "-c", f"echo {stage} >>/data/rows; xargs </data/rows")
        assert ctl("compose", "-f", str(compose), "run", "--rm", "-T", "web", *append) == rows
        assert ctl("container", "volume", "ls", "-q") == ("project_data\n" if stage == "new" else "")

        container = {"name": stage, "image": stage, "imagePullPolicy": "Never", "command": append}
        container["volumeMounts"] = [{"name": "data", "mountPath": "/data"}]
        spec = {"containers": [container], "volumes": [{"name": "data", "hostPath": {"path": "/usr/node-data"}}]}
        ctl("run", stage, f"--image={stage}", "--restart=Never", f"--overrides={json.dumps({'spec': spec})}")
        ctl("wait", f"pod/{stage}", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=120s")
        assert ctl("logs", stage) == rows

    ctl_of(old, rootless, "image", "from-host", "busybox", "--tag", "busybox")
    command = [*rootless.as_user, "env", "-C", project, f"PYTHONPATH={old}", "ctl", "dev", "--run-on=pods"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as dev:
        try:
            assert any(b"deployment/web is ready" in line for line in dev.stdout)
        finally:
            dev.terminate()
    use(old, "old", "old\n")

    if commit == releases.PREVIOUS:
        assert "upgraded to" in ctl_of(releases.PROJECT, rootless, "upgrade")
    else:
        assert "cannot run beside" in rootless.run("ctl", "upgrade", check=False).stderr
        rootless.ctl("down")
        rootless.ctl("up")
    use(releases.PROJECT, "new", "old new\n")
