"""One host is upgraded from a released version and rolled back, with its pods, containers and data."""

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
def with_engine(tmp_path_factory):
    return releases.unpack(releases.WITH_ENGINE, tmp_path_factory.mktemp("release"))


@pytest.fixture(scope="module")
def before_engine(tmp_path_factory):
    return releases.unpack(releases.BEFORE_ENGINE, tmp_path_factory.mktemp("release"))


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


def test_a_cluster_is_upgraded_and_rolled_back(host, with_engine):
    old = partial(ctl_of, with_engine, host)
    old("up")
    start_web(host.state_dir, old, "hello")
    old("image", "from-host", "busybox", "--tag", "busybox")
    old("container", "network", "create", "--label=kept=yes", "back")
    old("container", "run", "-d", "--name=web", "--network=back", *WEB)
    pod = old("get", "pods", "-o", "name").strip()
    identity = ("get", pod, "-o", "jsonpath={.status.containerStatuses[0].containerID}")
    before = old(*identity)
    address = old("get", "service", "web", "-o", "jsonpath={.spec.clusterIP}")

    output = host.ctl("upgrade")
    assert "ReadWriteOncePod is enforced" in output and "own CA" not in output
    assert host.ctl("upgrade").startswith("nothing to do") and host.ctl(*identity) == before
    assert host.ctl("exec", pod, "--", "busybox", "cat", "/w/index.html") == "hello\n"
    assert host.run("curl", "--silent", "--retry", "5", "--retry-all-errors", address).stdout == "hello\n"
    assert host.ctl("container", "exec", "web", "cat", "/f") == "l\n"
    wait_for_starts(host, 1)
    host.ctl("container", "restart", "web")
    wait_for_starts(host, 2)
    host.ctl("container", "create", "--name=new", "--network=back", "-vdata:/data:ro", "busybox", "cat", "/data/f")
    host.ctl("create", "configmap", "new")

    host.ctl("down")
    old("up")
    wait_for_starts(host, 3)
    assert old("container", "exec", "web", "cat", "/f") == "l\n" * 3
    assert old("container", "start", "-a", "new") == "v\n" * 3
    assert old("container", "network", "inspect", "-f", "{{.Labels.kept}}", "back") == "yes\n"
    old("get", "configmap", "new")
    old("rollout", "status", "daemonset/web", "--timeout=120s")


def test_a_host_with_only_containers_is_upgraded_and_rolled_back(host, before_engine):
    old = partial(ctl_of, before_engine, host)
    old("image", "from-host", "busybox", "--tag", "busybox")
    old("container", "run", "-d", "--name=first", *WEB)
    old("container", "rename", "first", "web")
    old("container", "create", "--name=made", "busybox", "echo", "made")
    assert host.ctl("container", "start", "-a", "made") == "made\n"  # the old runtime still runs
    assert "run 'ctl upgrade'" in host.refused("container", "restart", "web")
    wait_for_starts(host, 1)

    output = host.ctl("upgrade")
    assert [line.split()[0] for line in output.splitlines() if " is up " in line] == ["cri_runtime"]
    assert not (host.state_dir / "pki").exists()
    assert host.ctl("container", "exec", "web", "cat", "/f") == "l\n"
    host.ctl("container", "restart", "web")
    wait_for_starts(host, 2)
    assert host.ctl("container", "port", "web") == "80/tcp -> 0.0.0.0:8080\n"
    command = ("sh", "-c", "echo $A $(id -u); touch /x 2>/dev/null || echo read-only")
    host.ctl("container", "create", "--name=new", "-eA=b", "-u7", "--read-only", "busybox", *command)

    host.ctl("down")
    assert old("container", "start", "-a", "new") == "b 7\nread-only\n"
    old("container", "start", "web")
    wait_for_starts(host, 3)
    assert old("container", "exec", "web", "cat", "/f") == "l\n" * 3
    old("down")
    host.ctl("container", "start", "web")
    wait_for_starts(host, 4)


def test_up_after_an_install_reports_what_changed(host, before_engine):
    old = partial(ctl_of, before_engine, host)
    manifest = host.state_dir / "manifest.json"
    old("up")
    manifest.write_text(json.dumps(LOGINS))
    old("apply", "-f", str(manifest))
    old("wait", "--for=condition=Established", "crd/logins.example.com")
    old("down")
    output = host.ctl("up")
    assert all(text in output for text in ("ctl env", "--registry-pushes", "view, edit and admin", "RE2"))
    assert "RE2" not in host.ctl("up")
    login = {"apiVersion": "example.com/v1", "kind": "Login", "metadata": {"name": "a"}, "user": "admin"}
    manifest.write_text(json.dumps(login))
    assert "the pattern '^(?!admin)' of user is not enforced" in host.run("ctl", "create", "-f", str(manifest)).stderr


@pytest.mark.skipif(not BUILDX.exists(), reason="needs docker buildx")
def test_a_project_is_built_at_each_stage_of_an_upgrade_and_a_rollback(host, tmp_path):
    release = releases.unpack(releases.BEFORE_KEPT_CONTEXTS, tmp_path / "release")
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

    install(release)
    ctl("image", "from-host", "busybox", "--tag", "busybox")
    (project / "stage").write_text("old")
    ctl("image", "build", "--tag=old", str(project))
    install(releases.PROJECT)
    build("mixed")  # the engine starts on demand, so it is newer than the runtime
    ctl("upgrade")
    build("new")
    check("old", "mixed", "new")

    ctl("down")
    install(release)
    check("new")
    build("reverted")
    check("reverted")


@pytest.mark.long
@pytest.mark.skipif(not BUILDX.exists(), reason="needs docker buildx")
@pytest.mark.parametrize("commit", [releases.BEFORE_MOVES, releases.BEFORE_RECORDED_OWNERS])
def test_compose_pods_host_paths_and_kept_contexts_survive_an_upgrade_and_a_rollback(rootless, commit):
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
        assert ctl("container", "volume", "ls", "-q") == ""  # the command ran in a pod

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

    assert "upgraded to" in ctl_of(releases.PROJECT, rootless, "upgrade")
    use(releases.PROJECT, "new", "old new\n")

    rootless.ctl("down")
    ctl_of(old, rootless, "up")
    use(old, "reverted", "old new reverted\n")
