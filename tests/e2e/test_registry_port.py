"""The registry only borrows port 5000, with and without root. Each host has its own network and mount namespaces."""

import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from support.rootless_host import USER, Computer
from support.waiting import until

from knarr.ctl.local.host.port_forwarder.start import borrowed_ports

pytestmark = [
    pytest.mark.root,
    pytest.mark.timeout(600),
    pytest.mark.random_order(disabled=True),
    pytest.mark.needs("newuidmap", "busybox", "curl", "ss"),
]

OWN_ADDRESS = "127.0.0.1:10262"
REGISTRY = "{}"
"""The registry's response to ``GET /v2/``. The other servers respond with their names."""
KIND = """\
kind: Cluster
apiVersion: kind.x-k8s.io/v1alpha4
nodes: [{role: control-plane, extraPortMappings: [{containerPort: 5000, hostPort: 5000}]}]
"""
UPLOAD_FROM_ONE_PORT = """
import os, socket, sys
clients, source = [], ("127.0.0.1", 0)
for argument in sys.argv[1:]:
    user, port = map(int, argument.split(":"))
    os.seteuid(user)
    clients.append(client := socket.socket())
    os.seteuid(0)
    client.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    client.bind(source)
    source = client.getsockname()
    client.connect(("127.0.0.1", port))
for client in clients:
    client.sendall(b"POST /v2/a/blobs/uploads/ HTTP/1.0\\r\\n\\r\\n")
print(*(client.recv(1000).split()[1].decode() for client in clients))
"""
"""Connects from one source port for each argument ``USER:PORT``, and prints the statuses of the registry."""
LOOK_UP_IN_REVERSE = """
import socket
from knarr.linux import conntrack, netlink
with socket.create_connection(("127.0.0.1", 10262), source_address=("127.0.0.77", 0)) as sender:
    kernel = netlink.Netlink(netlink.NETLINK_NETFILTER)
    client, _ = conntrack.original_endpoints(kernel, conntrack.TCP, sender.getpeername(), sender.getsockname())
    print(client[1])
"""
"""Looks up a connection as if its server had sent the first tracked packet, and prints the client's port."""


def server(name: str) -> list[str]:
    """The command of a web server on port 5000 that responds to ``GET /v2/`` with ``name``."""
    script = f"mkdir -p /w/v2; echo {name} >/w/v2/index.html; exec busybox httpd -f -p 5000 -h /w"
    return ["busybox", "sh", "-ec", script]


class Host(Computer):
    def __init__(self, is_root: bool) -> None:
        super().__init__()
        self.is_root = is_root

    @property
    def as_user(self) -> list[str]:
        words = [word for word in super().as_user if not (self.is_root and word.startswith(("setpriv", "--")))]
        return [*words, f"KNARR_STATE_DIR={self.home}/state", f"KNARR_CLUSTERS_DIR={self.home}/clusters"]

    def get(self, address: str = "localhost:5000", path: str = "/v2/") -> str:
        return self.run("curl", "-s", "--max-time", "10", f"{address}{path}", check=False).stdout.strip()

    def wait_for(self, response: str) -> None:
        until(lambda: self.get() == response, f"{response} on port 5000")

    def repositories(self) -> list[str]:
        return json.loads(self.get(OWN_ADDRESS, "/v2/_catalog"))["repositories"]

    def push(self, name: str) -> bool:
        self.ctl("image", "tag", "box:1", name)
        return self.run("ctl", "image", "push", name, check=False).returncode == 0

    def create_pod(self, name: str, *flags: str, host_port: int = 0) -> None:
        ports = [{"containerPort": 5000, "hostPort": host_port}]
        container = {"name": "c", "image": "box:1", "command": server(name), "ports": ports}
        spec = {"containers": [container], "terminationGracePeriodSeconds": 0}
        pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": name, "labels": {"app": name}}, "spec": spec}
        self.run("ctl", *flags, "create", "-f", "-", input=json.dumps(pod))

    @contextmanager
    def program(self, *prefix: str) -> Iterator[None]:
        """Run a server of the host on port 5000, as Flask would."""
        pages = self.directory / "pages"
        (pages / "v2").mkdir(parents=True, exist_ok=True)
        (pages / "v2/index.html").write_text("program")
        command = ["busybox", "httpd", "-f", "-p", "127.0.0.1:5000", "-h", str(pages)]
        with subprocess.Popen([*self.as_user, *prefix, *command]) as process:
            try:
                until(lambda: "busybox" in self.run("ss", "-Hltnp", "sport = 5000").stdout, "the program to listen")
                yield
            finally:
                process.kill()

    def pid_of(self, component: str) -> int:
        rows = (line.split() for line in self.run("ctl", "status", check=False).stdout.splitlines())
        return next(int(row[2]) for row in rows if row[:1] == [component])


