"""keep-id on a rootless cluster: a container's user writes to bind mounts, and the files belong to the host user."""

import json
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.rootless_host import USER, Computer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600), pytest.mark.needs("newuidmap")]

DOCKERFILE = """\
FROM tools
RUN echo app:x:1000:2000::/home/app:/bin/sh >>/etc/passwd && mkdir -p /home/app /src/node_modules/left \\
    && chown -R 1000:2000 /home/app /src && cp "$(command -v id)" /setuid && chmod 4755 /setuid && touch /removed
RUN rm /removed
USER app
"""
DEV_CONTAINER = """--user root --label 'devcontainer.metadata=[{"remoteUser": "root"}, {"remoteUser": "app"}]'"""
SETTING = "ctl up --keep-id"


class Project:
    """A directory of the user. ``run`` mounts it on /src."""

    def __init__(self, host: Computer, name: str) -> None:
        self.host, self.path = host, host.home / name
        host.run("mkdir", "-p", str(self.path))

    def sh(self, script: str, check: bool = True) -> str:
        """The output of a script. Without ``check`` it may fail, and its errors are included."""
        result = self.host.run("sh", "-ec", f"cd {self.path}; {script}", check=check)
        return result.stdout.strip() if check else result.stdout + result.stderr

    def run(self, flags: str, script: str, check: bool = True) -> str:
        return self.sh(f"ctl container run --pull never -v $PWD:/src {flags} app sh -ec {shlex.quote(script)}", check)

    def owns(self, name: str) -> bool:
        info = (self.path / name).stat()
        return (info.st_uid, info.st_gid) == (USER, USER)


@pytest.fixture(scope="module")
def host() -> Iterator[Computer]:
    with Computer() as computer:
        try:
            computer.ctl("up")
            programs = ("sh", "id", "stat", "touch", "mkdir", "chown", "chmod", "cp", "rm", "sleep", "cat", "ls")
            computer.ctl("image", "from-host", *programs, "--tag", "tools")
            computer.run("ctl", "image", "build", "--tag", "app", "-", input=DOCKERFILE)
            yield computer
        finally:
            computer.run("ctl", "down", "--purge", check=False)


@pytest.fixture(scope="module")
def earlier(host: Computer) -> dict[str, str]:
    """Let containers fail without the setting, and then turn it on. Returns what ``ctl why`` has printed."""
    project = Project(host, "earlier")
    project.run("--name denied", "echo again >>~/runs; cat ~/runs; touch /src/new", check=False)
    project.run(f"--name workspace --detach --init {DEV_CONTAINER}", "sleep 600")
    project.run("--rm -v old:/home/app", "touch ~/data")
    project.run("--rm --userns keep-id", "touch /src/requested")
    explanations = {name: project.sh(f"ctl why container/{name}", check=False) for name in ("denied", "workspace")}
    explanations["overview"] = project.sh("ctl why", check=False)
    project.sh(f"ctl down; {SETTING}")
    return explanations


@pytest.fixture
def project(host: Computer, earlier: object, request: pytest.FixtureRequest) -> Project:
    return Project(host, "".join(filter(str.isalnum, request.node.name))[-30:])


def test_why_names_the_setting_and_existing_containers_then_work(host: Computer, earlier: dict[str, str]) -> None:
    assert SETTING in earlier["denied"] and SETTING in earlier["workspace"] and "--keep-id" in earlier["overview"]
    project = Project(host, "earlier")
    assert project.sh("ctl container start --attach denied").split() == ["again", "again"]
    project.sh("ctl container start workspace; ctl container exec --user app workspace touch /src/edited")
    assert all(map(project.owns, ("new", "edited", "requested")))
    assert SETTING not in project.sh("ctl why container/workspace")


def test_why_explains_a_volume_that_was_written_without_it(project: Project) -> None:
    project.run("--name stale -v old:/home/app", "touch /home/app/data", check=False)
    assert "chown -R 1000 /home/app" in project.sh("ctl why container/stale", check=False)
    project.run(f"--rm -v old:/home/app {DEV_CONTAINER}", "chown -R 1000 /home/app")
    project.sh("ctl container start --attach stale")


def test_files_of_the_image_and_of_the_host_keep_their_owners(project: Project) -> None:
    project.sh("touch private; chmod 600 private")
    before = (project.path / "private").stat()
    script = (
        "test ! -e /removed; cat /src/private; touch new /src/node_modules/left/new /scratch/new; "
        "stat -c %u:%g / /etc/passwd /home/app /src/private; id -u; /setuid -u >/dev/stdout"
    )
    output = project.run("--rm -w /src/work -v /src/node_modules --tmpfs /scratch:uid=1000,mode=700", script)
    assert output.split() == ["0:0", "0:0", "1000:2000", "1000:2000", "1000", "0"]
    assert project.owns("work") and project.owns("work/new")
    assert (project.path / "private").stat().st_ctime_ns == before.st_ctime_ns


