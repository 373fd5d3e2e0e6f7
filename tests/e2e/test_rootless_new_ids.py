"""Data that was stored with a single ID keeps its owners in copies, after an upgrade and with subordinate IDs."""

import json
from contextlib import contextmanager
from functools import partial

import pytest
from support import releases
from support.rootless_host import Computer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600), pytest.mark.needs("newuidmap")]

DOCKERFILE = "FROM tools\nCOPY --chown=999:999 Dockerfile /db/settings\nRUN chown 7 /etc/group\n"
APPEND = "umask 077; for file; do echo row >>$file; cat $file; done"
GIVE_AWAY = """
[ -e /new ] || { mkdir /new /new/roots; ln -s new /link; chown 5:6 /new; chown -h 7 /link; chown 0:0 /db/settings; }
stat -c %u:%g /new /new/roots /link /db/settings
"""
GIVEN = ["5:6", "0:0", "7:0", "0:0"]
CLAIM = {
    "apiVersion": "v1",
    "kind": "PersistentVolumeClaim",
    "metadata": {"name": "data"},
    "spec": {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}},
}


FILL = """cd /data; mkdir own; echo >own/file; echo >roots; ln -s own link; mkfifo pipe; chown 3:4 .
chown -R 5:6 own; chown -h 7:8 link pipe; chmod 4750 own/file
"""
LIST = "cd /data; stat -c '%u:%g %a' . own own/file roots link pipe"
FILLED = ["5:6 755", "5:6 4750", "0:0 644", "7:8 777", "7:8 644"]
TOOLS = ("image", "from-host", "sh", "cat", "chown", "chmod", "stat", "mkdir", "mkfifo", "ln", "sleep", "--tag=tools")
SNAPSHOT = """
import json, sys, knarr
tools, claim, fill, look = map(json.loads, sys.argv[1:])
def run(app, pod):
    app.ctl("apply", "-f", "-", stdin=json.dumps(pod))
    app.ctl("wait", "pod/c", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=120s")
    print(app.ctl("logs", "c"), end="")
    app.ctl("delete", "pod/c")
with knarr.TemporaryCluster() as cluster:
    app = knarr.Namespace(cluster, "default")
    app.ctl(*tools)
    app.ctl("apply", "-f", "-", stdin=json.dumps(claim))
    run(app, fill)
    cluster.save("snapshot", resume=False)
with knarr.TemporaryCluster(snapshot="snapshot") as cluster:
    run(knarr.Namespace(cluster, "default"), look)
"""
RUN = ("container", "run", "--network=none", "--pull=never")
IDLE = ("-d", "--name=running", "--stop-timeout=0", "db:1", "sleep", "999")
OWNERS = ("stat", "-c%u", "/db", "/db/settings", "/etc/group")


@contextmanager
def single_id_host():
    with Computer(has_ids=False) as host:
        (host.home / "project").mkdir()
        (host.home / "project/Dockerfile").write_text(DOCKERFILE)
        try:
            yield host
        finally:
            host.ctl("down", "--purge")


def grant_ids(host: Computer) -> None:
    (ids := host.directory / "ids").write_text("ada:300000:65536\n")
    grant = f"mount --bind {ids} /etc/subuid; mount --bind {ids} /etc/subgid"
    host.hold(["nsenter", "-t", str(host.pid), "-m"], grant)


def append_in_pod(host: Computer, name: str, release: str = "") -> str:
    return run_pod(host, name, ["sh", "-ec", APPEND, "sh", "/data/table"], 999, CLAIM, release)


def ctl_of(release: str, host: Computer, *words: str, **more: str) -> str:
    return host.run("env", f"PYTHONPATH={release}", "ctl", *words, **more).stdout


