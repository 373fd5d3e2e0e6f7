"""An unprivileged user runs the examples of docs/test/pytest.md, and tests that fail or are interrupted."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from support.rootless_host import PROJECT, USER, Computer
from support.waiting import until

from knarr.containers.leniencies import Leniency

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(400),
    pytest.mark.needs("newuidmap"),
]

GUIDE = (PROJECT / "docs/test/pytest.md").read_text()
APP_TEST, _, OPERATOR_TEST, SCRIPT = re.findall(r"^```python\n(.*?)^```", GUIDE, re.MULTILINE | re.DOTALL)
PYTEST_COMMAND, CTL_COMMAND = re.findall(r"^```\n(\w.*)\n```", GUIDE, re.MULTILINE)
FILES = {
    "pytest.ini": "[pytest]\naddopts = -q -p no:cacheprovider -p no:asyncio --basetemp=../pytest\n",
    "httpx.py": """
from types import SimpleNamespace
from urllib.request import urlopen
def get(url):
    return SimpleNamespace(status_code=urlopen(url, timeout=60).status)
""",
    "protos/__init__.py": "",  # a package of the project, with the name of one of knarr's
    "Dockerfile": """
FROM python:host
RUN python3 -c "import os; open('/stamp', 'w').write(os.urandom(8).hex())"
CMD python3 -c "import time; time.sleep(2)"; python3 -m http.server --bind 0.0.0.0
""",
    "k8s/shop.yaml": """
apiVersion: apps/v1
kind: Deployment
metadata: {name: shop}
spec:
  selector: {matchLabels: {app: shop}}
  template:
    metadata: {labels: {app: shop}}
    spec: {containers: [{name: shop, image: "shop:test", imagePullPolicy: Always}]}
---
apiVersion: v1
kind: Service
metadata: {name: shop}
spec: {selector: {app: shop}, ports: [{port: 80, targetPort: 8000}]}
""",
}

DENY_NAMESPACES = """
import ctypes, os, struct, sys
unshare, setns, mount, ptrace = {"x86_64": (272, 308, 165, 101), "aarch64": (97, 268, 40, 117)}[os.uname().machine]
rules = [(0x20, 0, 0, 0)]  # load the number of the system call
for call, error in ((unshare, 1), (setns, 1), (mount, 1), (435, 38)):  # EPERM, and ENOSYS for clone3, like Docker
    rules += [(0x15, 0, 1, call), (6, 0, 0, 0x50000 + error)]
if "DENY_PTRACE" in os.environ:
    rules += [(0x15, 0, 1, ptrace), (6, 0, 0, 0x50001)]
code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in [*rules, (6, 0, 0, 0x7FFF0000)]))
libc = ctypes.CDLL(None)
assert libc.prctl(38, 1, 0, 0, 0) == libc.prctl(22, 2, struct.pack("HP", len(rules) + 1, ctypes.addressof(code))) == 0
assert os.geteuid() != 0 and libc.unshare(0x10000000) == -1
os.execvp(sys.argv[1], sys.argv[1:])
"""
UNPRIVILEGED = ("python", "-P", "-c", DENY_NAMESPACES)

CONTROL_PLANE_TESTS = """
import base64, http.server, json, os, ssl, threading
import pytest
from knarr import CtlError

@pytest.fixture(autouse=True)
def record(knarr):
    with open("../clusters", "a") as file:
        print(os.environ["PYTEST_XDIST_WORKER"], knarr.env["KNARR_STATE_DIR"], file=file)

def test_namespaces_are_deleted_with_their_volumes(knarr):
    labels = {"app": "db"}
    claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    spec = {
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": {"containers": [{"name": "db", "image": "db:1"}]}},
        "volumeClaimTemplates": [{"metadata": {"name": "data"}, "spec": claim}],
    }
    knarr.apply({"apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": {"name": "db"}, "spec": spec})
    volume = knarr.get("pvc/data-db-0")["spec"]["volumeName"]
    with pytest.raises(CtlError, match="runs no containers"):
        knarr.logs("pod/db-0")
    knarr.delete(f"namespace/{knarr.namespace}")
    knarr.wait(f"pv/{volume}", "delete")

class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        request = review.pop("request")
        if review["kind"] == "ConversionReview":
            objects = [obj | {"apiVersion": request["desiredAPIVersion"], "seen": True} for obj in request["objects"]]
            response = {"result": {"status": "Success"}, "convertedObjects": objects}
        else:
            response = {"allowed": request["name"] != "bad", "status": {"message": "no bad names"}}
        body = json.dumps(review | {"response": response | {"uid": request["uid"]}}).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