@pytest.mark.parametrize(
    ("flags", "user_and_owner"),
    [
        ("-v $PWD:/src --user root app", "0 0"),
        ("-v $PWD:/src --userns host app", "1000 0"),
        ("-v $PWD:/src:ro app", "1000 0"),
        ("-v $PWD/private:/src:ro app", "1000 1000"),
        ("-v $PWD/missing:/src --user 1 app", "1 1"),
        ("-v $PWD:/src --userns keep-id tools", f"{USER} {USER}"),
        ("-v $PWD:/src --userns keep-id:uid=33,gid=33 --user root tools", "0 33"),
        ("""-v $PWD:/src --label 'devcontainer.metadata={"remoteUser": "${localEnv:USER}"}' tools""", f"0 {USER}"),
    ],
)
def test_which_user_owns_the_mount(project: Project, flags: str, user_and_owner: str) -> None:
    project.sh("mkdir -p -m 700 private")
    assert project.sh(f"ctl container run --rm {flags} sh -c 'echo $(id -u) $(stat -c %u /src)'") == user_and_owner


def test_its_limits_are_reported(project: Project) -> None:
    assert "--userns host" in project.run("--rm --cap-add NET_ADMIN", "true", check=False)
    assert "/etc/subuid" in project.run("--rm --userns keep-id:uid=999999", "true", check=False)
    assert "invalid USER mode" in project.run("--rm --userns keep-id:uid=app", "true", check=False)


def test_archives_and_commits_have_the_owners_that_the_container_sees(project: Project) -> None:
    project.run("--name source", "touch /home/app/own")
    project.sh("touch added; tar -c --owner=0 --group=0 added | ctl container cp - source:/home/app")
    for command in ("cp source:/home/app -", "export source"):
        rows = map(str.split, project.sh(f"ctl container {command} | tar -tv --numeric-owner").splitlines())
        owners = {Path(row[5]).name: row[1] for row in rows}
        assert (owners["own"], owners["added"]) == ("1000/2000", "0/0")
    project.sh("ctl container commit source committed")
    output = project.sh("ctl container run --rm committed stat -c %u:%g /home /home/app/own /home/app/added")
    assert output.split() == ["0:0", "1000:2000", "0:0"]


def test_the_copy_of_a_layer_is_shared_and_is_removed_with_its_image(project: Project) -> None:
    project.sh("ctl image from-host true --tag brief")
    project.sh("for name in one two; do ctl container create --name $name --userns keep-id brief true; done")
    first, second = project.sh("ctl container inspect -f '{{.GraphDriver.Data.LowerDir}}' one two").split()
    copy = Path(first.partition(":")[0])
    assert first == second and copy.suffix == f".{USER}-{USER}" and copy.is_dir()
    project.sh("ctl container rm one two; ctl image rm brief")
    until(lambda: not copy.exists())


@pytest.mark.parametrize("target", ["pods", "engine"])
def test_dev_runs_an_unchanged_project(project: Project, target: str) -> None:
    command = ["sh", "-ec", "touch /src/node_modules/left/new; touch /src/new; exec sleep 600"]
    service = {
        "image": "app",
        "command": command,
        "volumes": [".:/src", "/src/node_modules"],
        "stop_grace_period": "1s",
    }
    (project.path / "compose.yaml").write_text(json.dumps({"services": {"web": service}}))
    argv = [*project.host.as_user, "env", f"--chdir={project.path}", "ctl", "dev", "--run-on", target]
    with subprocess.Popen(argv, stdin=subprocess.DEVNULL) as dev:
        try:
            until((project.path / "new").exists, "the service's file", 120)
        finally:
            dev.terminate()
    assert project.owns("new")


def test_a_pod_still_reads_its_token(project: Project) -> None:
    script = "cat /var/run/secrets/kubernetes.io/serviceaccount/token >/dev/null; touch /src/new"
    container = {"name": "main", "image": "app", "imagePullPolicy": "Never", "command": ["sh", "-ec", script]}
    spec = {
        "containers": [container | {"volumeMounts": [{"name": "source", "mountPath": "/src"}]}],
        "volumes": [{"name": "source", "hostPath": {"path": str(project.path)}}],
        "securityContext": {"runAsUser": 1000},
        "restartPolicy": "Never",
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "token"}, "spec": spec}
    project.host.run("ctl", "apply", "-f", "-", input=json.dumps(pod))
    until((project.path / "new").exists, "the pod's file", 120)
    assert project.owns("new")
