"""The proxy with a real API server: it follows changes, and keeps serving while the API server is down."""

import asyncio
import contextlib
import os
import socket
import subprocess
import sys
import tempfile
import zlib
from pathlib import Path

import pytest
from dnslib import DNSRecord
from support.pod_servers import named
from support.reservations import free_port
from support.stores import store_command
from support.waiting import until_async

from knarr.control.api.networking.ingress import CONTROLLER
from knarr.control.client import Client, errors
from knarr.protos.k8s.core_v1_pb2 import Event, Node, Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.protos.k8s.networking_v1_pb2 import Ingress, IngressClass, NetworkPolicy
from knarr.proxy.hosts import arp, heartbeats

pytestmark = pytest.mark.root


class Apiserver:
    """``python -m knarr.control apiserver`` with its store, on a unix socket."""

    def __init__(self, directory):
        port = free_port()
        client = f"http://127.0.0.1:{port}"
        self.address = f"unix://{directory}/api.sock"
        self._log = (directory / "control-plane.log").open("ab")
        command = store_command(directory / "store", port, free_port())
        self._store = subprocess.Popen(command, stdout=self._log, stderr=self._log)
        self._command = [sys.executable, "-m", "knarr.control", "apiserver", "--store-endpoints", client]
        self._command += ["--listen", f"127.0.0.1:{free_port()}", "--insecure-listen", self.address]
        self.start()

    def start(self):
        self.process = subprocess.Popen(self._command, stdout=self._log, stderr=self._log)

    def kill(self):
        self.process.kill()
        self.process.wait()

    def close(self):
        for process in (self.process, self._store):
            process.terminate()
            process.wait(15)
        self._log.close()


@pytest.fixture(scope="module")
def apiserver():
    with tempfile.TemporaryDirectory(prefix="knarr-proxy-api-") as path:
        server = Apiserver(Path(path))
        yield server
        server.close()


@pytest.fixture(autouse=True)  # set up before start_proxy, and so torn down after it
async def client(apiserver):
    """Afterwards, when the test's proxies have stopped, its objects are deleted."""
    async with Client(apiserver.address) as client:

        async def is_up():
            with contextlib.suppress(errors.ApiError):
                await client.list(Service, "default")
                return True
            return False

        await until_async(is_up)
        yield client
        await until_async(is_up)
        for kind in (Service, EndpointSlice, Ingress, NetworkPolicy, Event):
            for obj in (await client.list(kind)).items:
                if obj.metadata.name != "kubernetes":
                    await client.delete(kind, obj.metadata.name, obj.metadata.namespace)
        for kind in (Node, IngressClass):
            await client.delete_collection(kind)


def web_service():
    service = Service()
    service.metadata.name, service.metadata.namespace = "web", "default"
    service.spec.ports.add(port=80, protocol="TCP")
    return service


def web_slice(*addresses):
    slice_ = EndpointSlice(addressType="IPv4")
    slice_.metadata.name, slice_.metadata.namespace = "web-1", "default"
    slice_.metadata.labels["kubernetes.io/service-name"] = "web"
    slice_.ports.add(name="", port=8080, protocol="TCP")
    for address in addresses:
        slice_.endpoints.add(addresses=[address]).conditions.ready = True
    return slice_


async def add_nodes(client, *names):
    """Ready nodes with the addresses 192.0.2.1, 192.0.2.2 and so on."""
    for number, name in enumerate(names, 1):
        node = await client.create(Node(metadata={"name": name}, spec={"podCIDR": f"10.1.{number}.0/24"}))
        node.status.addresses.add(type="InternalIP", address=f"192.0.2.{number}")
        node.status.conditions.add(type="Ready", status="True")
        await client.update_status(node)