def test_webhooks_on_localhost(knarr, knarr_session):
    pki, tls = knarr_session.state_dir / "pki", ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(pki / "apiserver.crt", pki / "apiserver.key")
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
    server.socket = tls.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    ca = base64.b64encode((pki / "ca.crt").read_bytes()).decode()
    config = {"url": f"https://localhost:{server.server_port}/", "caBundle": ca}
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "example.test", "scope": "Namespaced", "names": {"plural": "hats", "kind": "Hat"},
        "versions": [{"name": v, "served": True, "storage": v == "v1", "schema": schema} for v in ("v1", "v2")],
        "conversion": {"strategy": "Webhook", "webhook": {"clientConfig": config, "conversionReviewVersions": ["v1"]}},
    }
    rule = {"apiGroups": ["example.test"], "apiVersions": ["*"], "resources": ["hats"], "operations": ["CREATE"]}
    hook = {"name": "a.example.test", "clientConfig": config, "rules": [rule], "sideEffects": "None",
            "admissionReviewVersions": ["v1"], "timeoutSeconds": 30}
    hat = {"apiVersion": "example.test/v1", "kind": "Hat", "metadata": {"name": "good"}}
    knarr.apply(
        {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration",
         "metadata": {"name": "hats"}, "webhooks": [hook]},
        {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
         "metadata": {"name": "hats.example.test"}, "spec": spec},
        hat,
    )
    assert knarr.get("hats.v2.example.test/good")["seen"]
    with pytest.raises(CtlError, match="no bad names"):
        knarr.apply(hat | {"metadata": {"name": "bad"}})
