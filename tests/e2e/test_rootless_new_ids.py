"""A user stores data with a single ID, and then follows knarr's advice to get subordinate IDs."""

import json

import pytest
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


def append_in_pod(host: Computer, name: str) -> str:
    container = {"name": "c", "image": "db:1", "command": ["sh", "-ec", APPEND, "sh", "/data/table"]}
    spec = {
        "containers": [{**container, "volumeMounts": [{"name": "data", "mountPath": "/data"}]}],
        "volumes": [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}],
        "securityContext": {"runAsUser": 999},
        "restartPolicy": "Never",
    }
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": spec}
    host.run("ctl", "apply", "-f", "-", input=f"{json.dumps(CLAIM)}\n{json.dumps(pod)}")
    host.ctl("wait", f"pod/{name}", "--for=jsonpath={.status.containerStatuses[0].state.terminated}", "--timeout=120s")
    return host.ctl("logs", name)


def test_volumes_containers_and_images_stay_usable() -> None:
    with Computer(has_ids=False) as host:
        (project := host.home / "project").mkdir()
        (project / "Dockerfile").write_text(DOCKERFILE)
        build = ("image", "build", "--tag=db:1", str(project))
        run = ("container", "run", "--network=none")
        try:
            assert "usermod --add-subuids 100000-165535 --add-subgids 100000-165535 ada" in host.run("ctl", "up").stderr
            host.ctl("image", "from-host", "sh", "cat", "chown", "stat", "mkdir", "ln", "--tag=tools")
            host.ctl(*build)
            append = ("sh", "-ec", APPEND, "sh", "/data/table", "/db/log")
            host.ctl(*run, "--name=db", "--user=999:999", "--volume=own:/data", "db:1", *append)
            host.ctl(*run, "--rm", "--volume=filled:/db", "db:1", "sh", "-c", ":")
            host.ctl(*run, "--name=given", "db:1", "sh", "-ec", GIVE_AWAY)
            assert append_in_pod(host, "before") == "row\n"
            host.ctl("down")

            (ids := host.directory / "ids").write_text("ada:300000:65536\n")
            grant = f"mount --bind {ids} /etc/subuid; mount --bind {ids} /etc/subgid"
            host.hold(["nsenter", "-t", str(host.pid), "-m"], grant)
            assert "You now have subordinate IDs" in host.run("ctl", "up").stderr
            assert host.ctl("container", "start", "--attach", "db") == "row\n" * 4
            host.ctl("container", "commit", "given", "committed")
            assert host.ctl(*run, "--rm", "committed", "sh", "-ec", GIVE_AWAY).split() == GIVEN
            assert host.ctl("container", "start", "--attach", "given").split() == GIVEN
            assert append_in_pod(host, "after") == "row\n" * 2
            until(lambda: "now belong to 999:0" in host.ctl("describe", "pod/after"))
            owners = ("db:1", "stat", "-c%u", "/db", "/db/settings", "/etc/group")
            assert host.ctl(*run, "--rm", *owners).split() == ["999", "999", "7"]
            host.ctl(*build)
            result = host.run("ctl", *run, "--rm", "--volume=filled:/db", *owners)
            assert result.stdout.split() == ["999", "999", "7"] and "now belong to 999:999" in result.stderr
        finally:
            host.ctl("down", "--purge")
