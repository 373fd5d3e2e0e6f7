"""A user's data survives a purge in a full backup, and a test cluster is never mistaken for the user's own."""

import json
import re
from collections.abc import Iterator

import pytest
from support.host_shell import Shell, host_shell
from support.waiting import until

from knarr.ctl.local.backup.selection import is_left_out

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

DATABASE = """
import signal, sqlite3
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
db = sqlite3.connect("/data/db")
db.executescript("pragma journal_mode=wal; create table if not exists log (event); insert into log values ('start')")
open("/dev/shm/ready", "w").close()
signal.sigwait([signal.SIGTERM])
db.executescript("insert into log values ('stop')")
"""
QUERY = """
import os, sqlite3, time
while not os.path.exists("/dev/shm/ready"):
    time.sleep(0.05)
print(os.stat("/data/db").st_uid, *(row[0] for row in sqlite3.connect("/data/db").execute("select * from log")))
"""
POD = f"""
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {{name: db}}
spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: db}}
spec:
  nodeSelector: {{disk: fast}}
  securityContext: {{runAsUser: 999}}
  volumes: [{{name: data, persistentVolumeClaim: {{claimName: db}}}}]
  containers:
  - name: db
    image: "db:1"
    command: [python3, -c, {json.dumps(DATABASE)}]
    volumeMounts: [{{name: data, mountPath: /data}}]
"""
TWIN = """
apiVersion: v1
kind: Pod
metadata: {name: twin, labels: {app: twin}}
spec:
  containers: [{name: web, image: "web:1", command: [busybox, sh, -c, "echo WHO >/index.html; busybox httpd -f"]}]
---
apiVersion: v1
kind: Service
metadata: {name: node-port}
spec: {type: NodePort, selector: {app: twin}, ports: [{port: 80, nodePort: 30481}]}
---
apiVersion: v1
kind: Service
metadata: {name: external}
spec: {type: NodePort, externalIPs: [198.51.100.77], selector: {app: twin}, ports: [{port: 80}]}
---
apiVersion: v1
kind: Service
metadata: {name: balancer}
spec: {type: LoadBalancer, selector: {app: twin}, ports: [{port: 8000, targetPort: 80, nodePort: 30482}]}
"""
FETCH = """
for name in node-port external balancer; do
    url=$(ctl url service/$name --timeout=2m)
    python -c "import sys, urllib.request as r; print(r.urlopen(sys.argv[1], timeout=60).read().decode())" "$url"
done
"""


@pytest.fixture
def sh(request: pytest.FixtureRequest) -> Iterator[Shell]:
    with host_shell(request.param) as shell:
        yield shell


@pytest.mark.parametrize(
    ("sh", "nodes"), [("user", 1), pytest.param("root", 2, marks=pytest.mark.long)], indirect=["sh"]
)
def test_databases_and_images_survive_a_purge_in_a_full_backup(sh: Shell, nodes: int) -> None:
    def query_both() -> list[str]:
        sh('ctl container run -d --name db -v data:/data db:1 python3 -c "$DATABASE"', DATABASE=DATABASE)
        in_pod = until(
            lambda: sh('ctl exec db -- python3 -c "$QUERY"', QUERY=QUERY), "the pod", 200, retry_on=AssertionError
        )
        return [in_pod, sh('ctl container exec db python3 -c "$QUERY"', QUERY=QUERY)]

    def list_files() -> set[str]:
        # A database deletes its journals when it stops.
        return set(sh.as_root("find state -type f ! -name 'db-*' -printf '%P\\n'").splitlines())

    sh(f"ctl up --nodes {nodes} --node-spec {nodes}:label=disk=fast; ctl image from-host python3 --tag db:1")
    sh('ctl container volume create --label kept=yes data; printf %s "$POD" | ctl apply -f -', POD=POD)
    assert query_both() == ["999 start\n", "0 start\n"]
    sh("ctl container create --name cache -v /rows db:1 true; ctl container rename cache queue; mkdir disk")
    sh.as_root("mount -t tmpfs disk disk; mkdir -m 700 disk/lost+found")  # a rootless cluster does not see this mount
    sh("ctl container run -d --rm --name brief db:1 python3 -c 'import signal; signal.pause()'")
    refusal = sh("ln -s disk saved; ! ctl backup create --full saved 2>&1; ctl container kill brief")
    assert "the container brief, which --rm" in refusal and "stopped" not in refusal
    sh("echo '# edited' >>state/registries.toml")
    used = list_files()
    output = sh("ctl backup create --full saved 2>&1; ctl get pod db")
    assert sh("ctl container inspect -f '{{.State.Status}}' db") == "running\n"
    assert "the images and 3 volumes" in output and "not in the backup: Docker's containers" in output
    assert "(was /rows in the container queue)" in sh(
        "ctl down --purge; test ! -e state; ctl backup restore saved 2>&1"
    )
    assert [name for name in used - list_files() if not is_left_out(name)] == []
    assert "# edited" in sh("cat state/registries.toml")
    sh.as_root("test -d disk/lost+found; umount -l disk")
    sh("ctl container run --name early db:1 python3 -V")  # the control plane has not assigned a pod range yet
    sh("ctl up")
    assert query_both() == ["999 start stop start\n", "0 start stop start\n"]
    assert sh("ctl container volume ls -q --filter label=kept=yes") == "data\n"
    sh("ctl down; ctl container start -a early")


