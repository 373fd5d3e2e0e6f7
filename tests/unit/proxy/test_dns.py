"""Cluster names according to the Kubernetes DNS specification, and the server that resolves them."""

import asyncio
import contextlib
import socket
import struct
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from dnslib import EDNS0, QTYPE, RCODE, DNSHeader, DNSLabel, DNSQuestion, DNSRecord
from hypothesis import given
from hypothesis import strategies as st
from support.memory_client import MemoryClient, fill
from support.waiting import until_async

from knarr.concurrency.tasks import background
from knarr.control.api.codec import from_json
from knarr.control.api.pods.annotations import NETWORK
from knarr.control.client import Informer
from knarr.dns import upstream
from knarr.dns.server import UDP_BYTES
from knarr.dns.upstream import Upstream
from knarr.protos.k8s.core_v1_pb2 import Pod, Service
from knarr.protos.k8s.discovery_v1_pb2 import EndpointSlice
from knarr.protos.k8s.networking_v1_pb2 import NetworkPolicy
from knarr.proxy.dns.handover import Handover
from knarr.proxy.dns.records import addresses_of_name, resolve
from knarr.proxy.dns.server import Resolver, serving
from knarr.proxy.policy.enforcer import Enforcer
from knarr.proxy.policy.packetfilter import PacketFilter

ZONE = "cluster.local"


def service(name: str, ip: str = "None", ports: list[dict[str, Any]] | None = None, **spec: Any) -> Service:
    body = {"clusterIP": ip, "ports": ports or [{"name": "http", "port": 80}], **spec}
    return from_json(
        {"apiVersion": "v1", "kind": "Service", "metadata": {"name": name, "namespace": "default"}, "spec": body}
    )