async def test_the_proxy_follows_the_apiserver_and_keeps_serving_without_it(ns, pods, start_proxy, apiserver, client):
    await pods("10.244.0.2", named("first"))
    await pods("10.244.0.3", named("second"))
    service = await client.create(web_service())
    await client.create(web_slice("10.244.0.2"))
    vip = service.spec.clusterIP
    await start_proxy(flags=("--server", apiserver.address))
    assert await ns.ask(vip, 80) == b"first"

    await client.update(web_slice("10.244.0.3"))

    async def follows():
        return await ns.ask(vip, 80) == b"second"

    await until_async(follows)
    apiserver.kill()
    assert await ns.ask(vip, 80) == b"second"
    apiserver.start()

    async def is_back():
        with contextlib.suppress(errors.ApiError):
            await client.delete(Service, "web", namespace="default")
            return True
        return False

    await until_async(is_back)

    async def is_refused():
        try:
            await ns.ask(vip, 80)
        except ConnectionRefusedError:
            return True
        except ConnectionResetError:  # the listener has just closed
            return False
        return False

    await until_async(is_refused)


async def test_dns_pods_replace_the_built_in_dns_while_they_exist(ns, pods, start_proxy, apiserver, client, tmp_path):
    await pods("10.244.0.2", named("pod"))
    service = web_service()
    slice_ = web_slice()
    service.spec.ports[0].port = 53
    service = await client.create(service)
    vip = service.spec.clusterIP
    (tmp_path / "resolv.conf").write_text("")
    await start_proxy(
        flags=("--server", apiserver.address, "--cluster-dns", vip, f"--resolv-conf={tmp_path}/resolv.conf")
    )

    async def pod_responds():
        try:
            async with asyncio.timeout(1):
                return await ns.ask(vip, 53) == b"pod"
        except OSError, TimeoutError:  # the proxy's DNS server waits for a query
            return False

    async def proxy_responds():
        question = DNSRecord.question("web.default.svc.cluster.local")
        try:
            reply = await asyncio.to_thread(ns.call, question.send, vip, 53, timeout=1)
        except OSError:
            return False
        return vip in str(DNSRecord.parse(reply))

    await until_async(proxy_responds)
    with ns.datagram_socket("0.0.0.0", 53), ns.listen("0.0.0.0", 53):  # another name server can start
        assert await until_async(proxy_responds)
    await client.create(web_slice("10.244.0.2"))  # for a service without a selector
    await until_async(proxy_responds)
    service.spec.selector["app"] = "dns"
    await client.update(service)
    await until_async(pod_responds)
    await client.update(slice_)
    await until_async(proxy_responds)


async def test_policies_are_kept_while_the_proxy_is_restarted(ns, start_proxy, apiserver, client):
    def table_exists():
        return "table inet knarr_policy_" in ns.run("nft", "list", "tables")

    policy = NetworkPolicy(metadata={"name": "deny", "namespace": "default"}, spec={"podSelector": {}})
    await client.create(policy)
    proxy = await start_proxy(flags=("--server", apiserver.address))
    assert table_exists()
    proxy.terminate()
    assert await proxy.wait() == 0
    assert table_exists()

    await client.delete(NetworkPolicy, "deny", namespace="default")
    await start_proxy(flags=("--server", apiserver.address))  # it finds what its predecessor left
    assert not table_exists()


async def test_policies_that_the_kernel_refuses_are_tried_again(ns, start_proxy, apiserver, client):
    """Another process owns the table at first."""
    owner = ns.call(subprocess.Popen, ["nft", "-i"], stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True)
    print("add table inet knarr_policy_10_96_0_0 { flags owner; }", file=owner.stdin, flush=True)

    async def is_owned():
        return "knarr_policy_10_96_0_0" in ns.run("nft", "list", "tables")

    await until_async(is_owned)
    policy = NetworkPolicy(metadata={"name": "deny", "namespace": "default"}, spec={"podSelector": {}})
    await client.create(policy)
    proxy = await start_proxy(flags=("--server", apiserver.address))
    assert "network policies are not enforced" in proxy.output()

    owner.communicate()  # the table is deleted when its owner exits

    async def is_enforced():
        return "chain forward" in ns.run("nft", "list", "ruleset")

    await until_async(is_enforced)


