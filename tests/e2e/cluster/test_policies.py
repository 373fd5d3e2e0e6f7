"""Network policies on two nodes: the traffic that they allow, by address and by service, and their cleanup."""

import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from typing import Any

import pytest
from support.waiting import until

from knarr.ctl.local.state.settings_file import read_settings

NODES = 2
SERVE = """
import http.server, threading
http.server.SimpleHTTPRequestHandler.protocol_version = "HTTP/1.1"
for port in (8000, 8001):
    server = http.server.ThreadingHTTPServer(("", port), http.server.SimpleHTTPRequestHandler)
    threading.Thread(target=server.serve_forever).start()
"""
# Prints for each address:port whether it responds. A connection alone is not enough, since a proxy might accept it.
PROBE = """
import concurrent.futures, http.client, sys
def answers(target):
    try:
        connection = http.client.HTTPConnection(target, timeout=2)
        connection.request("HEAD", "/")
        return str(connection.getresponse().status == 200)
    except OSError:
        return "False"
print(*concurrent.futures.ThreadPoolExecutor().map(answers, sys.argv[1:]))
"""

# Prints whether the cluster DNS responds.
RESOLVE = """
import os, socket
os.environ["RES_OPTIONS"] = "timeout:1 attempts:1"
try:
    print(bool(socket.gethostbyname("web.default.svc.cluster.local.")))
except OSError:
    print(False)
"""

# Sends requests over one connection until it breaks.
HOLD = """
import http.client, sys, time
connection = http.client.HTTPConnection(sys.argv[1], timeout=60)
connection.connect()
connection.auto_open = 0
try:
    while True:
        connection.request("HEAD", "/")
        connection.getresponse().read()
        print("answered", flush=True)
        connection.sock.settimeout(2)
        time.sleep(0.1)
except OSError:
    print("cut")
"""


def pod(name: str, node: str, script: str) -> dict[str, Any]:
    ports = [{"containerPort": 8000, "name": "http"}]
    container = {"name": "c", "image": "python:host", "imagePullPolicy": "Never", "ports": ports}
    spec = {
        "nodeName": node,
        "terminationGracePeriodSeconds": 0,
        "containers": [{**container, "command": ["python3", "-c", script]}],
    }
    return {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}


def policy(name: str, selects: str, **spec: Any) -> dict[str, Any]:
    selector = {"matchLabels": {"app": selects}}
    body = {"podSelector": selector, **spec}
    return {"apiVersion": "networking.k8s.io/v1", "kind": "NetworkPolicy", "metadata": {"name": name}, "spec": body}


def hold(cluster: Any, target: str) -> subprocess.Popen[str]:
    """Make the pod ``near`` send requests to ``target`` over one connection, until it breaks."""
    argv = [sys.executable, "-m", "knarr.ctl", "exec", "near", "--", "python3", "-c", HOLD, target]
    environment = {**os.environ, "KNARR_STATE_DIR": str(cluster.state_dir)}
    return subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, text=True)


def table_exists(cluster: Any) -> bool:
    """Whether the packet filter has a table of this cluster's policies."""
    services = read_settings(cluster.layout).service_cidr.partition("/")[0]
    tables = subprocess.run(["nft", "list", "tables"], check=True, capture_output=True, text=True).stdout
    return f"knarr_policy_{services.replace('.', '_')}\n" in tables