def pod_of(name: str, command: list[str], user: int, claim: dict) -> dict:
    container = {"name": "c", "image": "db:1", "command": command}
    spec = {
        "containers": [{**container, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": claim["metadata"]["name"]}}],
        "securityContext": {"runAsUser": user},
        "restartPolicy": "Never",
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}


def run_pod(host: Computer, name: str, command: list[str], user: int, claim: dict, release: str = "") -> str:
    ctl = partial(ctl_of, release, host)
    pod = pod_of(name, command, user, claim)
    ctl("apply", "-f", "-", input=f"{json.dumps(claim)}\n{json.dumps(pod)}")
    ctl("wait", f"pod/{name}", "--for=jsonpath={.status.containerStatuses[0].state.terminated}", "--timeout=120s")
    return ctl("logs", name)


@pytest.mark.parametrize("commit", ["", releases.BEFORE_ENFORCED_MODES], ids=["current", "0.8"])
def test_volumes_containers_and_images_stay_usable(commit: str) -> None:
    with single_id_host() as host:
        release = str(releases.unpack(commit, host.home / "release")) if commit else ""
        ctl = partial(ctl_of, release, host)
        build = ("image", "build", "--tag=db:1", str(host.home / "project"))
        advice = host.run("env", f"PYTHONPATH={release}", "ctl", "up").stderr
        assert "usermod --add-subuids 100000-165535 --add-subgids 100000-165535 ada" in advice
        ctl(*TOOLS)
        ctl(*build)
        ctl(*RUN, "--rm", "--volume=own:/data", "db:1", "chown", "999:999", "/data")
        append = ("sh", "-ec", APPEND, "sh", "/data/table", "/db/log")
        ctl(*RUN, "--name=db", "--user=999:999", "--volume=own:/data", "db:1", *append)
        ctl(*RUN, "--rm", "--volume=filled:/db", "db:1", "sh", "-c", ":")
        ctl(*RUN, "--name=given", "db:1", "sh", "-ec", GIVE_AWAY)
        assert append_in_pod(host, "before", release) == "row\n"
        ctl("down")

        grant_ids(host)
        assert "You now have subordinate IDs" in host.run("ctl", "up").stderr
        assert host.ctl("container", "start", "--attach", "db") == "row\n" * 4
        host.ctl("container", "commit", "given", "committed")
        assert host.ctl(*RUN, "--rm", "committed", "sh", "-ec", GIVE_AWAY).split() == GIVEN
        assert host.ctl("container", "start", "--attach", "given").split() == GIVEN
        assert append_in_pod(host, "after") == "row\n" * 2
        if commit:  # only a volume without records needs a guess
            until(lambda: "now belong to 999:0" in host.ctl("describe", "pod/after"))
        owners = ("db:1", *OWNERS)
        assert host.ctl(*RUN, "--rm", *owners).split() == ["999", "999", "7"]
        host.ctl(*build)
        result = host.run("ctl", *RUN, "--rm", "--volume=filled:/db", *owners)
        assert result.stdout.split() == ["999", "999", "7"]
        assert ("now belong to 999:999" in result.stderr) == bool(commit)


def test_the_owners_in_volumes_survive_clones_restarts_and_backups_and_become_real() -> None:
    clone = {**CLAIM, "metadata": {"name": "clone"}}
    clone["spec"] = {**CLAIM["spec"], "dataSource": {"kind": "PersistentVolumeClaim", "name": "data"}}
    with single_id_host() as host:

        def check(stage: str, claim: dict = CLAIM) -> None:
            in_volume = host.ctl(*RUN, "--rm", "--volume=kept:/data", "db:1", "sh", "-ec", LIST)
            assert in_volume.splitlines() == ["3:4 755", *FILLED], stage
            assert run_pod(host, stage, ["sh", "-ec", LIST], 0, claim).splitlines() == ["3:4 777", *FILLED]

        host.ctl("up")
        host.ctl(*TOOLS)
        host.ctl("image", "build", "--tag=db:1", str(host.home / "project"))
        host.ctl(*RUN, "--rm", "--volume=kept:/data", "db:1", "sh", "-ec", FILL)
        run_pod(host, "fill", ["sh", "-ec", FILL], 0, CLAIM)
        host.ctl("backup", "create", "--full", backup := str(host.home / "backup"))  # this restarts the cluster
        check("cloned", clone)
        for stage in ("restored", "real"):
            host.ctl("down", "--purge")
            if stage == "real":
                grant_ids(host)
            host.ctl("backup", "restore", backup)
            host.ctl("up")
            check(stage)


def test_the_snapshot_of_a_test_cluster_has_the_owners_in_its_volumes() -> None:
    pods = [pod_of("c", ["sh", "-ec", script], 0, CLAIM) for script in (FILL, LIST)]
    arguments = map(json.dumps, ([*TOOLS[:-1], "--tag=db:1"], CLAIM, *pods))
    with Computer(has_ids=False) as host:
        output = host.run("env", "-C", str(host.home), "python", "-c", SNAPSHOT, *arguments).stdout
    assert output.splitlines() == ["3:4 777", *FILLED]


def test_what_release_0_8_has_stored_stays_usable() -> None:
    """Its user 999 could write to the files of root, and its volumes have no records."""
    with single_id_host() as host:
        release = str(releases.unpack(releases.BEFORE_ENFORCED_MODES, host.home / "release"))
        old = partial(ctl_of, release, host)
        old("up")
        old(*TOOLS)
        old("image", "build", "--tag=db:1", str(host.home / "project"))
        append = ("sh", "-ec", APPEND, "sh", "/data/table", "/db/log", "/etc/log")
        old(*RUN, "--name=stopped", "--user=999:999", "--volume=own:/data", "db:1", *append)
        old(*RUN, *IDLE)
        old("container", "exec", "running", "sh", "-ec", GIVE_AWAY)
        assert append_in_pod(host, "before", release) == "row\n"

        host.ctl("down")
        assert "modes" in host.run("sh", "-c", "ctl up 2>&1").stdout
        assert host.ctl(*RUN, "--rm", "db:1", *OWNERS).split() == ["999", "999", "7"]
        assert host.ctl("container", "start", "--attach", "stopped") == "row\n" * 6
        assert append_in_pod(host, "after") == "row\n" * 2
        host.ctl("container", "commit", "running", "committed")
        assert host.ctl(*RUN, "--rm", "committed", "sh", "-ec", GIVE_AWAY).split() == GIVEN
        host.ctl("container", "start", "running")
        assert host.ctl("container", "exec", "running", "sh", "-ec", GIVE_AWAY).split() == GIVEN


@pytest.mark.long
def test_what_the_previous_release_has_started_keeps_running() -> None:
    with single_id_host() as host:
        old = partial(ctl_of, str(releases.unpack(releases.PREVIOUS, host.home / "release")), host)
        old("up")
        old(*TOOLS)
        old("image", "build", "--tag=db:1", str(host.home / "project"))
        old(*RUN, *IDLE)
        old("container", "exec", "running", "sh", "-ec", GIVE_AWAY)
        loop = ["sh", "-c", "trap exit TERM; while ! [ -e /tmp/quit ]; do sleep 0.2; done"]
        containers = [{"name": name, "image": "db:1", "command": loop} for name in ("a", "b")]
        pair = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pair"}, "spec": {"containers": containers}}
        old("create", "-f", "-", input=json.dumps(pair))
        old("wait", "pod/pair", "--for=condition=Ready", "--timeout=120s")

        host.ctl("upgrade")
        assert host.ctl("container", "exec", "running", "sh", "-ec", GIVE_AWAY).split() == GIVEN
        host.ctl("container", "commit", "running", "committed")
        assert host.ctl(*RUN, "--rm", "committed", "sh", "-ec", GIVE_AWAY).split() == GIVEN

        def restarts() -> list[str]:
            path = "{range .status.containerStatuses[?(@.ready==true)]}{.restartCount} {end}"
            return host.ctl("get", "pod/pair", "-o", f"jsonpath={path}").split()

        assert restarts() == ["0", "0"]
        host.run("ctl", "exec", "pair", "-c", "a", "--", "sh", "-c", "mkdir -p /tmp; : >/tmp/quit", check=False)
        until(lambda: restarts() == ["1", "0"], timeout_s=120)
        assert host.ctl("exec", "pair", "-c", "a", "--", *OWNERS).split() == ["999", "999", "7"]
