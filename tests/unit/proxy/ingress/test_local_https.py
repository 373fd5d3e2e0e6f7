"""The certificates of local hosts, and the HTTPS names of ``ctl dev``: who gets which, and who may use them."""

import asyncio
import json
import shutil
import socket
import ssl
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import grpc
import pytest
from cryptography import x509
from support.gateway_api import gateway, listener
from support.http_proxies import GatewayCluster, raw_backend
from support.local_ca import shake_hands
from support.reservations import free_port
from support.waiting import until_async
from unit.proxy.ingress.test_http2 import grpc_server
from unit.proxy.ingress.test_plan import CLASSES, Directory, ingress, make, rule

from knarr.control.api.networking.dev_names import ANNOTATION, DevName, format_names
from knarr.network import ranges
from knarr.network.local_ca import LEAF_LIFETIME, ensure_ca
from knarr.protos.k8s.core_v1_pb2 import Secret
from knarr.proxy.ingress.certificates import Certificates, _load
from knarr.proxy.ingress.dev_names import ROUTER, DevNames, add_dev_names, ports_left_by
from knarr.proxy.ingress.ingresses import add_ingresses
from knarr.proxy.ingress.issuer import Issuer
from knarr.proxy.ingress.plan import Planner
from knarr.proxy.ingress.server import serve

HOST = "web.shop.localhost"
PODS = "127.0.0.10"


class Policed(Directory):
    def denied_clients(self, address: str, port: int) -> ranges.Ranges:
        return ranges.network("127.0.9.0/24")


def named(name: str = "web", created: int = 0, annotation: str = "") -> Any:
    service = make("Service", name, created=created)
    service.metadata.annotations[ANNOTATION] = annotation or format_names([DevName(HOST, 80)])
    return service


def plan(ca: Path, ingresses: Any = (), services: Any = (), secrets: Any = None) -> Planner:
    planner = Planner(Policed(), 1024, str(ca))
    add_ingresses(planner, ingresses, CLASSES, secrets or {})
    add_dev_names(planner, DevNames(services, [443], PODS))
    return planner


def context_of(router: Any, ca: Path) -> ssl.SSLContext:
    certificates = Certificates()
    certificates.update(router["certificates"], str(ca))
    return certificates.context


@pytest.mark.parametrize(
    ("tls", "of_other", "subject", "is_own"),
    [
        ([], [], "", False),
        ([{"hosts": ["a.b.test"], "secretName": "missing"}], [], "", False),
        ([{"hosts": ["a.b.test"], "secretName": "own"}], [], "a.b.test", True),
        ([{"secretName": "own"}], [], "a.b.test", True),
        ([], [{"hosts": ["*.b.test"], "secretName": "own"}], "*.b.test", True),
        ([], [{"hosts": ["c.b.test"], "secretName": "own"}], "*.b.test", True),  # the default certificate fits
        ([], [{"secretName": "own"}], "c.b.test", False),
    ],
)
def test_a_host_gets_a_certificate_unless_it_has_one(
    tls: Any, of_other: Any, subject: str, is_own: bool, tmp_path: Path
) -> None:
    local = ensure_ca(tmp_path / "local")
    users = ensure_ca(tmp_path / "users")
    secrets = {"default/own": Secret(data={"tls.crt": users.issue(subject or "x", datetime.now(UTC)).encode()})}
    ingresses = [ingress("a", rules=[rule("a.b.test", "web", 80)], tls=tls), ingress("other", tls=of_other)]
    routers = plan(tmp_path / "local", ingresses, secrets=secrets).routers
    assert shake_hands(context_of(routers[ROUTER], tmp_path / "local"), "a.b.test", (users if is_own else local).pem)
    assert not routers["kube-system/ingress:80"]["hosts"][""][0]["backends"][0]["filters"], "nothing is redirected"


def test_an_ingress_keeps_a_certificate_that_it_has_for_all_its_hosts(tmp_path: Path) -> None:
    own = ingress("a", rules=[rule("a.test", "web", 80)], tls=[{"secretName": "own"}])
    router = plan(tmp_path, [own], secrets={"default/own": Secret(data={"tls.crt": b"any"})}).routers[ROUTER]
    assert router["certificates"] == [["", "any\n"]]


