"""The volumes of pods on a node that uses ptrace. The long variant shows that namespaces give the same results."""

import json
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from support.rootless_host import USER, Computer, RootComputer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(300), pytest.mark.needs("busybox")]

SLEEP = "exec sleep 3600"
MEMORY = {"emptyDir": {"medium": "Memory", "sizeLimit": "1Mi"}}
CLAIM = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Mi"}}}
WRITE = """
for name in plain secret readonly of-root; do echo $name >$name; done
mkdir closed; echo >closed/inner; ln -s plain link
chown -h 999:998 plain secret readonly closed closed/inner link; chmod 0 secret; chmod 444 readonly; chmod 500 closed
"""
LIST = "find . | sort | xargs stat -c '%n %u:%g %a'"


def container(name: str, mounts: str, script: str = SLEEP, **more: Any) -> dict[str, Any]:
    """``mounts`` has words such as ``VOLUME/SUBPATH:TARGET:ro``."""
    rows = []
    for source, target, *flags in (word.split(":") for word in mounts.split()):
        volume, _, path = source.partition("/")
        field = "subPathExpr" if "$" in path else "subPath"
        rows.append({"name": volume, "mountPath": target, "readOnly": bool(flags), field: path})
    image = {"image": "box", "imagePullPolicy": "Never"}
    return {"name": name, **image, "command": ["sh", "-ec", script], "volumeMounts": rows, **more}


class Cluster:
    def __init__(self, host: Computer) -> None:
        self.host = host
        self.ctl = host.ctl
        self.state = host.home / ".local/share/knarr"

    def start(self) -> None:
        self.ctl("up")
        self.ctl("image", "from-host", "busybox", "--tag=box")
        self.apply("ConfigMap", "words", data={"word": "old", "run": "#!/bin/sh\necho ran"})
        self.apply("Secret", "key", stringData={"key": "hidden"})

    def apply(self, kind: str, name: str, **fields: Any) -> None:
        document = {"apiVersion": "v1", "kind": kind, "metadata": {"name": name}, **fields}
        self.host.run("ctl", "apply", "-f", "-", input=json.dumps(document))

    def create(self, name: str, volumes: dict[str, Any], *containers: dict[str, Any], **more: Any) -> None:
        listed = [{"name": volume, **source} for volume, source in volumes.items()]
        spec = {"volumes": listed, "containers": containers, "terminationGracePeriodSeconds": 0, **more}
        self.apply("Pod", name, spec=spec)

    def run(self, name: str, volumes: dict[str, Any], *containers: dict[str, Any], **more: Any) -> None:
        self.create(name, volumes, *containers, **more)
        self.ctl("wait", "--for=condition=Ready", "--timeout=90s", f"pod/{name}")

    def sh(self, pod: str, script: str, name: str = "main") -> list[str]:
        return self.ctl("exec", pod, "-c", name, "--", "sh", "-ec", script).split()

    def wait_for_output(self, pod: str, script: str, expected: str) -> None:
        command = ("ctl", "exec", pod, "-c", "main", "--", "sh", "-ec", script)
        until(lambda: self.host.run(*command, check=False).stdout.split() == expected.split(), expected, 90)

    def wait_for_event(self, pod: str, text: str) -> None:
        until(lambda: text in self.ctl("events", "--for", f"pod/{pod}"), text, 90)

    def secrets(self) -> list[Path]:
        """Return the files of Secrets and tokens in the kubelet's directory."""
        walk = (self.state / "kubelet").walk()
        files = (top / name for top, _, names in walk for name in names if name in ("key", "token", "1"))
        return [file for file in files if not file.is_symlink()]


@pytest.fixture(scope="module", params=["ptrace", pytest.param("namespaces", marks=pytest.mark.long)])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    kind = Computer if request.param == "ptrace" else RootComputer
    with kind(has_ids=False, isolation=request.param) as host:
        try:
            (cluster := Cluster(host)).start()
            yield cluster
        finally:
            host.ctl("down", "--purge")


