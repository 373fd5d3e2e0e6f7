"""A cluster of ``ctl up --kubernetes``: flags, permissions, renewal, a second host, and a restore to etcd."""

import json
import shlex
import shutil
import sys
from collections.abc import Iterator
from pathlib import Path
from uuid import uuid4

import pytest
from support import csi_driver
from support.machines import Machine, Machines
from support.programs import require, system_program
from support.waiting import until
from support.web_pods import start_web

from knarr.control.api.serialization.encode import to_json
from knarr.control.kubelet.storage.provisioner import volume_for
from knarr.ctl.local.state.layout import Layout
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim
from knarr.protos.k8s.storage_v1_pb2 import StorageClass

NEEDS = ("kube-apiserver", "busybox", "curl", "etcd", "openssl")
pytestmark = [pytest.mark.needs(*NEEDS), pytest.mark.timeout(400)]

NODE = ("--as=system:node:a", "--as-group=system:nodes")
PROXY = ("--as=system:kube-proxy",)
ADDONS = ("--as=knarr:addons",)

CSI_USER = """
{apiVersion: storage.k8s.io/v1, kind: CSIDriver, metadata: {name: hostpath.test}, spec: {}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: csi}
provisioner: hostpath.test
volumeBindingMode: WaitForFirstConsumer
allowVolumeExpansion: true
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: csi}
spec: {storageClassName: csi, accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Mi}}}
---
apiVersion: v1
kind: Pod
metadata: {name: csi}
spec:
  nodeSelector: {test/zone: z1}
  terminationGracePeriodSeconds: 1
  volumes: [{name: data, persistentVolumeClaim: {claimName: csi}}]
  containers:
  - name: main
    image: "web.invalid/busybox:host"
    command: [busybox, sleep, "1000"]
    volumeMounts: [{name: data, mountPath: /data}]
"""


@pytest.fixture(scope="module")
def programs() -> str:
    require(*NEEDS)
    return f"--kubernetes={Path(shutil.which('kube-apiserver')).parent}"


@pytest.fixture(scope="module")
def hosts(programs) -> Iterator[list[Machine]]:
    with Machines(2) as machines:
        yield machines


@pytest.fixture(scope="module")
def plane(hosts, programs, tmp_path_factory) -> Machine:
    flags = ("--feature-gates=HPAScaleToZero=true", "--runtime-config=autoscaling/v1=false")
    hosts[0].ctl("up", programs, *flags, "--kube-apiserver-arg=service-node-port-range=31000-31000")
    start_web(tmp_path_factory.mktemp("web"), hosts[0].ctl)
    return hosts[0]


def layout_of(host: Machine) -> Layout:
    return Layout(Path(host.run("sh", "-c", "echo $KNARR_STATE_DIR").stdout.strip()))


def may(plane: Machine, user: tuple[str, ...], request: str) -> bool:
    answer = plane.run("ctl", *user, "auth", "can-i", *request.split(), check=False)
    assert answer.stdout.startswith(("yes", "no")), answer.stderr
    return answer.stdout.startswith("yes")


def manifest(directory: Path, obj: dict) -> str:
    (path := directory / "object.json").write_text(json.dumps(obj))
    return f"--filename={path}"


@pytest.mark.parametrize(
    ("flag", "cause"),
    [
        ("--feature-gates=NoSuchGate=true", "unrecognized feature gate: NoSuchGate"),
        pytest.param("--kube-scheduler-arg=no-such=1", "unknown flag: --no-such", marks=pytest.mark.long),
        ("--kube-controller-manager-arg=cluster-signing-key-file=/missing", "/missing: no such file"),
    ],
)
def test_a_refused_flag_leaves_nothing_behind(hosts, programs, flag, cause) -> None:
    host = hosts[0]
    layout = layout_of(hosts[0])
    assert cause in host.refused("up", programs, flag)
    assert "Healthy" not in host.run("ctl", "status", check=False).stdout
    assert not any(path.exists() for path in (layout.run, layout.data_version, layout.state_dir / "store"))
    saved = layout.settings.read_text() if layout.settings.exists() else ""
    assert "kubernetes" not in saved and "missing" not in saved


def test_the_flags_reach_the_server(plane) -> None:
    metrics = plane.ctl("get", "--raw", "/metrics").splitlines()
    assert next(line for line in metrics if 'name="HPAScaleToZero"' in line).endswith(" 1")
    assert {"autoscaling/v1", "autoscaling/v2"} & {*plane.ctl("api-versions").split()} == {"autoscaling/v2"}
    plane.ctl("create", "service", "nodeport", "single", "--tcp=80")
    assert "80:31000" in plane.ctl("get", "service", "single")
    assert "already up" in plane.ctl("up")
    assert "'ctl down'" in plane.refused("up", "--feature-gates=")