def slice_of(name: str, *endpoints: dict[str, Any]) -> EndpointSlice:
    metadata = {"name": f"{name}-1", "namespace": "default", "labels": {"kubernetes.io/service-name": name}}
    body = {
        "addressType": "IPv4",
        "endpoints": [*endpoints],
        "ports": [{"name": "http", "port": 8080, "protocol": "TCP"}],
    }
    return from_json({"apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "metadata": metadata, **body})


class Cluster:
    """A directory of these objects."""

    def __init__(self, services: list[Service], slices: list[EndpointSlice]) -> None:
        self._services = {f"default/{obj.metadata.name}": obj for obj in services}
        self._slices = slices

    def service(self, key: str) -> Service | None:
        return self._services.get(key)

    def slices(self, key: str) -> list[EndpointSlice]:
        return [s for s in self._slices if f"default/{s.metadata.labels['kubernetes.io/service-name']}" == key]

    def has_namespace(self, namespace: str) -> bool:
        return namespace == "default"

    def host_address(self, name: str) -> str:
        return "10.244.0.1"

    def node_address(self, name: str) -> str:
        return "10.244.1.254" if name == "kind-worker" else ""

    def route_address(self, name: str) -> str:
        return "10.96.0.80" if name in ("login.test", "localhost", f"web.default.svc.{ZONE}") else ""

    def services_at(self, address: str) -> list[Service]:
        return [obj for obj in self._services.values() if obj.spec.clusterIP == address]

    def slices_at(self, address: str) -> list[EndpointSlice]:
        return [item for item in self._slices if any(address in endpoint.addresses for endpoint in item.endpoints)]


CLUSTER = Cluster(
    [
        service("web", "10.96.0.7"),
        service("db"),
        service("empty"),
        service("unnamed", "10.96.0.8", [{"port": 5432}]),
        service("chain", "", type="ExternalName", externalName="alias.default.svc.cluster.local"),
        service("circle", "", type="ExternalName", externalName="circle.default.svc.cluster.local"),
        service("far", "", type="ExternalName", externalName="db.example.com."),
        service("alias", "", type="ExternalName", externalName="web.default.svc.cluster.local"),
    ],
    [
        slice_of("empty", {"addresses": ["db.example.com"]}),
        slice_of("web", {"addresses": ["10.244.0.9"]}),
        slice_of(
            "db",
            {"addresses": ["10.244.0.5"], "hostname": "db-0"},
            {"addresses": ["10.244.0.6"], "conditions": {"ready": True}},
            {"addresses": ["10.244.0.7"], "hostname": "db-2", "conditions": {"ready": False}},
        ),
    ],
)


def lookup(name: str, kind: str = "A") -> list[str] | str | None:
    result = resolve(name.removesuffix("."), getattr(QTYPE, kind), ZONE, CLUSTER)
    if result is None or not result.exists:
        return "no such name" if result is not None else None
    return sorted(str(record.rdata) for record in result.records)


@pytest.mark.parametrize(
    ("name", "kind", "answer"),
    [
        ("web.default.svc.cluster.local", "A", ["10.96.0.7"]),
        ("host.knarr.internal", "A", ["10.244.0.1"]),
        ("host.docker.internal", "AAAA", []),
        ("kind-worker", "A", ["10.244.1.254"]),
        ("web.default.svc.cluster.local", "AAAA", []),
        ("web.other.svc.cluster.local", "A", "no such name"),
        ("db.default.svc.cluster.local", "A", ["10.244.0.5", "10.244.0.6"]),
        ("empty.default.svc.cluster.local", "A", "no such name"),
        ("db.default.svc.cluster.local", "AAAA", []),
        ("db-0.db.default.svc.cluster.local", "A", ["10.244.0.5"]),
        ("10-244-0-6.db.default.svc.cluster.local", "A", ["10.244.0.6"]),
        ("db-2.db.default.svc.cluster.local", "A", "no such name"),
        ("far.default.svc.cluster.local", "CNAME", ["db.example.com."]),
        ("_http._tcp.web.default.svc.cluster.local", "SRV", ["0 100 80 web.default.svc.cluster.local."]),
        ("_http._udp.web.default.svc.cluster.local", "SRV", "no such name"),
        ("_tcp.web.default.svc.cluster.local", "SRV", "no such name"),
        ("unnamed.default.svc.cluster.local", "SRV", ["0 100 5432 unnamed.default.svc.cluster.local."]),
        ("db-0.db.default.svc.cluster.local", "SRV", ["0 100 8080 db-0.db.default.svc.cluster.local."]),
        (
            "_http._tcp.db.default.svc.cluster.local",
            "SRV",
            [
                "0 50 8080 10-244-0-6.db.default.svc.cluster.local.",
                "0 50 8080 db-0.db.default.svc.cluster.local.",
            ],
        ),
        ("10-244-0-5.default.pod.cluster.local", "A", ["10.244.0.5"]),
        ("fd00-1--5.default.pod.cluster.local", "AAAA", ["fd00:1::5"]),
        ("ten.default.pod.cluster.local", "A", "no such name"),
        ("default.svc.cluster.local", "A", []),
        ("other.svc.cluster.local", "A", "no such name"),
        ("svc.cluster.local", "A", []),
        ("cluster.local", "NS", ["ns.dns.cluster.local."]),
        ("dns-version.cluster.local", "TXT", ['"1.1.0"']),
        ("com.cluster.local", "A", "no such name"),
        ("7.0.96.10.in-addr.arpa", "PTR", ["web.default.svc.cluster.local."]),
        ("5.0.244.10.in-addr.arpa", "PTR", ["db-0.db.default.svc.cluster.local."]),
        ("8.8.8.8.in-addr.arpa", "PTR", None),
        ("example.com", "A", None),
        ("notcluster.local", "A", None),
    ],
)
def test_cluster_names_resolve_as_specified(name: str, kind: str, answer: Any) -> None:
    assert lookup(name, kind) == answer


@pytest.mark.parametrize(
    ("name", "addresses"),
    [
        ("alias.default.svc.cluster.local.", ["10.96.0.7"]),
        ("db-0.db.default.svc", ["10.244.0.5"]),
        ("far.default.svc.cluster.local", ["db.example.com"]),
        ("circle.default.svc.cluster.local", []),
        ("none.default.svc.cluster.local", []),
    ],
)
def test_external_names_are_followed_as_far_as_the_cluster_knows(name: str, addresses: list[str]) -> None:
    assert addresses_of_name(name, ZONE, CLUSTER) == addresses


def pod_query(labels: list[bytes]) -> bytes:
    """A query for a pod name that contains these labels."""
    name = DNSLabel([b"10-0-0-1", *labels, b"pod", b"cluster", b"local"])
    message: bytes = DNSRecord(DNSHeader(id=1), q=DNSQuestion(name)).pack()
    return message


@given(st.text(alphabet="ab1-_.:", max_size=40), st.sampled_from(["", ".cluster.local", ".in-addr.arpa", ".ip6.arpa"]))
def test_no_name_makes_the_resolver_fail(front: str, end: str) -> None:
    for kind in ("A", "AAAA", "SRV", "PTR"):
        lookup(front + end, kind)


@given(st.binary(max_size=60) | st.lists(st.binary(min_size=1, max_size=20), max_size=3).map(pod_query))
def test_no_message_makes_the_resolver_fail(message: bytes) -> None:
    Resolver(ZONE, CLUSTER, Upstream(Path("/none"))).resolve_locally(message)


# -- on the wire -------------------------------------------------------------------------------------------------


@pytest.fixture
async def servers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[int]:
    """The port of a cluster DNS server that forwards unknown names to a second one, for zone example.com."""
    monkeypatch.setattr(upstream, "TIMEOUT_S", 5)
    far = Cluster([service("x", "10.0.0.1")], [])
    resolv_conf = tmp_path / "resolv.conf"
    resolv_conf.write_text("search a\nnameserver 127.0.0.2\nnameserver 127.0.0.1\n")  # the first one is down
    async with serving(Resolver("example.com", far, Upstream(Path("/none"))), "127.0.0.1", 0) as upstream_port:
        resolver = Resolver(ZONE, CLUSTER, Upstream(resolv_conf, port=upstream_port))
        async with serving(resolver, "127.0.0.1", 0) as port:
            yield port


async def query(port: int, name: str, kind: str = "A", tcp: bool = False) -> DNSRecord:
    question = DNSRecord.question(name, kind)
    return DNSRecord.parse(await asyncio.to_thread(question.send, "127.0.0.1", port, tcp=tcp, timeout=20))


@pytest.mark.parametrize("tcp", [False, True])
async def test_the_server_responds_over_udp_and_tcp(servers: int, tcp: bool) -> None:
    reply = await query(servers, "WEB.default.svc.cluster.local", tcp=tcp)
    assert [str(rr.rdata) for rr in reply.rr] == ["10.96.0.7"] and reply.header.aa
    assert str(reply.rr[0].rname) == "WEB.default.svc.cluster.local."
    missing = await query(servers, "no.default.svc.cluster.local", tcp=tcp)
    assert missing.header.rcode == RCODE.NXDOMAIN and missing.auth[0].rtype == QTYPE.SOA
    foreign = await query(servers, "x.default.svc.example.com", tcp=tcp)
    assert [str(rr.rdata) for rr in foreign.rr] == ["10.0.0.1"]


async def test_an_external_name_is_followed(servers: int) -> None:
    reply = await query(servers, "alias.default.svc.cluster.local")
    assert [str(rr.rdata) for rr in reply.rr] == ["web.default.svc.cluster.local.", "10.96.0.7"]
    assert (await query(servers, "chain.default.svc.cluster.local")).rr[1:] == reply.rr
    assert (await query(servers, "circle.default.svc.cluster.local")).rr == []


async def test_a_query_fails_when_no_upstream_server_responds(tmp_path: Path) -> None:
    resolver = Resolver(ZONE, CLUSTER, Upstream(tmp_path / "none"))
    async with serving(resolver, "127.0.0.1", 0) as port:
        assert (await query(port, "example.com")).header.rcode == RCODE.SERVFAIL


async def test_a_response_too_long_for_udp_comes_over_tcp() -> None:
    many = Cluster([service("big")], [slice_of("big", *({"addresses": [f"10.244.1.{n}"]} for n in range(200)))])
    async with serving(Resolver(ZONE, many, Upstream(Path("/none"))), "127.0.0.1", 0) as port:
        short = await query(port, "big.default.svc.cluster.local")
        assert short.header.tc and len(short.pack()) <= UDP_BYTES
        assert len((await query(port, "big.default.svc.cluster.local", tcp=True)).rr) == 200


@pytest.mark.parametrize(
    ("name", "kind", "pods", "offered", "answers", "is_cut"),
    [
        ("big", "A", 30, 0, 29, True),
        ("big", "A", 30, 4096, 30, False),
        ("big", "A", 200, 4096, 73, True),
        ("_http._tcp.big", "SRV", 6, 0, 6, False),  # only the addresses of the targets are left out
    ],
)
def test_a_long_response_has_the_question_and_the_answers_that_fit(
    name: str, kind: str, pods: int, offered: int, answers: int, is_cut: bool
) -> None:
    endpoints = ({"addresses": [f"10.244.1.{n}"], "hostname": f"mongo-{n}"} for n in range(pods))
    resolver = Resolver(ZONE, Cluster([service("big")], [slice_of("big", *endpoints)]), Upstream(Path("/none")))
    question = DNSRecord.question(f"{name}.default.svc.{ZONE}", kind)
    question.add_ar(*[EDNS0(udp_len=offered)] * bool(offered))
    message = resolver.resolve_locally(question.pack()) or b""
    reply = DNSRecord.parse(message)
    assert (reply.questions, len(reply.rr), reply.header.tc) == (question.questions, answers, is_cut)
    assert [record.rtype for record in reply.ar] == [QTYPE.OPT] * bool(offered)
    assert len(message) <= (1232 if offered else 512)


async def test_a_silent_or_malformed_client_does_not_block_others(servers: int) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", servers)
    writer.write(struct.pack("!H", 3) + b"abc")
    assert await reader.read() == b""  # a malformed query closes the connection
    writer.close()
    with contextlib.closing(socket.socket(socket.AF_INET, socket.SOCK_DGRAM)) as sock:
        sock.sendto(b"\0" * 12, ("127.0.0.1", servers))
    assert (await query(servers, "web.default.svc.cluster.local")).rr


async def test_the_address_is_released_before_dns_pods_take_over() -> None:
    handover = Handover()
    log = list[str]()

    async def serve() -> None:
        log.append("up")
        try:
            await asyncio.Event().wait()
        finally:
            log.append("down")

    keeping = asyncio.create_task(handover.keep(serve))
    await until_async(lambda: log == ["up"])
    await handover.give(True)
    await handover.give(False)
    assert log == ["up", "down"]
    await handover.give(False)
    await handover.give(True)
    await until_async(lambda: log == ["up", "down", "up"])
    keeping.cancel()
    await until_async(lambda: log == ["up", "down", "up", "down"])
    await handover.give(False)  # no task holds the address any more


def test_only_the_addresses_of_a_routes_host_are_replaced() -> None:
    find = Resolver(ZONE, CLUSTER, None).find
    assert [str(record.rdata) for record in find("login.test", QTYPE.A).records] == ["10.96.0.80"]
    assert find("login.test", QTYPE.AAAA).records == ()
    assert find("login.test", QTYPE.TXT) is find("other.test", QTYPE.A) is find("localhost", QTYPE.A) is None
    assert [str(record.rdata) for record in find(f"web.default.svc.{ZONE}", QTYPE.A).records] == ["10.96.0.7"]
    assert addresses_of_name("login.test", ZONE, CLUSTER) == ["login.test"]  # as the backend of that route


@pytest.mark.parametrize("tcp", [False, True])
@pytest.mark.parametrize(("annotation", "code"), [("internal", RCODE.SERVFAIL), ("", RCODE.NOERROR)])
async def test_the_first_query_of_an_internal_pod_is_not_forwarded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, annotation: str, code: int, tcp: bool
) -> None:
    pod = Pod(metadata={"name": "a", "namespace": "a", "annotations": {NETWORK: annotation}}, spec={"nodeName": "n"})
    stored = {Pod: [pod], NetworkPolicy: [NetworkPolicy(metadata={"name": "a", "namespace": "a"})]}
    informers = {}

    async def list_once(informer: Informer[Any]) -> None:
        informers[informer._cls] = informer
        fill(informer, *stored.get(informer._cls, ()))
        informer._synced.set()

    monkeypatch.setattr(Informer, "run", list_once)
    enforcer = Enforcer(MemoryClient(), ["10.96.0.0/16"], PacketFilter("policy", "detour"))
    ready = asyncio.Event()
    asked = asyncio.Event()
    (resolv_conf := tmp_path / "resolv.conf").write_text("nameserver 127.0.0.1\n")
    far = Resolver("example.com", Cluster([service("x", "10.0.0.1")], []), Upstream(Path("/none")))

    async def is_internal(address: str) -> bool:
        asked.set()
        return await enforcer.is_internal(address)

    async def report_address() -> None:
        await asked.wait()
        fill(informers[Pod], Pod(metadata=pod.metadata, spec=pod.spec, status={"podIP": "127.0.0.1"}))

    async with background(enforcer.run(ready, lambda: None)), serving(far, "127.0.0.1", 0) as far_port:
        await ready.wait()
        resolver = Resolver(ZONE, CLUSTER, Upstream(resolv_conf, port=far_port))
        resolver.is_internal = is_internal
        async with serving(resolver, "127.0.0.1", 0) as port, background(report_address()):
            assert (await query(port, "x.default.svc.example.com", tcp=tcp)).header.rcode == code
            assert (await query(port, "web.default.svc.cluster.local", tcp=tcp)).rr