def test_only_the_local_hosts_of_ingresses_get_certificates(tmp_path: Path) -> None:
    rules = [rule(host, "web", 80) for host in ("*.localhost", "example.com", "")]
    context = context_of(plan(tmp_path / "ca", [ingress("a", rules=rules)]).routers[ROUTER], tmp_path / "ca")
    pem = ensure_ca(tmp_path / "ca").pem
    assert shake_hands(context, "any.localhost", pem)
    for name in ("example.com", "other.test", "a!.localhost"):
        with pytest.raises(ssl.SSLError) as refusal:
            shake_hands(context, name, pem)
        assert not isinstance(refusal.value, ssl.SSLCertVerificationError), "the server has offered a certificate"


@pytest.mark.parametrize(("hostname", "is_served"), [("*.shop.test", True), ("*.example.com", False), ("", False)])
def test_a_local_listener_needs_no_certificate(hostname: str, is_served: bool, tmp_path: Path) -> None:
    planned = GatewayCluster(gateway(listener(protocol="HTTPS", hostname=hostname))).plan()
    assert bool(planned) == is_served
    for router in planned.get("routers", {}).values():
        assert shake_hands(context_of(router, tmp_path / "ca"), "a.b.shop.test", ensure_ca(tmp_path / "ca").pem)


def test_a_certificate_is_renewed_when_the_clock_or_the_ca_changes(tmp_path: Path) -> None:
    directory = tmp_path / "ca"
    offset = [0.0]
    issuer = Issuer(directory, _load, lambda: time.time() + offset[0])
    for days in (-LEAF_LIFETIME.days - 1, 400):
        offset[0] = days * 86400
        with pytest.raises(ssl.SSLCertVerificationError):
            shake_hands(issuer.context_for(HOST), HOST, ensure_ca(directory).pem)
    offset[0] = 0
    first = shake_hands(issuer.context_for(HOST), HOST, ensure_ca(directory).pem)
    assert shake_hands(issuer.context_for(HOST), HOST, ensure_ca(directory).pem) == first
    shutil.rmtree(directory)
    assert shake_hands(issuer.context_for(HOST), HOST, ensure_ca(directory).pem) != first


def test_names_alone_open_no_port_to_other_hosts(tmp_path: Path) -> None:
    planner = plan(tmp_path, services=[named()])
    listeners = [(entry["address"], entry["port"]) for entry in planner.result()["listeners"]]
    assert listeners == [("127.0.0.1", 443), (PODS, 443), (PODS, 20443)]
    assert planner.hostnames == {HOST: PODS}


def test_a_name_belongs_to_an_ingress_or_else_to_the_oldest_service(tmp_path: Path) -> None:
    assert [*plan(tmp_path, services=[named("new", 2), named("web", 1)]).targets] == [
        "default/web:80 (h2c)",
        "default/web:80",
    ]
    wildcard = ingress("a", rules=[rule("*.shop.localhost", "other", 80)])
    assert [*plan(tmp_path, [wildcard], [named()]).targets] == ["default/other:80"]


@pytest.mark.parametrize(
    "annotation",
    [
        *("no JSON", "[]", '{"version": 1, "names": [1]}'),
        format_names([DevName(HOST, 80)]).replace('"version": 1', '"version": 2'),
        *(format_names([DevName(host, 80)]) for host in ("example.com", "a.test", "localhost", "*.localhost", 1)),
        *(format_names([DevName(HOST, port)]) for port in (0, "80", 1 << 16)),
    ],
)
def test_an_invalid_annotation_is_not_served(annotation: str, tmp_path: Path) -> None:
    assert not plan(tmp_path, services=[named(annotation=annotation)]).result()


