"""The commands of ctl and the test kit, for an ordinary user whose cluster has no namespaces."""

import json
import subprocess
import sys

import pytest
from support.rootless_host import USER, Computer
from support.waiting import until

pytestmark = [pytest.mark.root, pytest.mark.timeout(300), pytest.mark.needs("busybox"), pytest.mark.needs("curl")]

REFUSAL = "needs namespaces, but this node isolates containers with ptrace"
SERVER = "trap exit TERM; mkdir -p /www; echo hello >/www/index.html; httpd -f -p {} -h /www & wait"
CURL = ("curl", "--silent", "--max-time", "30")
SUITE = """
import http.server, json, ssl, subprocess, threading, urllib.request
from base64 import b64encode
from pathlib import Path

import pytest


def test_a_pod_is_reached_directly_and_through_its_service(knarr):
    knarr.apply(Path("web.json"))
    for target in ("pod/web", "service/web"):
        with urllib.request.urlopen(knarr.url(target), timeout=60) as response:
            assert response.read() == b"hello\\n"


class Hook(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": False, "status": {"message": "no way"}}
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(review).encode())


def test_a_webhook_in_the_test_process_is_called(knarr):
    request = "req -config /dev/null -x509 -newkey rsa:2048 -nodes -keyout key -out cert -subj /CN=hook -addext"
    subprocess.run(["openssl", *request.split(), "subjectAltName=IP:127.0.0.1"], check=True)
    server = http.server.HTTPServer(("127.0.0.1", 0), Hook)
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain("cert", "key")
    server.socket = tls.wrap_socket(server.socket, True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    bundle = b64encode(Path("cert").read_bytes()).decode()
    client = {"url": f"https://127.0.0.1:{server.server_port}", "caBundle": bundle}
    rule = {"apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"], "operations": ["CREATE"]}
    hook = {"name": "a.b.c", "sideEffects": "None", "admissionReviewVersions": ["v1"], "clientConfig": client}
    kind = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
    knarr.apply({**kind, "metadata": {"name": "hook"}, "webhooks": [{**hook, "rules": [rule]}]})
    with pytest.raises(Exception, match="no way"):
        for number in range(1000):  # until the API server has seen the configuration
            knarr.apply({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": f"s{number}"}})
"""


def web(name: str = "web", address: str = "80", **fields) -> str:
    """Return the manifest of a pod with a web server, and of its Service."""
    main = {"name": "main", "image": "box", "imagePullPolicy": "Never", "command": ["sh", "-c", SERVER.format(address)]}
    metadata = {"name": name, "labels": {"app": name}}
    pod = {"kind": "Pod", "spec": {"containers": [main | {"ports": [{"containerPort": 80}]}], **fields}}
    service = {"kind": "Service", "spec": {"selector": metadata["labels"], "ports": [{"port": 80}]}}
    items = [{"apiVersion": "v1", "metadata": metadata, **item} for item in (pod, service)]
    return json.dumps({"apiVersion": "v1", "kind": "List", "items": items})


def project(host: Computer, name: str, files: dict[str, str]):
    (directory := host.home / name).mkdir()
    for file, text in files.items():
        (directory / file).write_text(text)
    subprocess.run(["chown", "-R", f"{USER}:{USER}", directory], check=True)
    return directory


def fetch(host: Computer, subject: str, *flags: str) -> str:
    return host.run(*CURL, host.ctl(*flags, "url", subject, "--timeout=2m").strip()).stdout


@pytest.fixture(scope="module")
def host():
    with Computer(has_ids=False, isolation="ptrace") as host:
        try:
            host.ctl("image", "from-host", "busybox", "--tag=box")
            host.notes = host.run("ctl", "up").stderr
            host.run("ctl", "create", "--filename=-", input=web())
            yield host
        finally:
            host.ctl("down", "--purge")


def test_a_new_cluster_prints_its_limits_once(host):
    assert host.notes.count("Without namespaces") == 1
    assert "Without namespaces" not in host.run("ctl", "up").stderr


def test_urls_lead_to_services_of_each_type_and_to_ingresses(host):
    for kind in ("ClusterIP", "NodePort", "LoadBalancer"):
        host.ctl("expose", "pod/web", f"--name={kind.lower()}", f"--type={kind}", "--port=81", "--target-port=80")
        assert fetch(host, f"service/{kind.lower()}") == "hello\n"
    host.ctl("create", "ingress", "web", "--rule=web.localhost/*=web:80")
    until(lambda: fetch(host, "ingress/web") == "hello\n")


def test_why_sees_the_sockets_of_the_pod_and_not_those_of_the_host(host):
    host.ctl("expose", "pod/web", "--name=wrong", "--port=81")
    host.run("ctl", "create", "--filename=-", input=web("shy", "127.0.0.1:80"))
    until(lambda: "the program listens on 80." in host.run("ctl", "why", "service/wrong", check=False).stdout)
    until(lambda: "127.0.0.1" in host.run("ctl", "why", "service/shy", check=False).stdout.partition("\n")[0])


def test_commands_that_need_namespaces_name_the_isolation(host):
    for words in ("intercept pod/web -- true", "lab up", "join 127.0.0.1:1 --token=x --discovery-token-ca-cert-hash=x"):
        result = host.run("ctl", *words.split(), check=False)
        assert result.returncode == 1 and REFUSAL in result.stderr, result.stderr


def test_dev_deploys_manifests_and_serves_their_https_names(host):
    directory = project(host, "site", {"web.json": web("site")})
    command = [*host.as_user, "env", f"--chdir={directory}", "ctl", "dev", "--filename=web.json"]
    with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT) as dev:
        try:
            url = next(line.split()[-1].decode() for line in dev.stdout if b"service/site: https://" in line)
            assert host.run(*CURL, "--insecure", url).stdout == "hello\n"
        finally:
            dev.terminate()
            dev.communicate()


@pytest.mark.needs("openssl")
def test_the_fixture_runs_pods_and_calls_a_webhook_of_the_host(host):
    directory = project(host, "suite", {"web.json": web(), "test_web.py": SUITE})
    assert "2 passed" in host.run("env", f"--chdir={directory}", sys.executable, "-m", "pytest", "-q").stdout


def test_a_kind_cluster_maps_ports_to_the_pods_of_its_workers(host):
    mapping = {"containerPort": 30080, "hostPort": 8089}
    nodes = [{"role": "control-plane", "extraPortMappings": [mapping]}, {"role": "worker"}]
    config = json.dumps({"kind": "Cluster", "apiVersion": "kind.x-k8s.io/v1alpha4", "nodes": nodes})
    try:
        assert "Without namespaces" in host.run("ctl", "kind", "create", "cluster", "--config=-", input=config).stderr
        host.ctl("--cluster=kind", "image", "from-host", "busybox", "--tag=box")
        host.run("ctl", "--cluster=kind", "create", "--filename=-", input=web(nodeName="kind-worker"))
        host.ctl("--cluster=kind", "create", "service", "nodeport", "port", "--tcp=80", "--node-port=30080")
        host.ctl("--cluster=kind", "label", "pod/web", "app=port", "--overwrite")
        until(lambda: host.run(*CURL, "127.0.0.1:8089", check=False).stdout == "hello\n")
    finally:
        host.ctl("kind", "delete", "cluster")


def test_a_backup_brings_the_pods_back_after_a_purge(host):
    backup = str(host.home / "backup")
    host.ctl("backup", "create", "--full", backup)
    host.ctl("down", "--purge")
    host.ctl("backup", "restore", backup)
    host.ctl("up")
    until(lambda: fetch(host, "service/web") == "hello\n")