def test_status_and_doctor_name_the_control_plane(plane) -> None:
    plane.wait_for_status("The control plane is Kubernetes 1.", is_healthy=True)
    assert "the control plane is Kubernetes 1." in plane.run("ctl", "doctor", check=False).stdout


def test_the_new_ports_need_authentication(plane) -> None:
    def status(url: str, identity: str = "") -> str:
        tls = layout_of(plane).tls(identity)
        login = ("--cert", str(tls.cert), "--key", str(tls.key)) if identity else ()
        return plane.run("curl", "-sko/dev/null", "-w%{http_code}", *login, f"https://{url}", check=False).stdout

    for url in ("127.0.0.1:6443/api/v1/pods", "127.0.0.1:10257/metrics", "127.0.0.1:10259/metrics"):
        assert status(url) in ("401", "403")
        assert status(url, "admin") == "200"
    metrics = "127.0.0.1:10261/apis/metrics.k8s.io/v1beta1/nodes"
    assert [status(metrics, name) for name in ("", "kubelet", "front-proxy-client")] == ["000", "000", "200"]
    for version in ("v1", "v1beta1"):
        assert f'"metrics.k8s.io/{version}"' in plane.ctl("get", "--raw", f"/apis/metrics.k8s.io/{version}/nodes")


def test_components_have_only_the_permissions_that_they_need(plane) -> None:
    for user, request in ((NODE, "list secrets"), (PROXY, "list pods"), (ADDONS, "create pods")):
        assert not may(plane, user, request)
    assert "not allowed" in plane.refused(*NODE, "label", "node", "a", "node-restriction.kubernetes.io/x=y")
    plane.ctl("create", "ingress", "web", "--rule=web.example/*=web:80,tls=served")
    until(lambda: may(plane, PROXY, "watch secrets/served"), "access to the Ingress's Secret")
    assert not may(plane, PROXY, "watch secrets/other")
    plane.ctl("delete", "ingress", "web")
    until(lambda: not may(plane, PROXY, "watch secrets/served"), "the end of that access")


def test_a_node_creates_volumes_only_on_its_own_disk(plane, tmp_path) -> None:
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": {"string": "1Mi"}}}}
    claim = PersistentVolumeClaim(metadata={"name": "data", "namespace": "default", "uid": "1"}, spec=spec)
    own, foreign = (to_json(volume_for(claim, StorageClass(), node, tmp_path)) for node in "ab")
    assert "own disk" in plane.refused(*NODE, "create", manifest(tmp_path, foreign), "--dry-run=server")
    plane.ctl(*NODE, "create", manifest(tmp_path, own), "--dry-run=server")


@pytest.mark.parametrize(("host", "decision"), [("DNS:a", "Approved,Issued"), ("IP:127.0.0.1", "Denied")])
def test_a_node_gets_a_serving_certificate_only_for_itself(plane, tmp_path, host, decision) -> None:
    subject = f"-subj /O=system:nodes/CN=system:node:a -addext subjectAltName={host}"
    command = f"openssl req -new -key {layout_of(plane).tls('kubelet').key} {subject} | base64 -w0"
    spec = {"signerName": "kubernetes.io/kubelet-serving", "usages": ["digital signature", "server auth"]}
    request = {
        "apiVersion": "certificates.k8s.io/v1",
        "kind": "CertificateSigningRequest",
        "metadata": {"generateName": "serving-"},
        "spec": {**spec, "request": plane.run("sh", "-c", command).stdout},
    }
    name = plane.ctl(*NODE, "create", manifest(tmp_path, request), "-o", "name").strip()
    until(lambda: decision in plane.ctl("get", name), "the decision")


def test_a_field_that_nodes_lack_becomes_an_event(plane, tmp_path) -> None:
    spec = {"ports": [{"port": 9, "protocol": "SCTP"}]}
    service = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "sctp"}, "spec": spec}
    plane.ctl("create", manifest(tmp_path, service))
    until(lambda: "SCTP is not supported" in plane.ctl("get", "events"), "the event")


