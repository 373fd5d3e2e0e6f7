"""Snapshots, node sizes and kept clusters, as the users of the test kit get them."""

import json
import re
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from urllib.request import urlopen

import pytest
from support import releases
from support.rootless_host import Computer

from knarr import TemporaryCluster

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.needs("newuidmap"),
]

SERVE = "trap 'echo stop >>/data/log; exit' TERM; echo start >>/data/log; busybox httpd -f -p 8000 -h /data & wait"
APP = f"""
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {{name: hats.example.test}}
spec:
  group: example.test
  scope: Namespaced
  names: {{plural: hats, kind: Hat}}
  versions: [{{name: v1, served: true, storage: true, schema: {{openAPIV3Schema: {{type: object}}}}}}]
---
apiVersion: v1
kind: Service
metadata: {{name: db}}
spec: {{type: NodePort, selector: {{app: db}}, ports: [{{port: 8000}}]}}
---
apiVersion: apps/v1
kind: StatefulSet
metadata: {{name: db}}
spec:
  selector: {{matchLabels: {{app: db}}}}
  template:
    metadata: {{labels: {{app: db}}}}
    spec:
      securityContext: {{runAsUser: 999}}
      containers:
      - name: db
        image: "db:1"
        command: [busybox, sh, -c, {json.dumps(SERVE)}]
        volumeMounts: [{{name: data, mountPath: /data}}]
        readinessProbe: {{httpGet: {{port: 8000, path: /log}}, periodSeconds: 1}}
        resources: {{requests: {{memory: 50Mi}}}}
  volumeClaimTemplates:
  - metadata: {{name: data}}
    spec: {{accessModes: [ReadWriteOnce], resources: {{requests: {{storage: 1Gi}}}}}}
"""
DEPLOY = "ctl apply -f app.yaml && ctl wait -f app.yaml --for=ready --timeout=200s"
POD = """
def pod(name, cpu="0", command=("true",), **spec):
    container = {"name": "c", "image": "db:1", "command": command, "resources": {"requests": {"cpu": cpu}}}
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name}, "spec": {"containers": [container], **spec}}
"""

HOLLOW_TESTS = """
import pytest
import ctl  # the project's own

def test_the_copy(knarr_env, knarr):
    assert ctl.main() == "mine"
    assert knarr.in_namespace("default").get("statefulset/db")["status"]["readyReplicas"] == 1
    assert knarr.get("hats") == []
    with pytest.raises(knarr.CtlError):
        knarr.get("hat/missing")
    knarr.apply(pod("tolerant", "3", tolerations=[{"key": "gpu", "operator": "Exists"}], nodeSelector={"zone": "b"}))
    assert knarr.get("pod/tolerant")["spec"]["nodeName"] == "hollow-2"
    knarr.apply(pod("large", "2"), wait=False)
    message = knarr.wait("pod/large", ["condition=PodScheduled=False", "create"])["status"]["conditions"][0]["message"]
    assert "1 Insufficient cpu" in message and "1 node(s) had untolerated taint" in message

def test_fails(knarr):
    knarr.ctl("create", "configmap", "evidence")
    assert False
"""

CONTAINER_TESTS = """
from urllib.request import urlopen

def test_the_copy(knarr):
    db = knarr.in_namespace("default")
    assert db.exec("pod/db-0", "busybox", "stat", "-c%u", "/data/log") == "999\\n"
    assert urlopen(db.url("service/db") + "/log", timeout=60).read() == b"start\\nstop\\nstart\\n"

def test_the_substitute_for_a_host_path(knarr_session):
    assert (knarr_session.state_dir / "kubelet/host-paths/mnt+data/rows").is_dir()

def test_eviction(knarr):
    hog = ["busybox", "sh", "-c", "busybox dd if=/dev/zero bs=200M | busybox sleep 999"]
    knarr.apply(pod("hog", command=hog), wait=False)
    status = knarr.wait("pod/hog", "jsonpath={.status.reason}=Evicted")["status"]
    assert "The node was low on resource: memory" in status["message"]
    knarr.wait("nodes", lambda nodes: nodes[0]["spec"]["taints"][0]["key"] == "node.kubernetes.io/memory-pressure")
    assert knarr.in_namespace("default").get("pod/db-0")["status"]["phase"] == "Running"
"""


def sh(user: Computer, script: str, check: bool = True) -> str:
    return user.run("sh", "-c", f"cd; {script}", check=check).stdout


