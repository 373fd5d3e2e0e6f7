"""keep-id on a rootless cluster: a container's user writes to bind mounts, and the files belong to the host user."""

import json
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.rootless_host import USER, Computer
from support.waiting import until

from knarr.containers.id_sharing import record_path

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
        self.host = host
        self.path = host.home / name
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
    for volume in ("old", "unrecorded"):
        project.run(f"--rm -v {volume}:/home/app --user root", "touch /home/app/system")
        project.run(f"--rm -v {volume}:/home/app", "touch ~/data")
    data = Path(project.sh("ctl container volume inspect -f '{{.Mountpoint}}' unrecorded"))
    record_path(data).unlink()  # as if an earlier release had written the volume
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


def test_a_volume_keeps_its_owners_under_each_mapping(project: Project) -> None:
    script = "touch ~/data; stat -c %u:%g ~/data ~/system"
    for flags in ("", "--userns host", "--userns keep-id:uid=33,gid=33 --user app", ""):
        assert project.run(f"--rm -v old:/home/app {flags}", script).split() == ["1000:2000", "0:0"]


def test_a_volume_of_an_earlier_release_stays_usable(project: Project) -> None:
    flags = "--rm --network none -v unrecorded:/home/app"
    assert "now all belong to 1000:2000" in project.run(flags, "touch ~/data", check=False)
    assert project.run(flags, "touch ~/data; stat -c %u:%g ~/data", check=False) == "1000:2000\n"


def test_two_mappings_in_one_volume_are_reported_and_a_third_container_follows(project: Project) -> None:
    project.run("--name first --detach --init -v met:/home/app --userns host", "touch ~/first; sleep 600")
    output = project.run("--name second -v met:/home/app", "touch /home/app/second", check=False)
    assert "container first maps root" in output and "volume met" in output
    assert "chown -R 1000 /home/app" in project.sh("ctl why container/second", check=False)
    project.sh("ctl container rm --force first; ctl container start --attach second")
    project.run("--name third --detach --init -v met:/home/app", "sleep 600")
    follower = "ctl container run --rm --network none -v met:/home/app app"
    assert project.sh(f"{follower} stat -c %u /home/app/second", check=False) == "1000\n"
    project.sh("ctl container rm --force third")


def test_a_backup_by_root_is_still_yours(project: Project) -> None:
    project.run("--rm -v saved:/home/app", "touch ~/data")
    project.run("--rm -v saved:/home/app --user root", "stat -c %u /home/app/data >/src/backup")
    assert project.owns("backup") and (project.path / "backup").read_text() == "1000\n"


@pytest.mark.parametrize(
    ("flags", "expected"),
    [
        ("--userns keep-id tools", "ada /"),
        ("--userns keep-id -w /src tools", "ada /src"),
        ("--userns keep-id -v $HOME:$HOME tools", "ada HOME"),
        ("-w /src --user 1234:1234 app", "1234 /src"),
        ("-w /src app", "app /home/app"),
    ],
)
def test_the_user_has_a_name_and_a_home(project: Project, flags: str, expected: str) -> None:
    """The expected values are those of Podman 4.3."""
    output = project.sh(f"ctl container run --rm -v $PWD:/src {flags} sh -ec 'id -gn >&2; echo $(id -un) $HOME'")
    assert output == expected.replace("HOME", str(project.host.home))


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
    copy = Path(first.rpartition(":")[2])
    assert second.endswith(f":{copy}") and copy.suffix == f".{USER}-{USER}" and copy.is_dir()
    project.sh("ctl container rm one two; ctl image rm brief")
    until(lambda: not copy.exists())


def shop(project: Project) -> None:
    """Write a project whose worker has no bind mount, and starts first. The others then wait for its private file."""
    worker = "mkdir -m 700 /home/app/worker; until test -e /home/app/web; do sleep 0.1; done; touch ~/web/done"
    web = (
        "touch /src/node_modules/left/new; until test -e ~/worker; do sleep 0.1; done; touch ~/worker/done; "
        "mkdir -m 700 ~/web; until test -e ~/web/done; do sleep 0.1; done; touch /src/new"
    )
    common = {"image": "app", "stop_grace_period": "1s", "init": True}
    services = {
        "worker": {"command": ["sh", "-ec", f"{worker}; sleep $$STAY"], "volumes": ["home:/home/app"]},
        "web": {
            "command": ["sh", "-ec", f"{web}; sleep $$STAY"],
            "volumes": [".:/src", "/src/node_modules", "home:/home/app"],
            "depends_on": ["worker"],
        },
    }
    environment = {"environment": {"STAY": "${STAY:-600}"}}
    document = {"services": {name: common | environment | service for name, service in services.items()}}
    (project.path / "compose.yaml").write_text(json.dumps(document | {"volumes": {"home": {}}}))


