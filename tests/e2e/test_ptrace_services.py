"""The network of an ordinary user's cluster without namespaces: Services, DNS, policies, ports and ``ctl enter``.

The cluster runs on a host that looks like a pod of an outer cluster, which accepts connections to all of 10.0.0.0/8.
"""

import json
import os
import signal
import subprocess
import sys

import pytest
from support import gateway_api, releases
from support.rootless_host import ADDRESS, FAR, ROUTER, USER, Computer
from support.waiting import until

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(300),
    pytest.mark.needs("kubectl"),
    pytest.mark.needs("curl"),
    pytest.mark.random_order(disabled=True),
]

SERVER = """
import http.server, socket, sys, threading
def answer():
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(("", 80))
        while client := sock.recvfrom(99)[1]:
            sock.sendto(f"{sys.argv[1]} {client[0]}".encode(), client)
class Page(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        body = f"{sys.argv[1]} {self.headers['X-Forwarded-For'] or self.client_address[0]}".encode()
        print(self.path, self.connection.getsockname()[0], flush=True)
        self.wfile.write(b"HTTP/1.1 200 OK\\r\\nContent-Length: %d\\r\\n\\r\\n%s" % (len(body), body))
    def log_message(*_): pass
class Server(http.server.ThreadingHTTPServer):
    def server_bind(self): self.socket.bind(self.server_address)
threading.Thread(target=answer, daemon=True).start()
with Server(("", 80), Page) as server:
    print("ready", flush=True)
    server.serve_forever()
"""
"""A server on port 80, for HTTP and UDP, that replies with its name and the address of its client."""
CLIENT = """
import socket, sys
for target in sys.argv[1:]:
    protocol, host, port = target.split(":")
    try:
        with socket.socket(type=socket.SOCK_DGRAM if protocol == "udp" else socket.SOCK_STREAM) as sock:
            sock.settimeout(3)
            server = socket.gethostbyname(host), int(port)
            if protocol == "udp":
                sock.sendto(b"?", server)
                reply, sender = sock.recvfrom(99)
            else:
                sock.connect(server)
                sock.sendall(b"GET / HTTP/1.0\\r\\nHost: web.test\\r\\n\\r\\n")
                sender = sock.getpeername()
                reply = sock.makefile("rb").read().partition(b"\\r\\n\\r\\n")[2]
            print(reply.decode() if sender == server and reply else f"failed {sender}")
    except OSError as err:
        print("failed", err)
"""
"""Asks each ``PROTOCOL:HOST:PORT``, and checks that the reply comes from the address that it has asked."""
STREAM = """
import socket, sys
sock = socket.create_connection((sys.argv[1], 80), 3)
for _ in sys.stdin:
    try:
        sock.sendall(b"GET / HTTP/1.1\\r\\n\\r\\n")
        print("open" if sock.recv(999) else "cut", flush=True)
    except OSError:
        print("cut", flush=True)
"""
BOUND = """
import socket, sys
for kind, ip in map(str.split, sys.argv[1:]):
    with socket.socket(type=int(kind)) as sock:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_BROADCAST, 1)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        sock.bind(("", 7946))
        sock.settimeout(2)
        try:
            sock.connect((ip, 80)) if kind == "1" else sock.sendto(b"?", (ip, 80))
            while kind == "2" and sock.recv(99).split()[0] not in (b"outer", b"web"):
                pass
            print("reached")
        except OSError:
            print("failed")
"""
"""Contacts the outer server or the pod ``web`` from a fixed port, at each ``SOCKET_TYPE IP``."""
OUTER_API = "10.96.0.1"