def test_a_copy_without_containers_has_sized_nodes_and_is_kept_after_a_failure() -> None:
    with Computer() as user:
        (user.home / "app.yaml").write_text(APP)
        sh(user, f"ctl test-cluster --no-containers --node-spec cpu=1 --save snapshot -- sh -c '{DEPLOY}'")
        settings = (
            "knarr_snapshot = snapshot\nknarr_nodes = 2\nknarr_node_specs = 2:cpu=4,label=zone=b,taint=gpu:NoSchedule"
        )
        (user.home / "pytest.ini").write_text(f"[pytest]\naddopts = -p no:asyncio --basetemp=temp\n{settings}\n")
        (user.home / "ctl.py").write_text("def main(): return 'mine'")
        (user.home / "test_app.py").write_text(POD + HOLLOW_TESTS)
        output = sh(user, "pytest --knarr-keep-failed -n 1", check=False)
        export, remove = re.findall(r"kept the cluster of test_app.py::test_fails -*\n(.*)\n(.*)\n", output)[0]
        try:
            assert "1 failed, 1 passed" in output, output
            assert "evidence" in sh(user, f"{export}; ctl get configmaps")
        finally:
            sh(user, remove)
        assert not Path(remove.split()[-1]).exists()


def test_a_copy_without_root_has_the_data_and_evicts_pods_that_exceed_its_node() -> None:
    with Computer() as user:
        (user.home / "app.yaml").write_text(APP)
        (user.home / "test_app.py").write_text(POD + CONTAINER_TESTS)
        prepare = f"ctl image from-host busybox --tag db:1 && {DEPLOY}"
        prepare += " && mkdir -p $KNARR_STATE_DIR/kubelet/host-paths/mnt+data/rows"
        sh(user, f"ctl test-cluster --node-spec memory=256Mi --save snapshot -- sh -c '{prepare}'")
        assert "3 passed" in sh(user, "pytest -p no:asyncio --basetemp=temp --knarr-snapshot snapshot")


@pytest.mark.long
@pytest.mark.serial
def test_copies_run_alongside_the_original_and_share_nothing(tmp_path: Path) -> None:
    (tmp_path / "app.yaml").write_text(APP)
    with ExitStack() as stack:
        original = stack.enter_context(TemporaryCluster(2, node_specs=["1:taint=full:NoSchedule"]))
        db = stack.enter_context(original.namespace())
        db.ctl("image", "from-host", "busybox", "--tag", "db:1")
        db.apply(tmp_path / "app.yaml")
        assert db.get("pod/db-0")["spec"]["nodeName"].endswith("-2")
        original.save(tmp_path / "snapshot")
        copies = [TemporaryCluster(snapshot=tmp_path / "snapshot") for _ in range(2)]
        with ThreadPoolExecutor() as pool:
            list(pool.map(stack.enter_context, copies))
        apps = [db, *(stack.enter_context(copy.namespace()).in_namespace(db.namespace) for copy in copies)]
        for number, app in enumerate(apps):
            app.exec("pod/db-0", "busybox", "sh", "-c", f"echo {number} >>/data/log")
        for number, app in enumerate(apps):
            expected = f"start\nstop\nstart\n{number}\n"
            assert app.exec("pod/db-0", "busybox", "wget", "-qO-", "db:8000/log") == expected
            assert urlopen(f"{app.url('service/db')}/log", timeout=60).read().decode() == expected


@pytest.mark.long
def test_a_snapshot_of_the_last_release_opens_and_is_verified() -> None:
    with Computer() as user:
        (release := user.directory / "release").mkdir()
        old = f"PYTHONPATH={releases.unpack(releases.WITH_SNAPSHOTS, release)} ctl"
        (user.home / "app.yaml").write_text(APP)
        sh(user, f"{old} test-cluster --save old -- sh -c 'ctl image from-host busybox --tag db:1 && {DEPLOY}'")
        assert "files" not in json.loads((user.home / "old/snapshot.json").read_text())
        read = "ctl exec db-0 -- busybox grep -c start /data/log"
        assert sh(user, f"ctl test-cluster --snapshot old --save new -- {read}") == "2\n"
        assert sh(user, f"ctl test-cluster --snapshot new -- {read}") == "3\n"
        for damage in (
            "truncate -s 512 volumes/*",
            "echo [] >cri/images/catalog.json",
            "rm -r cri/images/blobs",
            "truncate -s 20000 backup.tar",
        ):
            sh(user, f"rm -rf copy; cp -r old copy; cd copy; {damage}")
            assert "is damaged" in sh(user, "! ctl test-cluster --snapshot copy -- true 2>&1")