@pytest.fixture(scope="module", params=["root", "rootless"])
def host(request: pytest.FixtureRequest) -> Iterator[Host]:
    """A host whose cluster has started while a program had the port."""
    with Host(request.param == "root") as host:
        try:
            with host.program():
                host.ctl("up")
                assert host.get() == "program"
            host.ctl("image", "from-host", "busybox", "--tag", "box:1")
            yield host
        finally:
            host.run("ctl", "kind", "delete", "clusters", "--all", check=False)
            host.ctl("down", "--purge")


def test_the_registry_takes_the_port_when_it_becomes_free(host: Host) -> None:
    host.wait_for(REGISTRY)
    assert host.push("localhost:5000/first")
    assert "first" in host.repositories()
    assert f"KNARR_REGISTRY={OWN_ADDRESS}\n" in host.ctl("env")
    if not host.is_root:
        until(lambda: borrowed_ports(host.home / "state/logs") == {"127.0.0.1:5000"}, "the forwarder's report")


@pytest.mark.parametrize(("first", "second"), [(10262, 5000), (5000, 10262)])
def test_the_user_is_known_even_if_the_kernel_changes_the_source_port(host: Host, first: int, second: int) -> None:
    host.wait_for(REGISTRY)
    upload = [*([] if host.is_root else ["ctl", "enter"]), sys.executable, "-c", UPLOAD_FROM_ONE_PORT]
    assert host.run(*upload, f"0:{first}", f"0:{second}").stdout == "202 202\n"
    if host.is_root:
        assert host.run(*upload, f"0:{first}", f"{USER}:{second}").stdout == "202 403\n"
        assert host.run(*upload, f"{USER}:{first}", f"0:{second}").stdout == "403 202\n"


def test_the_server_is_not_taken_for_the_client_if_it_sent_the_first_tracked_packet(host: Host) -> None:
    enter = [] if host.is_root else ["ctl", "enter"]
    assert host.run(*enter, sys.executable, "-c", LOOK_UP_IN_REVERSE).stdout == "10262\n"


@pytest.mark.parametrize("published", ["127.0.0.1:5000:5000", "5000:5000"])
def test_a_container_takes_the_port_and_gets_the_next_push(host: Host, published: str) -> None:
    host.wait_for(REGISTRY)
    assert host.push("localhost:5000/before")  # a connection that stayed open would lead the next push astray
    host.ctl("container", "run", "-d", "--name=mine", "-p", published, "box:1", *server("container"))
    try:
        assert not host.push("localhost:5000/astray"), "the container is not a registry"
        host.wait_for("container")
        assert host.push(f"{OWN_ADDRESS}/meanwhile")
        assert "astray" not in host.repositories()
    finally:
        host.ctl("container", "rm", "-f", "mine")
    host.wait_for(REGISTRY)


def test_a_host_port_takes_the_port(host: Host) -> None:
    host.create_pod("pod", host_port=5000)
    host.wait_for("pod")
    host.ctl("delete", "pod", "pod")
    host.wait_for(REGISTRY)