def test_a_csi_volume_is_attached_mounted_expanded_and_detached(plane, tmp_path) -> None:
    plane.ctl("wait", "--for=create", "csinode/a")  # even without a driver
    (path := tmp_path / "csi.yaml").write_text(CSI_USER)
    plane.ctl("apply", "-f", str(path))
    driver = plane.start(sys.executable, "-P", csi_driver.__file__, str(plane.state_dir), str(tmp_path))
    plane.ctl("wait", "--for=condition=Ready", "pod/csi", "--timeout=2m")
    plane.ctl("exec", "csi", "--", "busybox", "touch", "/data/cargo")
    assert list(tmp_path.glob("vol-*/cargo"))

    def is_expanded() -> bool:
        plane.ctl("annotate", "--overwrite", "pod/csi", f"sync={uuid4()}")  # saves waiting for the periodic sync
        return plane.ctl("get", "pvc/csi", "-o=jsonpath={.status.capacity.storage}") == "2Mi"

    plane.ctl("patch", "pvc/csi", "-p", '{"spec": {"resources": {"requests": {"storage": "2Mi"}}}}')
    until(is_expanded)
    plane.ctl("delete", "pod/csi")
    until(lambda: "hostpath.test^" not in plane.ctl("get", "node/a", "-o=json"), "the node to release the volume")
    until(lambda: not plane.ctl("get", "volumeattachments", "-o=name"), "the volume to be detached")
    plane.ctl("delete", "--ignore-not-found", "-f", str(path))
    assert "registered stage publish expand unpublish unstage" in driver.communicate(timeout=60)[0]
    until(lambda: csi_driver.NAME not in plane.ctl("get", "node/a", "csinode/a", "-o=json"), "the driver to be gone")


def test_renewed_certificates_are_served_without_a_restart(plane) -> None:
    layout = layout_of(plane)
    pid = layout.pid_file("apiserver").read_text()
    for name in ("apiserver", "controllers", "scheduler", "addons", "front-proxy-client", "apiserver-client"):
        layout.tls(name).cert.write_text("")
    plane.run(sys.executable, "-m", "knarr.ctl.admin.service", "renew", str(layout.state_dir))
    plane.wait_for_status("addons", is_healthy=True)  # it compares each served certificate with its file
    # kube-apiserver closes its connections to kubelets when it first loads the new client certificate.
    page = ("exec", "daemonset/web", "--", "busybox", "cat", "/w/index.html")
    assert until(lambda: plane.ctl(*page), "exec", retry_on=AssertionError) == "a\n"
    assert layout.pid_file("apiserver").read_text() == pid


def test_another_host_joins_restarts_and_leaves(plane, hosts) -> None:
    worker = hosts[1]
    assert "needs knarr's API server" in plane.refused("token", "create", "--control-plane")
    worker.run(*shlex.split(plane.ctl("token", "create")))
    worker.ctl("down", "--timeout=0")
    worker.ctl("up")

    def page_of_worker() -> str:
        [pod] = json.loads(plane.ctl("get", "pods", "--field-selector=spec.nodeName=b", "-o", "json"))["items"]
        plane.ctl("exec", pod["metadata"]["name"], "--", "busybox", "nslookup", "web.default.svc.cluster.local.")
        return plane.run("curl", "-sm2", pod["status"]["podIP"]).stdout

    assert until(page_of_worker, "the worker's pod", retry_on=(AssertionError, KeyError, ValueError)) == "b\n"
    assert "no response" not in worker.wait_for_status("control-plane", is_healthy=True)
    plane.ctl("delete", "daemonset/web", "--cascade=orphan")
    plane.ctl("delete", "pods", "--all", "--grace-period=1")
    assert "'ctl delete node b'" in worker.ctl("leave")
    plane.ctl("delete", "node", "b")


def test_a_backup_is_restored_to_etcd_with_the_saved_choice(plane, tmp_path) -> None:
    backup = str(tmp_path / "backup.tar")
    url = "http://127.0.0.1:2379"
    uid = plane.ctl("get", "service", "web", "-o", "jsonpath={.metadata.uid}")
    plane.ctl("backup", "create", backup)
    plane.ctl("down", "--purge")
    etcd = f"{system_program('etcd')} --data-dir={tmp_path}/etcd"
    plane.run("sh", "-c", f"setsid {etcd} </dev/null >/dev/null 2>&1 &")  # it stops with the machine
    until(lambda: "true" in plane.run("curl", "-s", f"{url}/health", check=False).stdout, "etcd")
    plane.ctl("backup", "restore", backup, f"--store-endpoints={url}", "--store-prefix=/lab")
    assert "server Kubernetes" in plane.ctl("up")
    assert plane.ctl("get", "service", "web", "-o", "jsonpath={.metadata.uid}") == uid
    assert "autoscaling/v1" not in plane.ctl("api-versions").split()