def test_projected_files_have_their_modes_and_are_updated_except_in_a_subpath(cluster):
    note = {"path": "in/note", "fieldRef": {"fieldPath": "metadata.annotations['note']"}}
    cluster.apply("ConfigMap", "changing", data={"word": "old", "run": "#!/bin/sh\necho ran"})
    cluster.apply("Secret", "changing", stringData={"key": "old"})
    volumes = {
        "words": {"configMap": {"name": "changing", "defaultMode": 0o555}},
        "key": {"secret": {"secretName": "changing", "defaultMode": 0o400}},
        "own": {"downwardAPI": {"items": [note], "defaultMode": 0o444}},
    }
    mounts = (
        "words:/words words/word:/etc/word words/run:/run-it key:/words/nested key/key:/etc/key own:/own own/in:/in"
    )
    cluster.run("config", volumes, container("main", mounts), securityContext={"runAsUser": 999, "fsGroup": 2000})
    files = "/words /words/word /etc/word /words/nested /words/nested/key /etc/key /in/note"
    modes = "0:2000:2777 0:2000:555 0:2000:555 0:2000:3777 0:2000:440 0:2000:440 0:2000:444"
    assert cluster.sh("config", f"stat -Lc %u:%g:%a {files}") == modes.split()
    assert cluster.sh("config", "stat -Lc %u:%g:%a /var/run/secrets/*/*/token") == ["999:2000:640"]
    assert cluster.sh("config", "/run-it; /words/run; stat -fc %T /words/nested") == ["ran", "ran", "tmpfs"]
    assert not cluster.sh("config", f"for f in {files}; do ! touch $f 2>/dev/null || echo $f; done")

    cluster.apply("ConfigMap", "changing", data={"word": "new", "run": ""})
    cluster.apply("Secret", "changing", stringData={"key": "new"})
    cluster.ctl("annotate", "pod/config", "note=new")
    script = "cat /words/word /words/nested/key /own/in/note /etc/word /etc/key"
    cluster.wait_for_output("config", script, "newnewnewoldold")


def test_a_volume_and_its_subdirectories_are_mounted_together(cluster):
    mounts = "data:/all data/sub:/part:ro data/$(PART):/named data/kept:/all/kept:ro memory:/all/deep/memory"
    main = container("main", mounts, env=[{"name": "PART", "value": "a/b"}])
    cluster.run("parts", {"data": {"emptyDir": {}}, "memory": MEMORY}, main)
    script = """
    cd /all/sub; pwd -P; echo one >file; mkdir -p x/y; cp -a file x/y/copy; ls ..; cat /part/x/y/copy
    cd /part; pwd -P; exec 3</all/sub 4</part; readlink /proc/self/fd/3; readlink /proc/self/fd/4
    touch /proc/self/fd/3/new; touch /proc/self/fd/4/other 2>/dev/null || echo read-only
    touch file 2>/dev/null || rm file 2>/dev/null || touch /all/kept/file 2>/dev/null || echo read-only
    rm -r /all/sub/x; ls /part; cd /all/a/b; pwd -P; touch here; cd /named; pwd -P; ls; stat -c %u:%g:%a .
    """
    expected = "/all/sub a deep kept sub one /part /all/sub /part read-only read-only file new"
    assert cluster.sh("parts", script) == f"{expected} /all/a/b /named here 0:0:777".split()
    assert cluster.sh("parts", "cd /all/deep/memory; stat -c %a .; stat -fc %T:%b .") == ["1777", "tmpfs:256"]
    fill = "while head -c 65536 /dev/zero 2>/dev/null; do sleep 0.01; done >/all/deep/memory/large; echo full"
    assert cluster.sh("parts", fill) == ["full"]