def test_a_load_balancer_takes_the_port_where_it_is_published_on_localhost(host: Host) -> None:
    host.create_pod("balanced")
    host.ctl("expose", "pod", "balanced", "--type=LoadBalancer", "--port=5000")
    url = host.ctl("url", "service/balanced", "--timeout=1m").strip().rstrip("/")
    until(lambda: host.get(url) == "balanced", "the load balancer")
    host.wait_for(REGISTRY if host.is_root else "balanced")
    host.ctl("delete", "service,pod", "balanced")
    host.wait_for(REGISTRY)


def test_a_mapping_of_another_cluster_takes_the_port(host: Host) -> None:
    host.run("ctl", "kind", "create", "cluster", "--config=-", input=KIND)
    host.run("sh", "-ec", 'eval "$(ctl env --docker)"; ctl kind load docker-image box:1')
    host.create_pod("mapped", f"--state-dir={host.home}/clusters/kind", host_port=5000)
    host.wait_for("mapped")
    assert not host.push("localhost:5000/astray")
    host.ctl("kind", "delete", "cluster")
    host.wait_for(REGISTRY)
    assert "astray" not in host.repositories()


def test_the_port_changes_hands_although_knarrs_processes_fail(host: Host) -> None:
    host.wait_for(REGISTRY)
    owner = host.pid_of("proxy" if host.is_root else "forwarder")
    registry = host.pid_of("registry")
    if host.is_root:  # without root, the forwarder needs a socket on the port
        os.kill(owner, signal.SIGSTOP)
        try:
            with host.program():
                assert host.get() == "program", "even the first connection, although the redirect is still there"
        finally:
            os.kill(owner, signal.SIGCONT)
    os.kill(owner, signal.SIGKILL)
    os.kill(registry, signal.SIGKILL)
    until(lambda: host.run("ctl", "status", check=False).returncode == 0, "both to restart")
    host.wait_for(REGISTRY)


def test_a_flag_moves_the_port(host: Host) -> None:
    assert "take the cluster down first" in host.run("ctl", "up", "--registry-port=0", check=False).stderr
    host.ctl("down")
    host.ctl("up", "--registry-port=5005")
    assert host.get("localhost:5005") == REGISTRY
    assert host.get() == ""
    with host.program():
        assert host.get() == "program"


@pytest.fixture
def root_host() -> Iterator[Host]:
    with Host(is_root=True) as host:
        try:
            host.ctl("up")
            host.wait_for(REGISTRY)
            yield host
        finally:
            host.ctl("down", "--purge")


def test_another_user_cannot_serve_roots_images(root_host: Host) -> None:
    host = root_host
    pull = ("ctl", "image", "pull", "localhost:5000/shop")
    with host.program("setpriv", f"--reuid={USER}"):
        refusal = host.run(*pull, check=False).stderr
        assert f"user {USER} listens on localhost:5000" in refusal
        for command in re.findall(r"'(ctl [^']+)'", refusal):
            host.run("sh", "-c", command)
        assert "not found" in host.run(*pull, check=False).stderr.lower(), "the user's server has no such image"


def test_a_redirect_that_outlives_the_cluster_is_explained(root_host: Host) -> None:
    host = root_host
    for pid in [host.pid_of(name) for name in ("supervisor", "proxy", "registry")]:
        os.kill(pid, signal.SIGKILL)
    with host.program():
        until(lambda: "port 5000" in host.run("ctl", "status", check=False).stderr, "the warning of ctl status")
        report = " ".join(host.run("ctl", "doctor", check=False).stdout.split())
        assert host.get() == ""
        host.run("sh", "-c", re.findall(r"port 5000 .*? run '([^']+)'", report)[0])
        host.wait_for("program")
        assert "5000" not in host.run("ctl", "status").stderr