@pytest.fixture(scope="module")
def pods(cluster: Any) -> dict[str, str]:
    """``web`` and ``near`` on one node, ``far`` on another; the targets by which they reach ``web``."""
    one, other = (node["metadata"]["name"] for node in cluster.get("nodes")["items"])
    sleep = "import time; time.sleep(10000)"
    objects = [pod("web", one, SERVE), pod("near", one, sleep), pod("far", other, sleep)]
    ports = [{"port": 80, "targetPort": 8000}]
    spec = {"selector": {"app": "web"}, "type": "NodePort", "ports": ports}
    objects.append({"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": spec})
    cluster.ctl("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))
    cluster.ctl("wait", "pod", "--all", "--for=condition=Ready", "--timeout=60s")
    address = cluster.get("pod", "web")["status"]["podIP"]
    return {"http": f"{address}:8000", "other": f"{address}:8001", "service": "web.default:80"}


@pytest.fixture
def opens(cluster: Any, pods: dict[str, str]) -> Callable[..., None]:
    """Wait until exactly these targets respond to a client."""

    def check(client: str, *names: str) -> None:
        def matches() -> bool:
            results = cluster.ctl("exec", client, "--", "python3", "-c", PROBE, *pods.values()).split()
            reached = {name for name, result in zip(pods, results, strict=True) if result == "True"}
            return reached == set(names)

        until(matches, f"{client} reaches {names}")

    return check


def test_policies_decide_which_pods_reach_each_other(
    cluster: Any, pods: dict[str, str], opens: Callable[..., None]
) -> None:
    def apply(*objects: dict[str, Any]) -> None:
        cluster.ctl("apply", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    opens("near", *pods)
    opens("far", *pods)

    holding = [hold(cluster, pods[name]) for name in ("http", "service")]
    assert [process.stdout.readline() for process in holding] == ["answered\n"] * 2
    apply(policy("deny", "web", policyTypes=["Ingress"]))
    assert [process.communicate()[0].splitlines()[-1] for process in holding] == ["cut"] * 2
    opens("near")
    opens("far")
    opens("web", *pods)  # a pod always reaches itself
    host, _, port = pods["http"].partition(":")
    with socket.create_connection((host, int(port)), timeout=5):  # a node reaches its pods, to probe them
        pass

    to_friend = {"from": [{"podSelector": {"matchLabels": {"app": "far"}}}], "ports": [{"port": "http"}]}
    apply(policy("allow", "web", ingress=[to_friend]))
    opens("far", "http", "service")
    opens("near")

    apply(policy("quiet", "far", policyTypes=["Egress"]))
    opens("far")

    cluster.kill("proxy")  # the nftables rules stay in force until the next proxy takes over
    opens_directly = cluster.ctl("exec", "near", "--", "python3", "-c", PROBE, pods["http"]).split()
    assert opens_directly == ["False"]
    cluster.up()
    opens("near")
    cluster.ctl("delete", "netpol", "quiet")
    opens("far", "http", "service")

    cluster.ctl("delete", "netpol", "--all")
    opens("near", *pods)
    assert not table_exists(cluster)


def test_egress_rules_apply_to_dns_and_to_the_ingress_controller(cluster: Any, pods: dict[str, str]) -> None:
    backend = {"service": {"name": "web", "port": {"number": 80}}}
    ingress = {"apiVersion": "networking.k8s.io/v1", "kind": "Ingress", "metadata": {"name": "web"}}
    cluster.ctl("apply", "-f", "-", stdin=json.dumps(ingress | {"spec": {"defaultBackend": backend}}))
    until(lambda: "service/ingress" in cluster.ctl("get", "services", "-A", "-o", "name"), "the ingress has a Service")
    spec = cluster.get("service", "ingress", "-n", "kube-system")["spec"]
    node = cluster.get("pod", "near")["status"]["hostIP"]
    targets = [f"{spec['clusterIP']}:80", f"{node}:{spec['ports'][0]['nodePort']}"]

    def expect(*expected: bool) -> None:
        def matches() -> bool:
            output = cluster.ctl("exec", "near", "--", "python3", "-c", RESOLVE + PROBE, *targets)
            return output.split() == [str(value) for value in expected]

        until(matches, f"DNS and the two addresses of the ingress respond as in {expected}")

    expect(True, True, True)
    holding = hold(cluster, targets[0])
    assert holding.stdout.readline() == "answered\n"
    to_dns = {"ports": [{"protocol": "UDP", "port": 53}]}
    cluster.ctl("apply", "-f", "-", stdin=json.dumps(policy("out", "near", policyTypes=["Egress"], egress=[to_dns])))
    assert holding.communicate()[0].splitlines()[-1] == "cut"
    expect(True, False, False)

    cluster.ctl("apply", "-f", "-", stdin=json.dumps(policy("deny", "web", policyTypes=["Ingress"])))
    to_edge = {"to": [{"namespaceSelector": {"matchLabels": {"name": "ingress-nginx"}}}]}
    cluster.ctl("apply", "-f", "-", stdin=json.dumps(policy("out", "near", policyTypes=["Egress"], egress=[to_edge])))
    expect(False, True, True)  # the backend's ingress rules admit the controller
    cluster.ctl("delete", "netpol,ingress", "--all")


def test_new_pods_wait_for_a_stopped_proxy_only_if_the_rules_concern_them(
    cluster: Any, pods: dict[str, str], opens: Callable[..., None]
) -> None:
    node = cluster.get("pod", "far")["spec"]["nodeName"]

    def create(*objects: dict[str, Any]) -> None:
        cluster.ctl("create", "-f", "-", stdin=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}))

    def client(name: str, target: str, **annotations: str) -> dict[str, Any]:
        """Return a pod whose init container probes ``target`` at once."""
        item = pod(name, node, "import time; time.sleep(10000)")
        probe = {"name": "probe", "command": ["python3", "-c", PROBE, target], "ports": []}
        item["spec"]["initContainers"] = [item["spec"]["containers"][0] | probe]
        item["metadata"]["annotations"] = annotations
        return item

    def result(name: str) -> str:
        cluster.ctl("wait", "pod", name, "--for=condition=Initialized", "--timeout=60s")
        return cluster.ctl("logs", name, "-c", "probe").strip()

    def waiting() -> set[str]:
        events = cluster.get("events", "--field-selector=reason=WaitingForNetworkPolicy")["items"]
        return {event["involvedObject"]["name"] for event in events}

    lineage = {"knarr.dev/keep-address": "friend"}
    friends = [{"podSelector": {"matchLabels": {"app": app}}} for app in ("friend", "jailed")]
    friend = pod("friend", node, "import signal, sys; signal.signal(15, lambda *_: sys.exit()); signal.pause()")
    friend["metadata"]["annotations"] = lineage
    friend["spec"]["terminationGracePeriodSeconds"] = 30  # so that its deletion waits until its address is free
    create(policy("web", "web", ingress=[{"from": friends}]), friend)
    cluster.ctl("wait", "pod", "friend", "--for=condition=Ready", "--timeout=60s")
    opens("friend", *pods)
    address = cluster.get("pod", "friend")["status"]["podIP"]

    os.kill(proxy := cluster.pid("proxy"), signal.SIGSTOP)
    try:
        cluster.ctl("delete", "pod", "friend")
        create(policy("jail", "jailed", policyTypes=["Egress"]), client("jailed", pods["http"]))
        create(client("heir", pods["http"], **lineage), client("free", "127.0.0.1:1"))
        assert result("free") == "False"
        until(lambda: waiting() >= {"jailed", "heir"}, "the pods report that they wait")
        assert "free" not in waiting()
        assert cluster.get("pod", "heir")["status"]["podIP"] == address
    finally:
        os.kill(proxy, signal.SIGCONT)
    assert [result("jailed"), result("heir")] == ["False", "False"]
    cluster.ctl("delete", "pod", "jailed", "heir", "free", "--wait=false")
    cluster.ctl("delete", "netpol", "--all")


def test_a_stopped_cluster_leaves_no_table(cluster: Any) -> None:
    cluster.ctl("apply", "-f", "-", stdin=json.dumps(policy("deny", "web")))
    until(lambda: table_exists(cluster), "the policy is kept")
    cluster.kill("proxy")
    cluster.ctl("down")
    assert not table_exists(cluster)
