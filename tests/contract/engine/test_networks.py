"""Networks, DNS and published ports. The host is a network namespace that is linked to a second, external one."""

import json
import os
import signal
import socket
import subprocess
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from ipaddress import ip_address
from pathlib import Path
from typing import Any

import docker
import grpc
import pytest
from dnslib import QTYPE, RCODE, RR, A, DNSRecord
from docker.errors import APIError
from docker.types import IPAMConfig, IPAMPool
from support import firewalls
from support.ptrace import USES_PTRACE
from support.waiting import until

from knarr.linux import resolver
from knarr.linux.firewall.kernel import NFNLGRP_NFTABLES
from knarr.linux.netlink import NETLINK_NETFILTER
from knarr.linux.netns import entered
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.cri.runtime_pb2_grpc import RuntimeServiceStub

MACHINE = "198.51.100.1"
WORLD = "198.51.100.2"
MACHINE6 = "2001:db8::1"
WORLD6 = "2001:db8::2"
CLUSTER_DNS = "10.96.0.10"
SILENCE_S = 0.25
"""How long a connection that must be dropped is tried."""
enters_a_container = pytest.mark.fails_with_ptrace("the test enters a container's network namespace")


class Place:
    """A network namespace: the host, the external network, or a container."""

    def __init__(self, netns: Path) -> None:
        self.netns = netns

    @contextmanager
    def entered(self) -> Iterator[None]:
        with self.netns.open("rb") as file, entered(file.fileno()):
            yield

    def sh(self, script: str) -> str:
        with self.entered():
            return subprocess.run(["sh", "-ec", script], check=True, capture_output=True, text=True).stdout

    def get(self, address: str, port: int = 80, seconds: float = 30) -> str:
        """Return the hostname of the container that responds at the address, or an empty string."""
        with suppress(OSError), self.entered(), socket.create_connection((address, port), seconds) as connection:
            connection.settimeout(30)
            connection.sendall(b"GET /hostname HTTP/1.0\r\n\r\n")
            return connection.makefile().read().split()[-1]
        return ""

    def is_cut_off(self, address: str, port: int = 80) -> bool:
        return not self.get(address, port, SILENCE_S)

    def seen_by(self, other: Place, address: str) -> str:
        """Return the source address of a connection to ``address``, which belongs to ``other``."""
        with other.entered():
            server = socket.create_server((address, 0), family=socket.AF_INET6 if ":" in address else socket.AF_INET)
        with server, self.entered(), socket.create_connection(server.getsockname()[:2], 30):
            connection, source = server.accept()
            connection.close()
        return source[0]

    def resolve(self, name: str, kind: str = "A", tcp: bool = False, server: str = "127.0.0.11") -> list[str] | str:
        """The records of a name, or the error."""
        with self.entered():
            response = DNSRecord.parse(DNSRecord.question(name, kind).send(server, tcp=tcp, timeout=30))
        assert all(record.rname == name for record in response.rr)
        return RCODE[response.header.rcode] if response.header.rcode else sorted(str(rr.rdata) for rr in response.rr)

    @contextmanager
    def serving_names(self, address: str, known: dict[str, str]) -> Iterator[None]:
        """Run a DNS server."""
        with self.entered():
            server = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET, socket.SOCK_DGRAM)
        server.bind((address, 53))

        def serve() -> None:
            while (received := server.recvfrom(512))[0]:
                reply = DNSRecord.parse(received[0]).reply()
                if ip := known.get(str(reply.q.qname).rstrip(".")):
                    reply.add_answer(RR(reply.q.qname, QTYPE.A, rdata=A(ip)))
                reply.header.rcode = RCODE.NOERROR if ip else RCODE.NXDOMAIN
                server.sendto(reply.pack(), received[1])

        thread = threading.Thread(target=serve)
        thread.start()
        with server:
            try:
                yield
            finally:
                with suppress(OSError):  # it is not connected, but its reader wakes up
                    server.shutdown(socket.SHUT_RD)
                thread.join()