@pytest.mark.long
@pytest.mark.parametrize("sh", ["root", "user"], indirect=True)
def test_what_cannot_work_is_refused_before_anything_stops(sh: Shell) -> None:
    sh("ctl up; ctl container volume create data; fallocate -l 40M state/volumes/data/_data/large; ln -s state link")
    sh("mkdir small inodes readonly alias; touch file; ln -s loop loop; mkdir other; touch other/notes")
    sh.as_root(
        "mount -t tmpfs -o size=20m a small; mount -t tmpfs -o nr_inodes=6 a inodes; mount -t tmpfs -o ro a readonly;"
        "mount --bind state alias; mkdir closed; chown 1:1 closed"
    )
    refusals = {
        "small": "does not fit in .*small: it needs about",
        "small/new": "does not fit",
        "inodes": "inodes, but only",
        "readonly": "cannot write the backup to .*readonly .Read-only file system",
        "readonly/a/b": "Read-only file system",
        "link/new": "is in the state directory",
        "alias/new": "is in the state directory",
        "file": "is not just a full backup",
        "file/new": "cannot write the backup",
        "loop": "cannot write the backup",
        "other": "is not just a full backup",
    }
    if sh("id -u") != "0\n":
        refusals["closed"] = "Permission denied"
    for target, reason in refusals.items():
        output = sh(f"! ctl backup create --full {target} 2>&1")
        assert re.search(reason, output) and "stopped" not in output
    assert "files are limited to" in sh("ulimit -f 20000; ! ctl backup create --full saved 2>&1")
    assert sh("ls -A small; ls -A inodes; ctl backup create --full saved >&2") == ""
    assert "does not fit in" in sh("! ctl --state-dir small/state backup restore saved 2>&1")
    assert "is not writable" in sh("! ctl --state-dir readonly/state backup restore saved 2>&1")
    assert "too long for a socket" in sh(f"! ctl --state-dir {'x' * 100} backup restore saved 2>&1")
    assert sh("find small -type f ! -empty") == ""


@pytest.mark.long
@pytest.mark.parametrize("sh", ["root", "user"], indirect=True)
def test_a_full_backup_needs_no_cluster(sh: Shell) -> None:
    run = "ctl container run --rm -v data:/data box:1 busybox"
    sh(f"ctl image from-host busybox --tag box:1; {run} touch /data/first; ctl backup create --full saved")
    sh(f"test -S state/run/docker.sock; {run} touch /data/second; ctl down; ctl backup create --full saved")
    sh("test ! -e state/run; ctl down --purge; cp -r saved cut; truncate -s 1024 cut/volumes/*")
    assert "is damaged" in sh("! ctl backup restore cut 2>&1")
    sh("ctl backup restore saved")
    assert sh(f"{run} ls /data").split() == ["first", "second"]


@pytest.mark.long
@pytest.mark.parametrize("sh", ["root", "user"], indirect=True)
def test_urls_lead_to_their_own_cluster_if_two_have_the_same_manifests(sh: Shell) -> None:
    deploy = f'printf %s "$TWIN" | ctl apply -f - >&2{FETCH}'
    sh("ctl up; ctl image from-host busybox --tag web:1")
    assert sh(deploy, TWIN=TWIN.replace("WHO", "mine")).split() == ["mine"] * 3
    script = f"{deploy}\nunset KUBECONFIG DOCKER_HOST; KNARR_STATE_DIR=$HOME/state{FETCH}"
    output = sh('ctl test-cluster --nodes 2 -- sh -ec "$SCRIPT"', SCRIPT=script, TWIN=TWIN.replace("WHO", "test"))
    assert output.split() == ["test"] * 3 + ["mine"] * 3


@pytest.mark.long
@pytest.mark.parametrize("sh", ["user"], indirect=True)
def test_a_copy_runs_the_images_that_were_built_after_its_snapshot(sh: Shell) -> None:
    build = """printf 'FROM box:1\\nCMD ["busybox", "echo", "%s"]' $CODE >app/Dockerfile; ctl image build -t $TAG app"""
    sh(f"mkdir app; ctl image from-host busybox --tag box:1; {build}", CODE="old", TAG="inherited:1")
    sh('ctl test-cluster --save saved -- sh -c "$BUILD"', BUILD=build, CODE="old", TAG="built:1")
    sh(f"for TAG in inherited:1 built:1; do {build}; done", CODE="new")
    script = "ctl container run --network none inherited:1; ctl container run --network none built:1"
    warning, *lines = sh(f"ctl test-cluster --snapshot saved -- sh -c '{script}' 2>&1").splitlines()
    assert warning.startswith("warning: your image built:1 differs") and lines == ["new", "new"]
    assert "without your images" in sh("ctl --state-dir typo test-cluster -- true 2>&1")


@pytest.mark.long
@pytest.mark.parametrize("sh", ["user"], indirect=True)
def test_substitutes_for_a_stopped_cluster_and_for_lost_files_are_announced(sh: Shell) -> None:
    sh("ctl up; ctl down; ctl image from-host busybox --tag box:1")
    sh("ctl container run -d --name web --stop-timeout 0 -p 8080:80 box:1 busybox httpd -f")
    assert "a Service may have that name too" in sh("ctl url web 2>&1")
    output = sh("ctl down; rm -r state/store state/pki/ca.key; ctl up 2>&1")
    assert "ca.crt is missing or damaged" in output and "starts without the cluster's objects" in output