class Host(Computer):
    def kubectl(self, *words: str, **more) -> str:
        return self.run("kubectl", *words, **more).stdout

    def field(self, name: str, path: str) -> str:
        return self.kubectl("get", name, "--output", f"jsonpath={{{path}}}")

    def create(self, kind: str, name: str, spec: dict, version: str = "v1") -> None:
        item = {"apiVersion": version, "kind": kind, "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}
        self.kubectl("create", "--filename=-", input=json.dumps(item))

    def create_pod(self, name: str, node: str, script: str = SERVER, spec: dict | None = None, **fields) -> None:
        main = {"name": "main", "image": "box", "imagePullPolicy": "Never", "command": ["python3", "-c", script, name]}
        common = {"nodeName": node, "terminationGracePeriodSeconds": 0}
        self.create("Pod", name, {"containers": [main | fields], **common, **(spec or {})})

    def ask(self, pod: str, *targets: str) -> list[str]:
        return self.kubectl("exec", pod, "--", "python3", "-c", CLIENT, *targets).splitlines()

    def ask_with(self, prefix: list[str], *targets: str) -> list[str]:
        command = [*prefix, sys.executable, "-c", CLIENT, *targets]
        return subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()

    @property
    def as_stranger(self) -> list[str]:
        return [word.replace(f"id={USER}", f"id={USER + 1}") for word in self.as_user]

    @property
    def from_far(self) -> list[str]:
        return ["nsenter", "-t", str(self.world), "-n"]


def ports(number: int, **fields) -> list[dict]:
    return [{"name": name.lower(), "protocol": name, "port": number, **fields} for name in ("TCP", "UDP")]


@pytest.fixture(scope="module")
def host():
    with Host(has_ids=False, isolation="ptrace") as host:
        subprocess.run([*host.from_far, "ip", "route", "add", "local", "10.0.0.0/8", "dev", "lo"], check=True)
        host.outer_log = host.directory / "outer.log"
        with host.outer_log.open("w") as log:
            outer = subprocess.Popen([*host.from_far, sys.executable, "-c", SERVER, "outer"], stdout=log)
        try:
            host.run("env", f"KUBERNETES_SERVICE_HOST={OUTER_API}", "ctl", "up", "--nodes=2", "--node-name=node")
            host.ctl("image", "from-host", "python3", "--tag=box")
            idle = "import time; time.sleep(900)"
            host_ports = [{"containerPort": 80, "hostPort": 8081, "protocol": name} for name in ("TCP", "UDP")]
            host.create_pod(
                "web", "node", ports=host_ports, readinessProbe={"httpGet": {"port": 80}, "periodSeconds": 1}
            )
            host.create_pod("client", "node", idle)
            host.create_pod("remote", "node-2", idle)
            host.create_pod("agent", "node", idle, {"hostNetwork": True, "dnsPolicy": "ClusterFirstWithHostNet"})
            probe = {"tcpSocket": {"host": "127.0.0.1", "port": 80}, "periodSeconds": 1}
            host.create_pod("daemon", "node-2", spec={"hostNetwork": True}, readinessProbe=probe)
            service = {"type": "LoadBalancer", "selector": {"app": "web"}}
            host.create("Service", "web", service | {"ports": ports(8080, targetPort=80, nodePort=30080)})
            host.kubectl("wait", "--for=condition=Ready", "--timeout=200s", "pod", "--all")
            host.ip = {
                name: host.field(f"pod/{name}", ".status.podIP") for name in ("web", "client", "remote", "daemon")
            }
            host.ip["service"] = host.field("service/web", ".spec.clusterIP")
            host.ip["gateway"] = host.ip["web"].rpartition(".")[0] + ".1"
            until(lambda: host.ask("client", "tcp:web:8080")[0].startswith("web"))
            until(lambda: "ready" in host.outer_log.read_text())
            yield host
            assert [row for row in host.restarted_components() if not row.startswith("proxy ")] == []
        finally:
            outer.kill()
            outer.wait()
            host.ctl("down", "--purge")


def both(address: str) -> list[str]:
    return [f"tcp:{address}", f"udp:{address}"]


@pytest.mark.parametrize("pod", ["client", "remote", "web"])
def test_a_server_sees_its_client_on_every_path(host, pod):
    load_balancer = host.field("service/web", ".status.loadBalancer.ingress[0].ip")
    paths = f"{host.ip['web']}:80", "web.default:8080", f"{load_balancer}:8080", f"{ADDRESS}:8081"
    node_ports = f"{ADDRESS}:30080", f"{host.ip['daemon']}:30080"
    targets = [target for address in (*paths, *node_ports) for target in both(address)]
    assert dict(zip(targets, host.ask(pod, *targets), strict=True)) == dict.fromkeys(targets, f"web {host.ip[pod]}")


def test_a_service_accepts_a_connection_only_if_its_backend_does(host):
    closed = [{"name": "closed", "port": 81}]
    host.create("Service", "own", {"selector": {"app": "web"}, "ports": [{"name": "open", "port": 80}, *closed]})
    host.create("Service", "far", {"ports": [{"name": "open", "port": 80}, *closed]})
    subset = {"addresses": [{"ip": FAR}], "ports": [{"name": "open", "port": 80}, *closed]}
    endpoints = {"apiVersion": "v1", "kind": "Endpoints", "metadata": {"name": "far"}, "subsets": [subset]}
    host.kubectl("create", "--filename=-", input=json.dumps(endpoints))
    until(lambda: host.ask("web", "tcp:own:80", "tcp:far:80") == [f"web {host.ip['web']}", f"outer {ADDRESS}"])
    assert host.ask("web", "tcp:own:81", "tcp:far:81") == ["failed [Errno 111] Connection refused"] * 2


def test_a_node_without_a_pod_does_not_serve_a_local_node_port(host):
    service = {"type": "NodePort", "externalTrafficPolicy": "Local", "selector": {"app": "daemon"}}
    host.create("Service", "local", service | {"ports": [{"port": 80, "nodePort": 30081}]})
    until(lambda: host.ask_with(host.as_user, f"tcp:{ADDRESS}:30081")[0].startswith("daemon"))
    assert host.ask_with(host.from_far, f"tcp:{ADDRESS}:30081")[0].startswith("failed")
    assert host.ask("remote", f"tcp:{ADDRESS}:30081")[0].startswith("failed")
    assert host.ask("client", f"tcp:{host.ip['daemon']}:30081")[0].startswith("daemon")


def test_pods_on_the_hosts_network_reach_the_cluster_and_have_their_nodes_ports(host):
    assert host.ask("agent", *both("web:8080"), *both(f"{host.ip['web']}:80")) == [f"web {host.ip['gateway']}"] * 4
    assert host.ask("client", *both(f"{host.ip['daemon']}:80")) == [f"daemon {host.ip['client']}"] * 2
    assert host.ask("client", f"tcp:{host.ip['daemon']}:8081")[0].startswith("failed"), "the first node's host port"


def test_the_api_server_reaches_pods_and_every_kubelet(host):
    for path in ("pods/web:80", "services/web:tcp"):
        assert host.kubectl("get", f"--raw=/api/v1/namespaces/default/{path}/proxy/").startswith("web ")
    assert "ready" in host.kubectl("logs", "daemon")


def test_a_program_of_the_host_reaches_the_cluster_under_ctl_enter(host):
    targets = [*both(f"{host.ip['service']}:8080"), *both(f"{host.ip['web']}:80"), f"tcp:{FAR}:80"]
    entered = [*host.as_user, "ctl", "enter", "sh", "-c", '"$@" | cat', "-"]
    assert host.ask_with(entered, *targets) == [f"web {host.ip['gateway']}"] * 4 + [f"outer {ADDRESS}"]
    assert host.run("ctl", "enter", "ctl", "enter", "sh", "-c", "exit 7", check=False).returncode == 7


def test_other_hosts_keep_their_address_at_node_ports_and_host_ports(host):
    assert host.ask_with(host.from_far, *both(f"{ADDRESS}:30080"), *both(f"{ADDRESS}:8081")) == [f"web {ROUTER}"] * 4


def test_other_accounts_reach_only_the_published_ports(host):
    host.create("Service", "private", {"selector": {"app": "web"}, "ports": ports(80)})
    requested = host.ctl("url", "service/private", "--timeout=2m").split()[0].rstrip("/").rpartition("/")[2]
    assert host.ask_with(host.as_user, f"tcp:{requested}")[0].startswith("web")
    redirects = next(host.home.rglob("table/redirects"))
    links = [*redirects.glob(f"* {host.ip['service']} 8080"), *redirects.glob("* *.0.10 53")]
    real = [f"{'tcp' if link.name[0] == '1' else 'udp'}:{str(link.readlink()).replace(' ', ':')}" for link in links]
    answers = host.ask_with(host.as_stranger, "tcp:127.0.0.1:8080", "tcp:127.0.0.1:30080", f"tcp:{requested}", *real)
    assert [answer.split()[0] for answer in answers] == ["web"] * 2 + ["failed"] * 5


def test_only_the_owner_uses_the_registry(host):
    for port in (5000, 10262):
        upload = "curl", "-so/dev/null", "-w%{http_code}", "-XPOST", f"127.0.0.1:{port}/v2/app/blobs/uploads/"
        codes = [subprocess.check_output([*user, *upload]) for user in (host.as_user, host.as_stranger)]
        assert codes == [b"202", b"403"]


def test_a_container_can_publish_the_registrys_optional_port(host):
    host.ctl(
        "container",
        "run",
        "-d",
        "--name=flask",
        "--pull=never",
        "-p",
        "5000:80",
        "box",
        "python3",
        "-c",
        SERVER,
        "flask",
    )
    until(lambda: host.ask_with(host.as_user, "tcp:127.0.0.1:5000")[0].startswith("flask"))
    host.ctl("container", "rm", "--force", "flask")
    until(lambda: host.run("curl", "-sf", "127.0.0.1:5000/v2/", check=False).stdout == "{}")


def test_an_ingress_and_a_forwarded_port_lead_to_the_pod(host):
    host.kubectl("create", "ingress", "web", "--rule=web.test/*=web:8080")
    until(lambda: host.ask("client", "tcp:web.test:80") == [f"web {host.ip['client']}"])
    with subprocess.Popen(
        [*host.as_user, "kubectl", "port-forward", "web", "7001:80"], stdout=subprocess.PIPE
    ) as forward:
        try:
            forward.stdout.readline()
            assert host.ask_with(host.as_user, "tcp:127.0.0.1:7001") == ["web 127.0.0.1"]
        finally:
            forward.terminate()


def test_a_gateway_leads_to_the_pod(host):
    def apply(*items):
        return host.run("kubectl", "apply", "-f-", input="\n".join(map(json.dumps, items)), check=False).returncode == 0

    assert apply(*gateway_api.crds())
    route = gateway_api.route("web", {"backendRefs": [gateway_api.backend("web", 8080)]})
    until(lambda: apply(gateway_api.gateway(gateway_api.listener(port=8088)), route))
    address = until(lambda: host.field("gateway/main", ".status.addresses[*].value"))
    until(lambda: host.ask("client", f"tcp:{address}:8088") == [f"web {host.ip['client']}"])
    until(lambda: host.ask_with(host.as_user, "tcp:127.0.0.1:8088") == ["web 127.0.0.1"])


def test_a_policy_holds_on_every_path_and_cuts_open_connections(host):
    paths = [*both(f"{host.ip['web']}:80"), *both("web:8080"), f"tcp:{ADDRESS}:30080", f"tcp:{ADDRESS}:8081"]
    command = [*host.as_user, "kubectl", "exec", "-i", "remote", "--", "python3", "-c", STREAM, host.ip["web"]]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as stream:

        def state() -> str:
            print(file=stream.stdin, flush=True)
            return stream.stdout.readline()

        assert state() == "open\n"
        friends = [{"from": [{"podSelector": {"matchLabels": {"app": "client"}}}]}]
        spec = {"podSelector": {"matchLabels": {"app": "web"}}, "ingress": friends}
        host.create("NetworkPolicy", "friends", spec, "networking.k8s.io/v1")
        until(lambda: state() == "cut\n")
    assert {answer.split()[0] for answer in host.ask("remote", *paths)} == {"failed"}
    assert host.ask_with(host.from_far, f"tcp:{ADDRESS}:30080")[0].startswith("failed")
    assert set(host.ask("client", *paths)) == {f"web {host.ip['client']}"}

    targets = f"1 {FAR}", f"2 {ROUTER}", "2 255.255.255.255"
    from_fixed_port = "exec", "client", "--", "python3", "-c", BOUND, *targets
    assert host.kubectl(*from_fixed_port).split() == ["reached"] * 3
    spec = {"podSelector": {"matchLabels": {"app": "client"}}, "policyTypes": ["Egress"]}
    host.create("NetworkPolicy", "locked", spec, "networking.k8s.io/v1")
    until(lambda: host.ask("client", f"tcp:{FAR}:80")[0].startswith("failed"))
    assert host.kubectl(*from_fixed_port).split() == ["failed"] * 3
    ingress = host.kubectl("get", "--namespace=kube-system", "service/ingress", "-o", "jsonpath={.spec.clusterIP}")
    assert {
        answer.split()[0] for answer in host.ask("client", f"tcp:{host.ip['service']}:8080", f"tcp:{ingress}:80")
    } == {"failed"}
    host.kubectl("delete", "networkpolicy", "--all")
    until(lambda: host.ask("remote", "tcp:web:8080")[0].startswith("web"))


def test_a_new_pod_waits_for_its_policy_while_the_proxy_is_stopped(host):
    (row,) = (row for row in host.ctl("status").splitlines() if row.startswith("proxy "))
    os.kill(proxy := int(row.split()[2]), signal.SIGSTOP)
    try:
        spec = {"podSelector": {"matchLabels": {"app": "jailed"}}, "policyTypes": ["Egress"]}
        host.create("NetworkPolicy", "jail", spec, "networking.k8s.io/v1")
        command = ["python3", "-c", CLIENT, f"tcp:{host.ip['web']}:80"]
        host.create_pod("jailed", "node", spec={"restartPolicy": "Never"}, command=command)
        until(lambda: "pod/jailed" in host.kubectl("get", "events", "--field-selector=reason=WaitingForNetworkPolicy"))
    finally:
        os.kill(proxy, signal.SIGCONT)
    until(lambda: host.field("pod/jailed", ".status.phase") == "Succeeded")
    assert host.kubectl("logs", "jailed").startswith("failed")
    host.kubectl("delete", "networkpolicy/jail", "pod/jailed")


def test_services_come_back_after_a_crash_of_the_proxy(host):
    (row,) = (row for row in host.ctl("status").splitlines() if row.startswith("proxy "))
    os.kill(int(row.split()[2]), signal.SIGKILL)
    until(lambda: any(row.split()[:2] == ["proxy", "Healthy"] for row in host.restarted_components()))
    until(lambda: host.ask("client", *both("web:8080")) == [f"web {host.ip['client']}"] * 2)


def test_no_address_of_the_cluster_leads_to_the_outer_one(host):
    """The outer cluster's own addresses stay reachable, because the new cluster has avoided them."""
    unused = [f"{host.ip[name].rsplit('.', 2)[0]}.7.7" for name in ("web", "service")]
    targets = [f"tcp:{ip}:80" for ip in (*unused, host.ip["service"])]
    for pod in ("client", "agent"):
        assert [answer.split()[0] for answer in host.ask(pod, f"tcp:{OUTER_API}:80", *targets)] == [
            "outer",
            *["failed"] * 3,
        ]
    assert {answer.split()[0] for answer in host.ask_with([*host.as_user, "ctl", "enter"], *targets)} == {"failed"}

    request = {"httpGet": {"host": unused[0], "port": 80}}
    host.create_pod("probed", "node", readinessProbe=request | {"periodSeconds": 1})
    until(lambda: "Readiness probe failed" in host.kubectl("get", "events"))
    hook = {"name": "hook.example.com", "sideEffects": "None", "admissionReviewVersions": ["v1"]}
    hook["clientConfig"] = {"url": f"https://{unused[1]}:80/"}
    hook["rules"] = [{"apiGroups": [""], "apiVersions": ["v1"], "resources": ["secrets"], "operations": ["CREATE"]}]
    configuration = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingWebhookConfiguration"}
    host.kubectl("create", "-f-", input=json.dumps(configuration | {"metadata": {"name": "hook"}, "webhooks": [hook]}))
    create = "kubectl", "create", "secret", "generic", "key", "--dry-run=server"
    assert "Connection refused" in until(lambda: host.run(*create, check=False).stderr)
    reached = {line.split()[1] for line in host.outer_log.read_text().splitlines()[1:]}
    assert reached <= {OUTER_API, FAR}


def test_a_running_container_of_the_previous_release_joins_the_new_cluster():
    """Its tracer keeps running the old code, and shares the table of addresses with the new components."""
    with Host(has_ids=False, isolation="ptrace") as host:
        old = "env", f"PYTHONPATH={releases.unpack(releases.PREVIOUS, host.home / 'release')}", "ctl"
        server = "--name=old", "--pull=never", "--publish=8080:80", "box", "python3", "-c", SERVER, "old"
        try:
            host.run(*old, "image", "from-host", "python3", "--tag=box")
            host.run(*old, "container", "run", "--detach", *server)
            ip = host.run(
                *old, "container", "inspect", "-f{{.NetworkSettings.Networks.bridge.IPAddress}}", "old"
            ).stdout.strip()
            host.ctl("up")
            host.create_pod("new", host.field("nodes", ".items[0].metadata.name"))
            host.kubectl("wait", "--for=condition=Ready", "--timeout=200s", "pod/new")
            new_ip = host.field("pod/new", ".status.podIP")
            until(lambda: host.ask("new", f"tcp:{ip}:80") == [f"old {new_ip}"])
            ask = "container", "exec", "old", "python3", "-c", CLIENT, f"tcp:{new_ip}:80"
            until(lambda: host.ctl(*ask) == f"new {ip}\n")
            assert host.ask_with(host.as_user, "tcp:127.0.0.1:8080")[0].startswith("old")
            host.ctl("container", "rm", "--force", "old")
        finally:
            host.ctl("down", "--purge")