def test_a_subpath_does_not_follow_a_link_that_replaces_it(cluster):
    (outside := cluster.host.home / "outside").mkdir()
    (outside / "file").write_text("outside")
    prepare = container("prepare", "data:/all", "mkdir /all/sub; echo inside >/all/sub/file; echo single >/all/file")
    main = container("main", "data/sub:/part data/file:/file", "until [ -e /stop ]; do sleep 0.1; done")
    cluster.run("links", {"data": {"emptyDir": {}}}, main, container("all", "data:/all"), initContainers=[prepare])
    swap = f"cd /all; mv sub moved; ln -s {outside} sub; rm file; ln -s {outside}/file file"
    cluster.sh("links", swap, "all")
    script = "cd /part; pwd -P; cat file /file; touch new; echo more >>/file; cat /file"
    assert cluster.sh("links", script) == ["/part", "inside", "single", "single", "more"]
    assert cluster.sh("links", "ls /all/moved", "all") == ["file", "new"]
    cluster.host.run("ctl", "exec", "links", "-c", "main", "--", "touch", "/stop", check=False)
    cluster.wait_for_event("links", "leads out of the volume")
    assert [path.name for path in outside.iterdir()] == ["file"]
    cluster.ctl("delete", "pod/links")


def test_images_host_paths_and_ephemeral_claims(cluster):
    path = cluster.host.home / "created"
    volumes = {
        "image": {"image": {"reference": "box", "pullPolicy": "Never"}},
        "directory": {"hostPath": {"path": str(path), "type": "DirectoryOrCreate"}},
        "file": {"hostPath": {"path": f"{path}-file", "type": "FileOrCreate"}},
        "claim": {"ephemeral": {"volumeClaimTemplate": {"spec": CLAIM}}},
    }
    mounts = "image:/image image/etc:/image-etc directory/sub:/directory file:/file claim/sub:/claim"
    cluster.run("kinds", volumes, container("main", mounts))
    script = """
    ls /image/etc/passwd /image-etc/passwd; touch /image/x 2>/dev/null || echo read-only
    echo one >/directory/file; echo two >/file; touch /claim/file; chown 5:6 /claim/file; stat -c %u:%g /claim/file
    """
    assert cluster.sh("kinds", script) == ["/image-etc/passwd", "/image/etc/passwd", "read-only", "5:6"]
    assert (path / "sub/file").read_text() + Path(f"{path}-file").read_text() == "one\ntwo\n"


@pytest.mark.parametrize("cluster", ["ptrace"], indirect=True)
def test_an_event_names_the_isolation_if_a_volume_needs_a_mount(cluster):
    cluster.create("driver", {"data": {"csi": {"driver": "example.test"}}}, container("main", "data:/data"))
    cluster.wait_for_event("driver", "needs namespaces, but this node isolates containers with ptrace")
    cluster.ctl("delete", "pod/driver")


@pytest.mark.parametrize("cluster", ["ptrace"], indirect=True)
def test_a_crash_of_the_kubelet_keeps_running_pods_and_no_secret_of_a_deleted_pod(cluster):
    volumes = {"memory": MEMORY, "key": {"secret": {"secretName": "key"}}}
    main = container("main", "memory:/memory key/key:/etc/key key:/key")
    cluster.create("deleted", volumes, main)
    cluster.run("kept", volumes, main)
    cluster.wait_for_output("deleted", "cat /key/key", "hidden")
    cluster.sh("kept", "echo kept >/memory/file")
    uid = cluster.ctl("get", "pod/deleted", "-o", "jsonpath={.metadata.uid}")
    directory = cluster.state / "kubelet/pods" / uid
    assert any(file.is_relative_to(directory) for file in cluster.secrets())
    assert (directory.parent.stat().st_uid, directory.parent.stat().st_mode & 0o777) == (USER, 0o700)
    kubelet = json.loads((cluster.state / "run/kubelet.pid").read_text())["pid"]
    os.kill(kubelet, signal.SIGSTOP)
    try:
        cluster.ctl("delete", "pod/deleted", "--force", "--grace-period=0")
    finally:
        os.kill(kubelet, signal.SIGKILL)
    until(lambda: not directory.exists(), "the deleted pod's files are gone", 90)
    cluster.ctl("annotate", "pod/kept", "update=now")
    cluster.wait_for_output("kept", "cat /memory/file /key/key /etc/key", "kept hiddenhidden")


