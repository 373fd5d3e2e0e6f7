"""externalTrafficPolicy Local: pods see the client's address, and load balancers learn which hosts have pods."""

import asyncio
import json
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import pytest
from google.protobuf import text_format

from knarr.protos.k8s.core_v1_pb2 import Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.proxy.planning.services import count_ready, plan_listeners, plan_outside
from knarr.proxy.userspace.health_ports import HealthPorts, response

WEB = """
metadata { namespace: "default" name: "web" }
spec { type: "LoadBalancer" clusterIP: "10.96.0.9" externalTrafficPolicy: "Local" ports { port: 80 nodePort: 30080 } }
status { loadBalancer { ingress { ip: "192.0.2.100" } } }
"""
SLICE = """
addressType: "IPv4" ports { port: 8080 }
endpoints { addresses: "10.244.0.2" nodeName: "a" }
endpoints { addresses: "10.244.0.3" nodeName: "a" }
endpoints { addresses: "10.244.1.2" nodeName: "b" }
"""
APPLY = """
import json, sys
from knarr.proxy.planning.balancer import Backend
from knarr.proxy.kernel.table import KernelTable
from knarr.proxy.planning.services import Listener
table = KernelTable("knarr_pods_test", False, sys.argv[2:])
table.place(["10.244.0.0/24"])
wanted = json.loads(sys.argv[1])
listeners = []
for at, (pods, sources, affinity) in enumerate(wanted):
    backends = tuple(Backend(pod, 8080) for pod in pods)
    listeners += [Listener("default", "web", "", protocol, "0.0.0.0", 30080 + at, "NodePort", backends,
                           sources=tuple(sources), affinity_s=affinity, from_outside=True)
                  for protocol in ("TCP", "UDP")]
table.replace("default/web", listeners)
table.keep()
"""
SERVE = """
import select, socket, sys
doors = [socket.create_server((address, 8080)) for address in sys.argv[1:]]
boxes = [socket.socket(socket.AF_INET, socket.SOCK_DGRAM) for _ in doors]
for box, address in zip(boxes, sys.argv[1:]):
    box.bind((address, 8080))
print("ready", flush=True)
while True:
    for ready in select.select([*doors, *boxes], [], [])[0]:
        if ready in boxes:
            client = ready.recvfrom(9)[1]
            ready.sendto(f"{ready.getsockname()[0]} {client[0]}".encode(), client)
        else:
            line, client = ready.accept()
            with line:
                line.sendall(f"{ready.getsockname()[0]} {client[0]}".encode())
"""
CONNECT = """
import socket, sys
for _ in range(int(sys.argv[3])):
    try:
        with socket.create_connection((sys.argv[1], int(sys.argv[2])), 1) as line:
            print(line.recv(99).decode())
    except OSError as err:
        print(type(err).__name__)
"""
SEND_DATAGRAM = """
import socket, sys
with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as box:
    box.settimeout(5)
    box.bind(("", 5555))
    box.sendto(b"?", (sys.argv[1], int(sys.argv[2])))
    print(box.recv(99).decode())
"""


def test_local_clients_use_all_pods_and_external_clients_only_local_pods() -> None:
    web = text_format.Parse(WEB, Service())
    slices = [text_format.Parse(SLICE, EndpointSlice())]
    inside = plan_listeners(web, slices, node="a", outside=False)
    assert {len(listener.backends) for listener in inside} == {3}
    outside = plan_outside(web, slices, None, {"a"})
    assert {listener.role: [pod.address for pod in listener.backends] for listener in outside} == {
        "LoadBalancer": ["10.244.0.2", "10.244.0.3"],
        "NodePort": ["10.244.0.2", "10.244.0.3"],
    }
    assert [listener.backends for listener in plan_outside(web, slices, None, {"c"})] == [(), ()]
    web.spec.externalTrafficPolicy = "Cluster"
    assert plan_outside(web, slices, None, {"a"}) == []


def test_the_health_check_response_is_that_of_kube_proxy() -> None:
    for pods, status in ((2, "200 OK"), (0, "503 Service Unavailable")):
        head, _, body = response("default/web", pods).decode().partition("\r\n\r\n")
        assert head.startswith(f"HTTP/1.1 {status}\r\n") and f"X-Load-Balancing-Endpoint-Weight: {pods}\r\n" in head
        health = {
            "service": {"namespace": "default", "name": "web"},
            "localEndpoints": pods,
            "serviceProxyHealthy": True,
        }
        assert json.loads(body) == health