def test_a_service_follows_one_that_has_no_container_yet(project: Project) -> None:
    shop(project)
    output = project.sh("STAY=0 timeout 100 ctl compose run --rm -T web; ctl compose down", check=False)
    assert "keep-id" not in output and project.owns("new"), output


def test_a_container_follows_a_stopped_one_of_its_project(project: Project) -> None:
    """Docker's Compose creates all containers of a project, and then starts them."""
    flags = "--label com.docker.compose.project=shop -v common:/home/app --init"
    project.sh(f"ctl container create --name root {flags} --user root app sleep 600")
    project.sh(f"ctl container create --name user {flags} -v $PWD:/src app touch /src/new /home/app/private/new")
    project.sh("ctl container start root")
    project.sh("ctl container exec root sh -ec 'mkdir -m 700 /home/app/private; chown app /home/app/private'")
    project.sh("ctl container start --attach user; ctl container rm --force root")
    assert project.owns("new")


def test_dev_runs_an_unchanged_project(project: Project) -> None:
    shop(project)
    argv = [*project.host.as_user, "env", f"--chdir={project.path}", "ctl", "dev"]
    with subprocess.Popen(argv, stdin=subprocess.DEVNULL) as dev:
        try:
            until((project.path / "new").exists, "the service's file", 120)
        finally:
            dev.terminate()
    assert project.owns("new")


def pod_container(name: str, script: str, *volumes: str, **security: object) -> dict[str, object]:
    mounts = [{"name": volume, "mountPath": f"/{volume}"} for volume in volumes]
    container = {"name": name, "image": "app", "imagePullPolicy": "Never", "command": ["sh", "-ec", script]}
    return container | {"volumeMounts": mounts, "securityContext": security}


def apply_pod(project: Project, name: str, **spec: object) -> None:
    volumes = [{"name": "src", "hostPath": {"path": str(project.path)}}, {"name": "work", "emptyDir": {}}]
    spec |= {"volumes": volumes, "restartPolicy": "Never", "terminationGracePeriodSeconds": 0}
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    project.host.run("ctl", "apply", "-f", "-", input=json.dumps(pod))


def test_the_containers_of_a_pod_see_the_same_owners_and_read_their_token(project: Project) -> None:
    token = "cat /var/run/secrets/kubernetes.io/serviceaccount/token >/dev/null"
    create = "mkdir -m 700 /work/{0}; chown 1000 /work/{0}".format
    wait = "until test -e /work/sidecar; do sleep 0.1; done"
    init = [
        pod_container("user", create("user"), "work"),
        pod_container("root", f"{create('root')}; touch /work/system", "work", runAsUser=0),
        pod_container("privileged", create("privileged"), "work", runAsUser=0, privileged=True),
    ]
    containers = [
        pod_container("sidecar", f"{token}; touch /work/sidecar; sleep 600", "work", runAsUser=1001),
        pod_container("main", f"{token}; {wait}; stat -c %u /work/* >/src/part; cp /src/part /src/new", "work", "src"),
    ]
    apply_pod(project, "same", initContainers=init, containers=containers, securityContext={"fsGroup": 2000})
    result = project.path / "new"
    until(lambda: result.exists() and result.read_text(), "the pod's file", 120)
    assert project.owns("new")
    assert result.read_text().split() == ["1000", "1000", "1001", "0", "1000"]  # in the order of the names
    assert "IDMapping" not in project.sh("ctl describe pod same")


def test_a_pod_with_two_mappings_gets_an_event(project: Project) -> None:
    containers = [pod_container(f"user-{uid}", "sleep 600", "work", "src", runAsUser=uid) for uid in (1000, 1001)]
    apply_pod(project, "two", containers=containers)
    until(lambda: "different owners in volume work" in project.sh("ctl describe pod two"), "the warning", 120)