def test_a_load_balancer_keeps_its_port_on_loopback() -> None:
    own = Directory().services["kube-system/ingress"]
    assert ports_left_by([own], [443, 21443]) == [443, 21443]
    assert ports_left_by([make("Service", "main", spec={"ports": [{"port": 443}]})], [443, 21443]) == [21443]


@asynccontextmanager
async def serving(ca: Path, backend: int) -> AsyncIterator[int]:
    """Serve an Ingress and a name at one port of all their addresses, which become addresses of loopback."""
    planned = plan(ca, [ingress("a", rules=[rule("a.test", "web", 80)])], [named()]).result()
    port = free_port()
    listeners = (entry for entry in planned["listeners"] if entry["port"] == 443)
    planned["listeners"] = [
        entry | {"address": f"127.{entry['address'].partition('.')[2]}", "port": port} for entry in listeners
    ]
    for target in planned["targets"].values():
        target["backends"] = [["127.0.0.1", backend]]
    ours, theirs = socket.socketpair()
    server = asyncio.create_task(serve(theirs))
    try:
        with ours:
            ours.sendall(json.dumps(planned).encode() + b"\n")
            await until_async(lambda: socket.create_connection(("127.98.0.1", port)).close() or True, retry_on=OSError)
            yield port
    finally:
        await server


async def test_a_name_is_served_only_to_its_host_and_to_the_pods_that_policies_allow(tmp_path: Path) -> None:
    context = ssl.create_default_context(cadata=ensure_ca(tmp_path / "ca").pem)
    response = b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\nconnection: close\r\n\r\n"
    async with raw_backend(response) as backend, serving(tmp_path / "ca", backend) as port:

        async def get(address: str, host: str = HOST, client: str = "127.0.0.1") -> int:
            options = {"ssl": context, "server_hostname": "a.test", "local_addr": (client, 0)}
            reader, writer = await asyncio.open_connection(address, port, **options)
            writer.write(f"GET /a HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())
            status = int((await reader.readline()).split()[1])
            writer.transport.abort()
            return status

        assert [await get("127.0.0.1"), await get(PODS), await get(PODS, client="127.0.9.1")] == [200, 200, 403]
        assert [await get("127.98.0.1"), await get("127.98.0.1", "a.test")] == [403, 200]


async def test_grpc_needs_no_setting(tmp_path: Path) -> None:
    credentials = grpc.ssl_channel_credentials(ensure_ca(tmp_path / "ca").pem.encode())
    options = [("grpc.ssl_target_name_override", HOST)]
    async with (
        grpc_server() as (backend, _),
        serving(tmp_path / "ca", backend) as port,
        grpc.aio.secure_channel(f"127.0.0.1:{port}", credentials, options) as channel,
    ):
        assert await channel.unary_unary("/echo/One")(b"abc") == b"cba"


@pytest.mark.parametrize("name", ["shop.example", ""])
async def test_a_host_without_a_certificate_gets_a_self_signed_one(name: str, tmp_path: Path) -> None:
    context = ssl.create_default_context()
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    async with serving(tmp_path / "ca", free_port()) as port:
        _, writer = await asyncio.open_connection("127.0.0.1", port, ssl=context, server_hostname=name)
        certificate = x509.load_der_x509_certificate(writer.get_extra_info("ssl_object").getpeercert(binary_form=True))
        writer.transport.abort()
    certificate.verify_directly_issued_by(certificate)
    assert "knarr default certificate" in certificate.subject.rfc4514_string()


def test_each_ingress_gets_its_own_certificate_without_listing_its_hosts(tmp_path: Path) -> None:
    ca = ensure_ca(tmp_path / "users")
    hosts = ("a.test", "b.test")
    now = datetime.now(UTC)
    secrets = {f"default/{host}": Secret(data={"tls.crt": ca.issue(host, now).encode()}) for host in hosts}
    ingresses = [ingress(host, rules=[rule(host, "web", 80)], tls=[{"secretName": host}]) for host in hosts]
    context = context_of(plan(tmp_path / "local", ingresses, secrets=secrets).routers[ROUTER], tmp_path / "local")
    assert all(shake_hands(context, host, ca.pem) for host in hosts)