async def test_network_changes_by_other_software_are_repaired(ns, start_proxy, apiserver, client):
    """The node ``here`` has an address that the host has lost."""
    await add_nodes(client, "here", "there")
    await client.create(NetworkPolicy(metadata={"name": "deny", "namespace": "default"}, spec={"podSelector": {}}))
    ns.run("sh", "-ec", "ip link add eth0 up type bridge; ip address add 192.0.2.77/24 dev eth0")
    ns.run("sysctl", "-qw", "net.ipv4.ip_forward=0")  # it is inherited from the host
    await start_proxy(flags=("--server", apiserver.address, "--node-name=here", "--pods-masqueraded-beyond=10.0.0.0/8"))
    show_state = "ip route show proto 76; ip route show table local proto 75; nft list tables; "
    show_state += "sysctl net.ipv4.ip_forward"
    expected = ("10.1.2.0/24 via 192.0.2.2", "local 10.96.0.0/16", "knarr_policy", "ip_forward = 1", "turned_on_forw")

    async def is_repaired():
        state = ns.run("sh", "-ec", show_state)
        return all(fragment in state for fragment in expected) and "10.1.1.0" not in state

    for damage in (
        "true",
        "ip link set eth0 down; ip link set eth0 up",
        "ip address flush eth0; ip address add 192.0.2.78/24 dev eth0",
        "ip route flush proto 76; ip route flush table local proto 75",
        "nft flush ruleset",
        "sysctl net.ipv4.ip_forward=0",
    ):
        ns.run("sh", "-ec", damage)
        await until_async(is_repaired, f"the repair after {damage!r}", timeout_s=20)