@pytest.mark.parametrize("cluster", ["ptrace"], indirect=True)
def test_a_full_backup_restores_a_claim_and_has_no_files_of_pods(cluster):
    cluster.ctl("delete", "pods", "--all")
    cluster.apply("PersistentVolumeClaim", "data", spec=CLAIM)
    volumes = {"claim": {"persistentVolumeClaim": {"claimName": "data"}}, "key": {"secret": {"secretName": "key"}}}
    cluster.run("saved", volumes, container("main", "claim:/claim key:/key"))
    expected = " ".join(cluster.sh("saved", f"cd /claim; {WRITE} {LIST}"))
    assert "./secret 999:998 0" in expected
    cluster.ctl("backup", "create", "--full", str(backup := cluster.host.home / "backup"))
    assert not [path for path in backup.rglob("*") if path.name in ("pods", "key", "token")]
    cluster.ctl("down", "--purge")
    cluster.ctl("backup", "restore", str(backup))
    cluster.ctl("up")
    cluster.wait_for_output("saved", f"cd /claim; {LIST}", expected)


def check_change_to_namespaces(cluster: Cluster) -> None:
    """Write volumes with ptrace, stop the cluster, and read them after a start with namespaces."""
    is_root = isinstance(cluster.host, RootComputer)  # /run belongs to the test, and a user gets a substitute for /var
    cluster.apply("PersistentVolumeClaim", "data", spec=CLAIM)
    volumes = {
        "claim": {"persistentVolumeClaim": {"claimName": "data"}},
        "empty": {"emptyDir": {}},
        "memory": MEMORY,
        "host": {"hostPath": {"path": "/run/data" if is_root else "/var/missing/data"}},
        "words": {"configMap": {"name": "words", "defaultMode": 0o444}},
        "key": {"secret": {"secretName": "key"}},
    }
    mounts = "claim:/claim key/key:/key empty:/empty claim/part:/part memory:/memory host:/host words:/words"
    user = container("user", "words:/words", securityContext={"runAsUser": 999})
    cluster.run("data", volumes, container("main", mounts), user, securityContext={"fsGroup": 2000})
    cluster.sh("data", f"for top in /claim /empty /part; do cd $top; {WRITE} done; echo >/memory/file; echo x >/host/x")
    script = f"for top in /claim /empty; do cd $top; {LIST}; done; cat /host/x /key"
    expected = " ".join(cluster.sh("data", script))
    assert "./part/secret 999:998 0 " in expected and "./of-root 0:2000 644 " in expected

    assert cluster.secrets()
    cluster.ctl("down")
    assert not cluster.secrets()

    cluster.host.isolation = "namespaces"
    cluster.ctl("up")
    cluster.wait_for_output("data", f"ls /memory; {script}", expected)
    until(lambda: cluster.host.run("ctl", "exec", "data", "-c", "user", "--", "true", check=False).returncode == 0)
    assert cluster.sh("data", "cat /words/word; stat -Lc :%g:%a /words/word", "user") == ["old:2000:444"]


@pytest.mark.parametrize("kind", [Computer, RootComputer], ids=["single-id", "root"])
def test_data_is_kept_and_secrets_are_not_when_the_cluster_stops_and_gets_namespaces(kind):
    with kind(has_ids=False, isolation="ptrace") as host:
        try:
            (cluster := Cluster(host)).start()
            check_change_to_namespaces(cluster)
        finally:
            host.ctl("down", "--purge")