class Web(Place):
    """A container whose web server responds with its name."""

    def __init__(self, client: docker.DockerClient, name: str, *networks: str, **options: Any) -> None:
        wishes = options.pop("endpoint", {})
        if networks:
            options["network"] = networks[0]
            options["networking_config"] = {
                network: client.api.create_endpoint_config(**wishes) for network in networks
            }
        self.it = client.containers.create("busybox", "httpd -f -h /etc", name=name, hostname=name, **options)
        self.start()

    def start(self) -> None:
        self.it.start()
        self.netns = Path(self.settings["SandboxKey"])
        if USES_PTRACE:  # there is no namespace to connect from
            self.run("until wget -qO- 127.0.0.1/hostname; do sleep 0.05; done")
            return
        while not self.get("127.0.0.1"):
            assert self.settings["SandboxKey"]

    def stop(self) -> None:
        self.it.kill()

    @property
    def settings(self) -> dict[str, Any]:
        self.it.reload()
        return self.it.attrs["NetworkSettings"]

    def ip(self, network: str, field: str = "IPAddress") -> str:
        return self.settings["Networks"][network][field]

    def host_port(self, inside: str = "80/tcp") -> int:
        return int(self.settings["Ports"][inside][0]["HostPort"])

    def run(self, script: str) -> str:
        code, output = self.it.exec_run(["sh", "-c", script])
        assert code == 0, output
        return output.decode()