"""

FAILING_TEST = """
def test_fails(knarr):
    knarr.ctl("image", "rm", "mine:1")
    command = ["python3", "-c", "print('stamp', open('/stamp').read()); exit(3)"]
    spec = {"restartPolicy": "Never", "containers": [{"name": "c", "image": "shop:test", "command": command}]}
    spec["containers"][0]["readinessProbe"] = {"tcpSocket": {"port": 1}}
    knarr.apply({"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "p"}, "spec": spec})
"""

LENIENT_TEST = """
from urllib.request import urlopen
def pod(name, code, cpu="0", **spec):
    container = {"name": "c", "image": "python:host", "command": ["python3", "-c", code]}
    spec["containers"] = [container | {"resources": {"requests": {"cpu": cpu}}}]
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": "web"}}, "spec": spec}

def test_lenient(knarr):
    node = knarr.get("nodes")[0]["metadata"]["name"]
    serve = "from http.server import *; HTTPServer(('', 8000), SimpleHTTPRequestHandler).serve_forever()"
    flood = "import time; print(('x' * 9999 + chr(10)) * 1100); time.sleep(999)"
    knarr.apply(pod("up", serve))
    knarr.ctl("expose", "pod/up", "--port=8000", "--type=NodePort")
    url = knarr.url("service/up")
    knarr.apply(pod("deaf", flood, "999", nodeName=node, priorityClassName="system-node-critical"))
    knarr.exec("pod/up", "python3", "-c", "import socket; socket.gethostbyname('host.knarr.internal.')")
    def are_reported(events):
        urlopen(url).close()
        return len({event["message"] for event in events if event["reason"] == "NotPortable"}) == 3
    knarr.wait("events", are_reported)
"""

HANGING_TEST = """
import pathlib, time
def test_shared(knarr):
    pathlib.Path("../started").write_text(knarr.env["KNARR_STATE_DIR"])
    time.sleep(300)
def test_separate(knarr_cluster):
    pathlib.Path("../started").write_text(str(knarr_cluster.state_dir / "logs"))
    time.sleep(300)
"""


class Project(Computer):
    """A host whose user has a project with an app."""

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            path = self.home / "project" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(text)
        os.chown(self.home / "project", USER, USER)

    @property
    def as_user(self) -> list[str]:
        return [*super().as_user, "env", "-C", str(self.home / "project")]


@pytest.fixture
def project() -> Iterator[Project]:
    with Project() as user:
        user.write(FILES)
        yield user


def is_removed(state_dir: str) -> bool:
    """Whether neither a file nor a process of a temporary cluster is left."""
    directory = Path(state_dir).parent
    commands = subprocess.run(["ps", "-eww", "-o", "args="], capture_output=True, text=True, check=True).stdout
    return not directory.exists() and str(directory) not in commands


def test_workers_share_a_cluster_without_containers_where_namespaces_are_denied(project: Project) -> None:
    project.write({"test_operator.py": OPERATOR_TEST + CONTROL_PLANE_TESTS})
    assert "3 passed" in project.run(*UNPRIVILEGED, *PYTEST_COMMAND.split(), "-n", "2").stdout
    words = (project.home / "clusters").read_text().split()
    workers = set(words[::2])
    clusters = set(words[1::2])
    assert (len(workers), len(clusters)) == (2, 1)
    assert is_removed(*clusters)


@pytest.mark.long
def test_other_programs_get_a_cluster_where_namespaces_are_denied(project: Project) -> None:
    assert project.run(*UNPRIVILEGED, "python", "-c", SCRIPT).stdout.endswith("kubeconfig Running\n")
    assert "deployment.apps/shop created" in project.run(*UNPRIVILEGED, *CTL_COMMAND.split()).stdout
    assert project.run("ctl", "test-cluster", "--no-containers", "sh", "-c", "exit 7", check=False).returncode == 7
    assert " Ready " in project.run(*UNPRIVILEGED, "ctl", "test-cluster", "--", "ctl", "get", "nodes").stdout
    refused = project.run("env", "DENY_PTRACE=1", *UNPRIVILEGED, "ctl", "test-cluster", "true", check=False)
    assert refused.returncode == 1
    assert "--no-containers" in refused.stderr


def test_an_app_is_built_from_the_users_cache_and_failures_and_leniencies_are_reported(project: Project) -> None:
    project.write({"test_app.py": APP_TEST + FAILING_TEST + LENIENT_TEST})
    try:
        project.ctl("image", "from-host", "python3", "--tag", "python:host")
        project.ctl("image", "build", "-t", "mine:1", ".")
        stamp = project.ctl("container", "run", "--rm", "mine:1", "python3", "-c", "print(open('/stamp').read())")
        images = project.ctl("image", "ls", "-q")
        output = project.run("pytest", check=False).stdout
        assert project.ctl("image", "ls", "-q") == images
    finally:
        project.ctl("down", "--purge")
    assert "1 failed, 2 passed" in output, output
    error, _, report = output.partition("knarr: namespace test-fails-")
    assert "pod/p is not ready: pod p: container c has failed (exit code 3" in error
    assert re.search(rf" why pod/p\n.*code 3.* events\n.*Scheduled.* logs p .*\nstamp {stamp}", report, re.DOTALL)
    assert not (project.home / ".kube").exists()
    for leniency in (Leniency.CONNECTION_RETRY, Leniency.DNS_NAME, Leniency.CRITICAL_POD, Leniency.ROTATED_LOG):
        assert leniency.value[0] in output, output


def test_the_example_and_the_fixture_knarr_cluster(project: Project) -> None:
    files = {path.name: path.read_text() for path in (PROJECT / "examples/pytest").glob("*.*")}
    own = "def test_nodes(knarr_cluster):\n    assert len(knarr_cluster.get('nodes')['items']) == 3\n"
    project.write(files | {"test_own_cluster.py": own})
    assert "4 passed" in project.run("pytest", "-p", "no:cacheprovider", "--basetemp=../pytest").stdout


@pytest.mark.long
def test_the_fixture_knarr_cluster_is_kept_after_a_failure(project: Project) -> None:
    project.write({"test_own_cluster.py": "def test_fails(knarr_cluster):\n    assert False\n"})
    output = project.run("pytest", "-p", "no:cacheprovider", "--knarr-keep-failed", check=False).stdout
    export, remove = re.findall(r"kept the cluster of .*\n(.*)\n(.*)\n", output)[0]
    try:
        assert "Ready" in project.run("sh", "-c", f"{export}; ctl get nodes").stdout
    finally:
        project.run("sh", "-c", remove)
    assert is_removed(re.findall(r"KUBECONFIG=([^ ;]+)", export)[0])


@pytest.mark.parametrize(
    ("number", "flags"),
    [
        (signal.SIGKILL, ["--knarr-no-containers"]),
        pytest.param(signal.SIGKILL, ["-n", "1"], marks=pytest.mark.long),
        pytest.param(signal.SIGINT, [], marks=pytest.mark.long),
        (signal.SIGTERM, ["-k", "separate"]),
        pytest.param(signal.SIGINT, ["-k", "separate", "-n", "1"], marks=pytest.mark.long),
    ],
)
def test_the_cluster_is_removed_if_pytest_is_interrupted(project: Project, number: int, flags: list[str]) -> None:
    project.write({"test_hangs.py": HANGING_TEST})
    argv = [*project.as_user, "env", "--default-signal", "pytest", *flags]
    started = project.home / "started"
    with subprocess.Popen(argv, stdout=subprocess.DEVNULL, start_new_session=True) as child:
        try:
            state_dir = until(started.read_text, "the test's start", 200, retry_on=FileNotFoundError)
            assert not is_removed(state_dir)
        finally:
            os.killpg(child.pid, number)
    until(lambda: is_removed(state_dir), "the removal of the cluster", 150)