async def test_ingresses_are_served_on_the_lan_and_on_free_host_ports(ns, pods, start_proxy, apiserver, client):
    async def page(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nweb")

    def responds(address, path, expected):
        async def check():
            with contextlib.suppress(OSError):
                reader, writer = await ns.connect(address, 80)
                writer.write(f"GET {path} HTTP/1.0\r\n\r\n".encode())
                with contextlib.closing(writer):
                    return expected in await reader.read()
            return False

        return until_async(check)

    await pods("10.244.0.2", page)
    ns.run("sh", "-ec", "ip link add eth0 up type bridge; ip address add 192.0.2.1/24 dev eth0")
    await add_nodes(client, "here")
    await client.create(web_service())
    await client.create(web_slice("10.244.0.2"))
    spec = {"type": "LoadBalancer", "ports": [{"name": "http", "port": 80}]}
    gateway = await client.create(Service(metadata={"name": "ingress", "namespace": "kube-system"}, spec=spec))
    gateway.status.loadBalancer.ingress.add(ip="192.0.2.241")
    await client.update_status(gateway)
    await client.create(IngressClass(metadata={"name": "ours"}, spec={"controller": CONTROLLER}))
    ingress = Ingress(metadata={"name": "web", "namespace": "default"}, spec={"ingressClassName": "ours"})
    paths = ingress.spec.rules.add().ingressRuleValue.http.paths
    for name, external in {"alias": "web.default.svc.cluster.local", "inward": "localhost"}.items():
        spec = {"type": "ExternalName", "externalName": external}
        await client.create(Service(metadata={"name": name, "namespace": "default"}, spec=spec))
        paths.add(path=f"/{name}", pathType="Prefix", backend={"service": {"name": name, "port": {"number": 80}}})
    await client.create(ingress)
    with ns.listen("192.0.2.1", 80):  # another program was first
        flags = ("--node-name=here", "--lan-cidr=192.0.2.240/28", "--ingress-host-ports")
        await start_proxy(flags=("--server", apiserver.address, *flags))
        await responds("192.0.2.241", "/alias", b"200 OK")
        await responds("127.0.0.1", "/alias", b"200 OK")
        await responds("127.0.0.1", "/inward", b"502 ")
    await responds("192.0.2.1", "/alias", b"200 OK")
    ns.run("ip", "address", "add", "198.51.100.1/24", "dev", "eth0")
    await responds("198.51.100.1", "/alias", b"200 OK")

    async def other_program(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"nginx")

    await pods("0.0.0.0", other_program, 80)  # it gets the host's addresses, but not those of the service
    await responds("127.0.0.1", "/alias", b"nginx")
    await responds("192.0.2.241", "/alias", b"200 OK")


async def test_load_balancers_listen_on_the_free_ports_of_localhost(ns, pods, start_proxy, apiserver, client):
    await add_nodes(client, "here")
    await pods("10.244.0.2", named("web"))
    await pods("127.0.0.1", named("a program"), 81)
    spec = {"type": "LoadBalancer", "ports": [{"name": f"p{port}", "port": port} for port in (80, 81)]}
    web = web_service()
    unready = Service(metadata={"name": "unready", "namespace": "default"}, spec=spec)
    web.spec.type = "LoadBalancer"
    for service, address in ((web, "10.98.0.9"), (unready, "10.98.0.10")):
        created = await client.create(service)
        created.status.loadBalancer.ingress.add(ip=address)
        await client.update_status(created)
    await client.create(web_slice("10.244.0.2"))
    proxy = await start_proxy(flags=("--server", apiserver.address, "--node-name=here", "--localhost-ports"))

    async def is_served():
        return await ns.ask("127.0.0.1", 80) == b"web"

    await until_async(is_served, retry_on=OSError)
    assert "127.0.0.1:80 " in ns.run("ss", "-Hltn")
    assert await ns.ask("127.0.0.1", 81) == b"a program"
    assert not [listener for listener in await proxy.listeners() if "in use" in listener.error]
    for name in ("web", "unready"):
        await client.delete(Service, name, "default")
    await until_async(lambda: "127.0.0.1:80 " not in ns.run("ss", "-Hltn"))


async def test_a_node_port_in_use_becomes_an_event_that_names_the_holder(ns, start_proxy, apiserver, client):
    service = web_service()
    service.spec.type = "NodePort"
    service.spec.ports[0].nodePort = 30080
    await client.create(service)
    await client.create(web_slice("10.244.0.2"))

    async def message(reason):
        events = (await client.list(Event, "default")).items
        return next((event.message for event in events if event.reason == reason), "")

    with ns.listen("0.0.0.0", 30080):
        await start_proxy(flags=("--server", apiserver.address))
        assert f"(pid {os.getpid()}); stop it" in await until_async(lambda: message("PortInUse"))
    assert await until_async(lambda: message("Listening")) == "Listening on 0.0.0.0:30080"


async def test_a_single_host_keeps_its_address_until_it_has_a_network_again(ns, pods, start_proxy, apiserver, client):
    await add_nodes(client, "here")
    ns.run("sh", "-ec", "ip link add eth0 up type bridge; ip address add 192.0.2.1/24 dev eth0")
    await pods("192.0.2.1", named("kubelet"), 10250)
    await start_proxy(flags=("--server", apiserver.address, "--node-name=here"))

    def is_kept():
        return "192.0.2.1 " in ns.run("ip", "route", "show", "table", "local", "proto", "75")

    for address in ("192.0.2.1/24", "192.0.2.9/24"):
        ns.run("ip", "address", "flush", "dev", "eth0")
        await until_async(is_kept)
        assert await ns.ask("192.0.2.1", 10250) == b"kubelet"
        ns.run("ip", "address", "add", address, "dev", "eth0")
        await until_async(lambda: not is_kept())


async def test_pods_of_an_unreachable_host_are_not_backends(ns, start_proxy, apiserver, client):
    await add_nodes(client, "here", "there")
    await client.create(web_service())
    pods = web_slice("10.1.1.2", "10.1.2.2")
    pods.endpoints[0].nodeName = "here"
    pods.endpoints[1].nodeName = "there"
    await client.create(pods)
    ns.run("sh", "-ec", "ip link add eth0 up type veth peer name far; ip link set far up")
    ns.run("ip", "address", "add", "192.0.2.1/24", "dev", "eth0")
    proxy = await start_proxy(flags=("--server", apiserver.address, "--node-name=here", "--load-balancer-cidr="))

    async def has_backends(count, says=None):
        if says is not None:
            with ns.call(socket.socket, socket.AF_PACKET, socket.SOCK_DGRAM) as link:
                message = heartbeats.encode(zlib.crc32(b"10.96.0.0/16"), "192.0.2.2", says)
                ns.call(link.sendto, message, ("far", heartbeats.ETHERTYPE, 0, 0, arp.BROADCAST))
        return [len(listener.backends) for listener in await proxy.listeners() if listener.service == "web"] == [count]

    await until_async(lambda: has_backends(1, says=[]))  # the other host receives no heartbeats
    await until_async(lambda: has_backends(2, says=["192.0.2.1"]))