@contextmanager
def namespace() -> Iterator[Place]:
    command = ["unshare", "--net", "sh", "-c", "ip link set lo up; echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        assert holder.stdout and holder.stdout.readline()
        try:
            yield Place(Path(f"/proc/{holder.pid}/ns/net"))
        finally:
            holder.kill()


@pytest.fixture(scope="module")
def world(make_node: Any) -> Iterator[Place]:
    with namespace() as place:
        yield place


@pytest.fixture(scope="module")
def machine(world: Place) -> Iterator[Place]:
    """The host has a VPN route and Docker's firewall rules. The external side routes everything to it."""
    with namespace() as place:
        place.sh(f"echo 0 > /proc/sys/net/ipv4/ip_forward; ip link add eth0 type veth peer eth0 netns {world.netns}")
        for end, own, other in ((place, MACHINE, WORLD), (world, WORLD, MACHINE)):
            end.sh(f"ip address add {own}/24 dev eth0; ip link set eth0 up; ip route add default via {other}")
        place.sh(f"ip route add 172.18.7.0/24 via {WORLD}")
        with place.entered():
            firewalls.load("docker")
        yield place


@pytest.fixture(scope="module")
def shared_node(make_node: Any, machine: Place) -> Iterator[Any]:
    def traces() -> list[str]:
        with machine.entered():
            rules = firewalls.saved()
        forwarding = machine.sh(
            "cat /proc/sys/net/ipv4/conf/*/forwarding /proc/sys/net/ipv6/conf/all/forwardin[g] || true"
        )
        return [rules, forwarding, machine.sh("ip -brief link show type bridge")]

    before = traces()
    node = make_node(netns=machine.netns)
    yield node
    client = node.client()
    Web(client, "left", client.networks.create("left").name, ports={80: None})
    client.close()
    node.close()
    assert traces() == before


def subnet(cidr: str, **more: Any) -> dict[str, Any]:
    return {"ipam": IPAMConfig(pool_configs=[IPAMPool(cidr, **more)])}


def rejection(call: Callable[[], object]) -> tuple[int, str]:
    with pytest.raises(APIError) as raised:
        call()
    return raised.value.status_code, raised.value.explanation


@pytest.mark.fails_with_ptrace("a network has no bridge")
def test_networks_are_listed_filtered_and_removed_with_their_bridges(client: Any, machine: Place) -> None:
    def names(**filters: Any) -> list[str]:
        return [network.name for network in client.networks.list(filters=filters)]

    front = client.networks.create("front", labels={"app": "shop"})
    options = {"com.docker.network.bridge.name": "back0", "com.docker.network.driver.mtu": "1400"}
    back = client.networks.create("back end", options=options)
    assert front.attrs["IPAM"]["Config"] == [{"Subnet": "172.19.0.0/16", "Gateway": "172.19.0.1"}]
    assert "mtu 1400" in machine.sh("ip link show back0")
    web = Web(client, "web", front.id[:10])
    assert names() == ["back end", "bridge", "front", "host", "knarr", "none"]
    assert names(label="app=shop") == names(name="^fr") == names(id=front.id[:9]) == ["front"]
    assert (names(type="custom"), names(dangling="true"), names(driver="null")) == (
        ["back end", "front"],
        ["back end"],
        ["none"],
    )
    assert client.api.inspect_network("front")["Containers"][web.it.id]["IPv4Address"] == "172.19.0.2/16"
    assert (
        client.api.containers(filters={"network": "front"})[0]["NetworkSettings"]["Networks"]["front"]["Gateway"]
        == "172.19.0.1"
    )

    assert rejection(lambda: client.networks.create("front")) == (409, "network with name front already exists")
    assert rejection(lambda: client.networks.create("other", options=options))[0] == 409
    for taken in ("172.19.3.0/24", "10.96.0.0/12", "198.51.100.0/25"):
        assert "Pool overlaps" in rejection(lambda: client.networks.create("other", **subnet(taken)))[1]  # noqa: B023
    assert "has active endpoints" in rejection(front.remove)[1]
    assert rejection(client.networks.get("knarr").remove)[0] == 403
    assert client.networks.prune({"label": "app"})["NetworksDeleted"] is None
    assert client.networks.prune()["NetworksDeleted"] == [back.name]
    web.stop()
    front.remove()
    assert not any(name in machine.sh("ip link; nft list tables") for name in ("back0", "br-"))
    assert rejection(web.start) == (404, "network front not found")
    events = client.events(since=1, until="0s", filters={"network": front.id}, decode=True)
    assert [(event["Action"], event["Actor"]["Attributes"].get("container")) for event in events] == [
        *(("create", None), ("connect", web.it.id), ("disconnect", web.it.id), ("destroy", None))
    ]


@enters_a_container
def test_containers_resolve_others_on_their_networks_by_name(client: Any) -> None:
    for name in ("front", "back"):
        client.networks.create(name)
    web = Web(client, "web", "front", endpoint={"links": [("API", "upstream")]})
    api = Web(client, "API", "front", "back")
    db = Web(client, "db", "back", endpoint={"aliases": ["store"]})
    copy = Web(client, "copy", "back", endpoint={"aliases": ["store"]})
    assert web.run("wget -qO- http://api/hostname") == "API\n"
    for name in ("api", "api.front", "upstream", api.it.id[:12]):
        assert web.resolve(name) == web.resolve(name, tcp=True) == [api.ip("front")]
    assert db.resolve("api") == [api.ip("back")]
    assert api.resolve("store") == [db.ip("back"), copy.ip("back")]
    assert api.resolve("db", "AAAA") == []
    assert api.resolve(ip_address(db.ip("back")).reverse_pointer, "PTR") == ["db.back."]
    copy.stop()
    db.it.rename("main")
    assert api.resolve("store") == api.resolve("main") == [db.ip("back")]
    with web.serving_names("0.0.0.0", {"db": "192.0.2.7"}):  # a container may be a DNS server itself
        assert Web(client, "asker", "front", dns=[web.ip("front")]).resolve("db") == ["192.0.2.7"]


@enters_a_container
def test_other_names_go_to_the_hosts_resolvers_unless_the_network_is_internal(client: Any, machine: Place) -> None:
    servers = resolver.servers(resolver.read())
    if not servers or ":" in servers[0]:
        pytest.skip("needs a name server with an IPv4 address in /etc/resolv.conf")
    machine.sh(f"ip address replace {servers[0]}/32 dev lo")
    client.networks.create("open"), client.networks.create("closed", internal=True)
    with machine.serving_names(servers[0], {"example.test": "192.0.2.8"}):
        web = Web(client, "web", "open", dns_search=["corp.test"], dns_opt=["attempts:1"])
        assert (web.resolve("example.test"), web.resolve("nobody")) == (["192.0.2.8"], "NXDOMAIN")
        assert Web(client, "db", "closed").resolve("example.test") == "SERVFAIL"
    assert web.run("cat /etc/resolv.conf") == "search corp.test\nnameserver 127.0.0.11\noptions attempts:1 ndots:0\n"


@enters_a_container
def test_the_knarr_network_resolves_cluster_names_after_container_names(client: Any, machine: Place) -> None:
    machine.sh(f"ip address replace {CLUSTER_DNS}/32 dev lo")
    client.networks.create("app")
    services = {"db.default": "10.96.0.21", "queue.default": "10.96.0.22", "cache.shop": "10.96.0.23"}
    known = {f"{name}.svc.cluster.local": ip for name, ip in services.items()}
    with machine.serving_names(CLUSTER_DNS, known), machine.serving_names(MACHINE, {"example.test": "192.0.2.8"}):
        db = Web(client, "db", "app", dns=[MACHINE])
        web = Web(client, "web", "app", "knarr", dns=[MACHINE])
        assert web.resolve("db") == [db.ip("app")]
        assert web.resolve("db.default.svc.cluster.local") == web.resolve("db.default") == ["10.96.0.21"]
        assert (web.resolve("queue"), web.resolve("cache.shop.svc")) == (["10.96.0.22"], ["10.96.0.23"])
        assert (web.resolve("example.test"), web.resolve("cache")) == (["192.0.2.8"], "NXDOMAIN")
        assert db.resolve("queue") == "NXDOMAIN"
    assert web.seen_by(machine, CLUSTER_DNS) == web.ip("knarr")


@pytest.mark.fails_with_ptrace("a network cannot disable the traffic between its containers")
def test_a_network_is_reachable_only_through_published_ports(client: Any, machine: Place, world: Place) -> None:
    client.networks.create("one"), client.networks.create("two"), client.networks.create("closed", internal=True)
    client.networks.create("apart", options={"com.docker.network.bridge.enable_icc": "false"})
    one = Web(client, "one", "one", ports={80: 8001})
    two = Web(client, "two", "two", ports={80: ("127.0.0.1", 8002)})
    plain = Web(client, "plain", ports={80: 8003})
    closed = Web(client, "closed", "closed", ports={80: 8004})
    left, right = Web(client, "left", "apart"), Web(client, "right", "apart")
    forbidden = [(source, one.ip("one"), 80) for source in (two, plain, world)]
    forbidden += [(one, plain.ip("bridge"), 80), (one, closed.ip("closed"), 80), (left, right.ip("apart"), 80)]
    closed.sh(f"ip route add default via {ip_address(closed.ip('closed')) - 1}")
    forbidden += [(world, MACHINE, 8002), (machine, "127.0.0.1", 8004), (closed, MACHINE, 8001)]
    with ThreadPoolExecutor(len(forbidden)) as threads:
        assert [*threads.map(lambda attempt: Place.is_cut_off(*attempt), forbidden)] == [True] * len(forbidden)
    for source in (machine, world, one, two, plain):
        assert (source.get(MACHINE, 8001), source.get(MACHINE, 8003)) == ("one", "plain")
    assert plain.get(plain.ip("bridge", "Gateway"), 8001) == machine.get("127.0.0.1", 8001) == "one"
    assert (machine.get("127.0.0.1", 8002), machine.get(closed.ip("closed"))) == ("two", "closed")
    assert one.seen_by(world, WORLD) == left.seen_by(world, WORLD) == MACHINE
    assert closed.settings["Ports"] == {}  # as in dockerd 28, for a container with only internal networks


@pytest.mark.fails_with_ptrace("the host cannot reach a container's IP address")
def test_a_neighbor_reaches_no_unpublished_port_of_the_default_network(node: Any, machine: Place, world: Place) -> None:
    client = node.client()
    plain = Web(client, "plain", ports={80: 8001})
    joined = Web(client, "joined", client.networks.create("app").name)
    client.networks.get("bridge").connect(joined.it)
    addresses = plain.ip("bridge"), joined.ip("bridge")
    machine.sh("iptables -I FORWARD -j ACCEPT")  # Docker's rules would drop the packets, too
    try:
        assert all(map(world.is_cut_off, addresses))
        node.stop()
        node.start()
        assert all(map(world.is_cut_off, addresses))
    finally:
        machine.sh("iptables -D FORWARD -j ACCEPT")
    assert world.get(MACHINE, 8001) == machine.get(addresses[0]) == joined.get(addresses[0]) == "plain"


@enters_a_container
def test_a_running_container_keeps_a_route_and_its_ports_when_it_changes_networks(
    client: Any, machine: Place, world: Place
) -> None:
    front = client.networks.create("front")
    bridge = client.networks.get("bridge")
    web = Web(client, "web", ports={80: None})
    other = Web(client, "other", "front")
    port = web.host_port()
    web.run("echo '192.0.2.9 mine' >> /etc/hosts")

    def is_connected(network: str) -> bool:
        routes = web.sh("ip route show default").split()
        assert (routes[2], world.get(MACHINE, port)) == (web.ip(network, "Gateway"), "web")
        return web.seen_by(world, WORLD) == MACHINE

    front.connect(web.it, aliases=["www"])
    assert is_connected("bridge") and web.run("wget -qO- http://other/hostname") == "other\n"
    assert other.resolve("www") == [web.ip("front")]
    assert rejection(lambda: front.connect(web.it)) == (403, "endpoint with name web already exists in network front")
    bridge.disconnect(web.it)
    assert is_connected("front") and "eth0" not in web.sh("ip link")
    assert web.run("grep -v -e localhost -e ip6- /etc/hosts").split() == [web.ip("front"), "web", "192.0.2.9", "mine"]
    bridge.connect(web.it)
    front.disconnect(web.it)
    assert is_connected("bridge")
    body = {"Container": "web", "EndpointConfig": {"GwPriority": 1}}
    assert client.api.post(f"{client.api.base_url}/networks/front/connect", json=body).text == ""
    assert is_connected("front") and f"via {web.ip('bridge', 'Gateway')}" in web.sh("ip route get 10.96.0.1")
    bridge.disconnect(web.it)
    web.stop()
    assert machine.is_cut_off("127.0.0.1", port)
    web.start()
    assert [*web.settings["Networks"]] == ["front"] and machine.get("127.0.0.1", web.host_port()) == "web"


@pytest.mark.fails_with_ptrace("a container has no MAC address")
def test_requested_addresses_are_assigned(client: Any) -> None:
    pool = subnet("10.9.0.0/24", iprange="10.9.0.8/30", gateway="10.9.0.254", aux_addresses={"printer": "10.9.0.8"})
    network = client.networks.create("fixed", **pool)
    options = {"com.docker.network.endpoint.ifname": "lan0"}
    options["com.docker.network.endpoint.sysctls"] = "net.ipv4.conf.IFNAME.log_martians=1"
    wishes = {"ipv4_address": "10.9.0.77", "mac_address": "02:00:00:00:00:77", "link_local_ips": ["169.254.8.8"]}
    web = Web(client, "web", "fixed", endpoint={**wishes, "driver_opt": options}, extra_hosts={"h": "host-gateway"})
    output = web.sh("ip address show lan0; ip route; grep -H . /proc/sys/net/ipv4/conf/lan0/log_martians")
    for part in ("10.9.0.77/24", "169.254.8.8/16", "02:00:00:00:00:77", "default via 10.9.0.254", "martians:1"):
        assert part in output
    assert f"{client.networks.get('bridge').attrs['IPAM']['Config'][0]['Gateway']}\th\n" in web.run("cat /etc/hosts")
    other = Web(client, "other", "bridge", endpoint={"mac_address": "02:00:00:00:00:78"})
    assert "02:00:00:00:00:78" in other.sh("ip link show eth0")
    assert "Address already in use" in rejection(lambda: network.connect(other.it, ipv4_address="10.9.0.77"))[1]
    assert [*other.settings["Networks"]] == ["bridge"] and not client.networks.prune()["NetworksDeleted"]
    network.connect(other.it)
    assert (other.ip("fixed"), other.get("10.9.0.77")) == ("10.9.0.9", "web")


@pytest.mark.fails_with_ptrace("a network has no IPv6")
def test_an_ipv6_network_has_dns_and_outbound_access(client: Any, machine: Place, world: Place) -> None:
    if not Path("/proc/sys/net/ipv6").exists():
        pytest.skip("needs IPv6")
    machine.sh(f"ip address add {MACHINE6}/64 dev eth0 nodad")
    world.sh(f"ip address add {WORLD6}/64 dev eth0 nodad; ip -6 route add default via {MACHINE6}")
    client.networks.create("six", enable_ipv6=True)
    web = Web(client, "web", "six")
    db = Web(client, "db", "six")
    address = db.ip("six", "GlobalIPv6Address")
    assert web.resolve("db", "AAAA") == [address] and address.startswith("fd")
    assert web.get(address) == machine.get(address) == "db"
    assert web.seen_by(world, WORLD6) == MACHINE6
    assert world.is_cut_off(address)
    assert machine.sh("cat /proc/sys/net/ipv6/conf/eth0/forwarding") == "0\n"  # it still accepts advertisements


@pytest.mark.fails_with_ptrace("the test runs a Kubernetes pod")
def test_a_port_belongs_to_one_container_pod_or_program(client: Any, node: Any, machine: Place) -> None:
    def run_pod(port: int) -> str:
        config = cri.PodSandboxConfig(metadata=cri.PodSandboxMetadata(name="p", namespace="n", uid=str(port)))
        config.port_mappings.add(container_port=80, host_port=port)
        return runtime.RunPodSandbox(cri.RunPodSandboxRequest(config=config)).pod_sandbox_id

    client.networks.create("one")
    with grpc.insecure_channel(node.endpoint) as channel, machine.entered(), socket.create_server(("", 8003)):
        runtime = RuntimeServiceStub(channel)
        first = Web(client, "first", "one", ports={80: 8000})
        plain = Web(client, "plain", ports={80: 8001})
        pod = run_pod(8002)
        causes = {
            8000: 'Bind for 127.0.0.1:8000 failed: port is already allocated, to container "first"',
            8001: 'port is already allocated, to container "plain"',
            8002: "Bind for 127.0.0.1:8002 failed: port is already allocated, to pod/p in namespace n: "
            "publish another port, or run 'ctl delete pod/p -n n'",
            8003: "failed to bind host port 127.0.0.1:8003/tcp: address already in use by "
            f"{Path('/proc/self/comm').read_text().strip()} (pid {os.getpid()}): publish another port, or stop it",
        }
        for port, cause in causes.items():
            late = client.containers.create("busybox", "true", network="one", ports={80: ("127.0.0.1", port)})
            assert rejection(late.start)[1].endswith(cause)
        with pytest.raises(grpc.RpcError, match="8000/TCP is published by a container"):
            run_pod(8000)
        with pytest.raises(OSError, match="in use"):
            socket.create_server(("", 8000))
        last = Web(client, "last", "one", ports={80: "8000-8005", "80/udp": 8000})
        assert (last.host_port(), last.host_port("80/udp"), machine.get(MACHINE, 8004)) == (8004, 8000, "last")
        runtime.RemovePodSandbox(cri.RemovePodSandboxRequest(pod_sandbox_id=pod))
    first.stop(), plain.stop()
    Web(client, "next", "one", ports={80: [8000, 8001, 8002]})
    assert [machine.get("127.0.0.1", port) for port in (8000, 8001, 8002)] == ["next"] * 3


def test_published_ports_respond_on_ipv6_loopback_also_after_a_restart_of_the_engine(node: Any, machine: Place) -> None:
    client = node.client()
    web = Web(client, "web", ports={80: [8010, ("::1", 8011), ("127.0.0.1", 8012)]})
    assert [machine.get("::1", port) for port in (8010, 8011, 8012)] == ["web", "web", ""]
    assert machine.get("127.0.0.1", 8011) == ""
    late = client.containers.create("busybox", "true", ports={80: ("::1", 8010)})
    assert 'Bind for [::1]:8010 failed: port is already allocated, to container "web"' in rejection(late.start)[1]
    client.close()
    node.kill_engine()
    until(lambda: machine.get("::1", 8011) == "web")
    listening = {"0.0.0.0:8010", "127.0.0.1:8012"}  # Lima and WSL forward only these
    until(lambda: listening <= {*machine.sh("ss -Hltn").split()})
    web.stop()
    until(lambda: listening.isdisjoint(machine.sh("ss -Hltn").split()))
    with machine.entered():
        socket.create_server(("::1", 8011), family=socket.AF_INET6).close()


@enters_a_container
def test_containers_reach_the_host_by_name_unless_their_network_is_internal(client: Any) -> None:
    gateway = client.networks.get("bridge").attrs["IPAM"]["Config"][0]["Gateway"]
    hosts = Web(client, "plain", extra_hosts={"host.docker.internal": "192.0.2.9"}).run("grep internal /etc/hosts")
    assert hosts.split() == ["192.0.2.9", "host.docker.internal", gateway, "host.knarr.internal"]
    web = Web(client, "web", client.networks.create("open").name)
    assert web.resolve("host.docker.internal") == [web.ip("open", "Gateway")]
    closed = Web(client, "closed", client.networks.create("closed", internal=True).name)
    assert closed.resolve("host.docker.internal") in ("SERVFAIL", "NXDOMAIN")


DOCKERS_RULES = """\
-A OUTPUT -d 127.0.0.11/32 -j DOCKER_OUTPUT
-A POSTROUTING -d 127.0.0.11/32 -j DOCKER_POSTROUTING
-A DOCKER_OUTPUT -d 127.0.0.11/32 -p tcp -m tcp --dport 53 -j DNAT --to-destination 127.0.0.11:61053
-A DOCKER_OUTPUT -d 127.0.0.11/32 -p udp -m udp --dport 53 -j DNAT --to-destination 127.0.0.11:61053
-A DOCKER_POSTROUTING -s 127.0.0.11/32 -p tcp -m tcp --sport 61053 -j SNAT --to-source :53
-A DOCKER_POSTROUTING -s 127.0.0.11/32 -p udp -m udp --sport 61053 -j SNAT --to-source :53
"""
"""What iptables-save shows in a container of dockerd 28.5, whose ports are random."""


@pytest.mark.needs("iptables-legacy")
@pytest.mark.parametrize(
    ("variant", "options"), [("nft", {"privileged": True}), ("legacy", {"cap_add": ["net_admin"]})]
)
@enters_a_container
def test_a_container_can_move_the_dns_server_with_its_iptables(
    node: Any, client: Any, variant: str, options: Any
) -> None:
    client.networks.create("app")
    peer = Web(client, "peer", "app")
    web = Web(client, "web", "app", **options)
    assert web.sh("iptables-legacy-save") == peer.sh("iptables-nft-save; iptables-legacy-save") == ""
    web.run(f"mkdir -p /usr/sbin; cd /usr/sbin; touch xtables-{variant}-multi; ln -s xtables-{variant}-multi iptables")
    web.stop()
    web.start()
    saved = web.sh(f"iptables-{variant}-save")
    assert "".join(line for line in saved.splitlines(True) if line.startswith("-A")) == DOCKERS_RULES

    gateway = web.ip("app", "Gateway")
    moved = saved.replace("-d 127.0.0.11", f"-d {gateway}").replace("source :53", f"source {gateway}:53")
    web.sh(f"iptables-{variant}-restore <<END\n{moved}END")
    web.run(f"echo nameserver {gateway} >/etc/resolv.conf")
    for tcp in (False, True):
        assert web.resolve("peer", tcp=tcp, server=gateway) == [peer.ip("app")]

    rules = web.sh(f"iptables-{variant} -t nat -S")
    node.kill_engine()
    assert web.run("cat /etc/resolv.conf") == f"nameserver {gateway}\n"
    assert web.resolve("peer", server=gateway) == [peer.ip("app")]
    assert web.sh(f"iptables-{variant} -t nat -S") == rules


@enters_a_container
def test_a_nested_cluster_may_use_the_clusters_ranges_within_its_network(client: Any) -> None:
    client.networks.create("app")
    one = Web(client, "one", "app")
    two = Web(client, "two", "app")
    for address in ("10.244.1.2", "10.96.0.2"):
        two.sh(f"ip address add {address}/32 dev lo")
        one.sh(f"ip route add {address} via {two.ip('app')}")
        assert one.get(address) == "two"


def test_the_default_network_names_the_mtu_of_its_containers(client: Any) -> None:
    mtu = Web(client, "web").run("cat /sys/class/net/eth0/mtu").strip()
    assert client.networks.get("bridge").attrs["Options"]["com.docker.network.driver.mtu"] == mtu


def test_a_link_provides_a_name_and_variables_and_a_joined_container_shares_everything(client: Any) -> None:
    client.networks.create("app")
    db = Web(client, "db", ports={80: None}, environment=["USER=shop"])
    api = Web(client, "api", "app")
    web = Web(client, "web", links={"db": "my-db"})
    assert (
        web.run("wget -qO- http://my-db/hostname; echo $MY_DB_PORT $MY_DB_ENV_USER")
        == f"db\ntcp://{db.ip('bridge')}:80 shop\n"
    )
    web.stop(), db.stop()
    assert rejection(web.start)[1] == "Cannot link to a non running container: /db AS /web/my-db"
    client.api.remove_container("web/my-db", link=True)
    web.start()
    assert (
        client.containers.run("busybox", "wget -qO- http://api.app/hostname", network_mode=f"container:{api.it.name}")
        == b"api\n"
    )


@enters_a_container
def test_a_restarted_engine_serves_dns_again_and_releases_exited_containers(node: Any, machine: Place) -> None:
    client = node.client()
    client.networks.create("app")
    web = Web(client, "web", "app", ports={80: 8000})
    db = Web(client, "db", "app", "bridge", ports={80: 8001})
    gone = Web(client, "gone", "app", ports={80: 8002})
    addresses = (db.ip("app"), gone.ip("app"))
    pid = gone.it.attrs["State"]["Pid"]
    node.kill_engine()
    until(lambda: db.it.name in web.sh("busybox nslookup -type=a db. 127.0.0.11 | grep Name || true"))  # unasked
    assert web.resolve("db") == [addresses[0]]
    node.stop()
    os.kill(pid, signal.SIGKILL)
    assert (machine.get(MACHINE, 8000), web.get(addresses[0])) == ("web", "db")
    (node.base / "run/bridges/stray0").mkdir()
    machine.sh("ip link add stray0 type bridge")
    node.start()
    client = node.client()
    until(lambda: client.containers.get("gone").status == "exited")
    assert Web(client, "new", "app", ports={80: 8002}).ip("app") == addresses[1]
    assert [machine.get(MACHINE, port) for port in (8000, 8001, 8002)] == ["web", "db", "new"]
    assert web.resolve("new") == [addresses[1]] and "stray0" not in machine.sh("ip link")


@pytest.mark.fails_with_ptrace("the test expects the subnets of two nodes to conflict, as those of bridges do")
def test_after_a_teardown_a_network_comes_back_beside_those_of_another_state_directory(
    node: Any, make_node: Any, machine: Place
) -> None:
    client = node.client()
    client.networks.create("app"), client.networks.create("fixed", **subnet("10.9.0.0/24"))
    old = Web(client, "web", "app", ports={80: 8000}).ip("app")
    client.containers.create("busybox", "true", name="job", network="fixed")
    node.stop()
    subprocess.run([*node.command, "--teardown"], check=True, capture_output=True)
    assert machine.sh("ip link show type bridge; nft list tables | grep knarr || true") == ""
    second = make_node(netns=machine.netns)
    try:
        second_client = second.client()
        second_client.networks.create("app"), second_client.networks.create("fixed", **subnet("10.9.0.0/24"))
        assert Web(second_client, "other", "app", ports={80: 8001}).ip("app") == old
        node.start()
        client = node.client()
        client.api.start("web")
        assert client.api.inspect_container("web")["NetworkSettings"]["Networks"]["app"]["IPAddress"] != old
        assert "Pool overlaps" in rejection(lambda: client.api.start("job"))[1]
        assert "already allocated" in rejection(lambda: Web(client, "late", ports={80: 8001}))[1]
    finally:
        second.close()
    client.api.start("job")


@pytest.mark.fails_with_ptrace("a network has no firewall rules")
def test_all_networks_share_one_watcher(client: Any, node: Any, machine: Place) -> None:
    def watchers() -> int:
        rows = [line.split() for line in machine.sh("cat /proc/net/netlink").splitlines()[1:]]
        return sum(int(row[1]) == NETLINK_NETFILTER and int(row[3], 16) == NFNLGRP_NFTABLES for row in rows)

    tables = [f"knarr_br-{client.networks.create(f'net{number}').id[:12]}" for number in range(4)]
    assert watchers() == 2  # the runtime's and the engine's
    machine.sh("; ".join(f"nft delete table inet {table}" for table in tables))
    until(lambda: set(tables) <= set(machine.sh("nft list tables").split()))


@enters_a_container
def test_ctl_has_dockers_commands_for_networks(client: Any, node: Any) -> None:
    def network(*words: str) -> str:
        return node.ctl("container", "network", *words)

    flags = ("--subnet=10.9.0.0/24", "--gateway=10.9.0.9", "--aux-address=a=10.9.0.1", "--label=app=shop")
    id = network("create", *flags, "shop").strip()
    web = Web(client, "web")
    network("create", "--internal", "spare")
    assert network("ls", "-f", "label=app").split() == [
        *("NETWORK", "ID", "NAME", "DRIVER", "SCOPE"),
        id[:12],
        "shop",
        "bridge",
        "local",
    ]
    network("connect", "--alias=www", "--ip=10.9.0.7", "shop", "web")
    assert (web.resolve("www"), web.ip("shop", "Gateway")) == (["10.9.0.7"], "10.9.0.9")
    assert [*json.loads(network("inspect", "shop"))[0]["Containers"]] == [web.it.id]
    assert network("prune", "-f") == "Deleted Networks:\nspare\n\n"
    network("disconnect", "shop", "web")
    assert network("rm", "-f", "shop", "missing") == "shop\n"