class Host:
    """A network namespace."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        self.process = process

    def enter(self, *command: str) -> list[str]:
        return ["nsenter", f"--net=/proc/{self.process.pid}/ns/net", *command]

    def run(self, *command: str) -> str:
        return subprocess.run(self.enter(*command), check=True, capture_output=True, text=True).stdout

    def ask(self, address: str, port: int, times: int = 1) -> list[str]:
        return self.run(sys.executable, "-c", CONNECT, address, str(port), str(times)).splitlines()


@contextmanager
def running(*command: str) -> Iterator[subprocess.Popen[str]]:
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None and process.stdout.readline()
        try:
            yield process
        finally:
            process.kill()


@pytest.fixture
def hosts() -> Iterator[tuple[Host, Host, Host]]:
    """A client, a host, and the host's pods."""
    with ExitStack() as stack:
        start = ("unshare", "--net", "sh", "-c", "ip link set lo up; echo; exec sleep 600")
        client, host, pods = (Host(stack.enter_context(running(*start))) for _ in range(3))
        for name, other, own, address in (
            ("client", client, "192.0.2.1/24", "192.0.2.7/24"),
            ("pods", pods, "10.244.0.1/24", "10.244.0.2/24"),
        ):
            peer = ("peer", "name", "eth0", "netns", str(other.process.pid))
            host.run("ip", "link", "add", name, "type", "veth", *peer)
            host.run("ip", "address", "add", own, "dev", name)
            host.run("ip", "link", "set", name, "up")
            other.run("ip", "address", "add", address, "dev", "eth0")
            other.run("ip", "link", "set", "eth0", "up")
            other.run("ip", "route", "add", "default", "via", own.partition("/")[0])
        pods.run("ip", "address", "add", "10.244.0.3/24", "dev", "eth0")
        host.run("sysctl", "-qw", "net.ipv4.ip_forward=1")
        stack.enter_context(running(*pods.enter(sys.executable, "-c", SERVE, "10.244.0.2", "10.244.0.3")))
        yield client, host, pods


@pytest.mark.root
@pytest.mark.needs("ip")
def test_the_kernel_forwards_external_clients_to_pods_with_their_source_address(hosts: tuple[Host, Host, Host]) -> None:
    client, host, pods = hosts
    both = ["10.244.0.2", "10.244.0.3"]
    desired = [
        (both, [], 0),
        (both, [], 60),
        (both[:1], ["198.51.100.0/24"], 0),
        ([], [], 0),
        (both, ["192.0.2.0/24"], 0),
    ]
    host.run(sys.executable, "-c", APPLY, json.dumps(desired))
    assert "numgen inc mod 2" in host.run("nft", "list", "ruleset")
    seen = [f"{pod} 192.0.2.7" for pod in both]
    assert sorted(client.ask("192.0.2.1", 30080, 4)) == sorted(seen * 2)
    assert len(set(client.ask("192.0.2.1", 30081, 4))) == 1, "a client with affinity keeps its pod"
    assert client.ask("192.0.2.1", 30082) == ["TimeoutError"], "another source"
    assert client.ask("192.0.2.1", 30083) == ["TimeoutError"], "no pod here"
    assert client.ask("192.0.2.1", 30084)[0] in seen
    assert pods.ask("10.244.0.1", 30080) == ["ConnectionRefusedError"], "pods of the machine use the proxy"
    for pod in both:  # the client reuses its port, so a stale conntrack entry would match
        host.run(sys.executable, "-c", APPLY, json.dumps([([pod], [], 0)]))
        response = client.run(sys.executable, "-c", SEND_DATAGRAM, "192.0.2.1", "30080")
        assert response.strip() == f"{pod} 192.0.2.7"
    host.run(sys.executable, "-c", APPLY, "[]")
    assert client.ask("192.0.2.1", 30080) == ["ConnectionRefusedError"]
    assert "knarr" not in host.run("nft", "list", "ruleset")


@pytest.mark.root
@pytest.mark.needs("ip")
def test_pods_of_another_runtime_are_masqueraded_when_they_leave_the_cluster(
    hosts: tuple[Host, Host, Host],
) -> None:
    server, host, pods = hosts
    with running(*server.enter(sys.executable, "-c", SERVE, "192.0.2.7")):
        for near, seen in (("10.244.0.0/16", "192.0.2.1"), ("192.0.2.0/24", "10.244.0.2")):
            host.run(sys.executable, "-c", APPLY, "[]", near)
            assert pods.ask("192.0.2.7", 8080) == [f"192.0.2.7 {seen}"]


def test_load_balancers_count_ready_pods_only() -> None:
    """This holds although terminating pods still serve while there are no others."""
    web = text_format.Parse(WEB, Service())
    pods = text_format.Parse(SLICE, EndpointSlice())
    assert count_ready(web, [pods], None, {"a"}) == 2
    for endpoint in pods.endpoints:
        endpoint.conditions.ready = False
        endpoint.conditions.serving = True
        endpoint.conditions.terminating = True
    assert count_ready(web, [pods], None, {"a"}) == 0


async def test_a_health_port_that_moves_to_another_service_stays_open(monkeypatch):
    with socket.create_server(("127.0.0.1", 0)) as sock:
        address = sock.getsockname()
        monkeypatch.setattr("knarr.proxy.userspace.health_ports.listen", lambda *_: sock)
        ports = HealthPorts()
        ports.replace("default/old", 30000, {"0.0.0.0": 1})
        await asyncio.sleep(0)
        ports.replace(
            "default/new", 30000, {"0.0.0.0": 7, "127.0.0.1": 2}
        )  # changes are applied in the order of the Services' names
        ports.replace("default/old", 0, {})
        reader, writer = await asyncio.open_connection(*address)
        writer.write(b"GET /healthz HTTP/1.1\r\n\r\n")
        async with asyncio.timeout(20):
            received = await reader.read()
        writer.close()
        serving = ports._ports[30000].serving
        ports.replace("default/new", 0, {})
        await asyncio.wait([serving])
    assert b'"name": "new"' in received
    assert b'"localEndpoints": 2' in received
