"""knarr and the kube-apiserver on PATH accept the same generated chains, from webhooks and from clients.

They also reject the same tokens, and the same certificates on open connections.
"""

import http.client
import json
import os
import shutil
import ssl
import threading
import time
from base64 import b64encode
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest
from support.certificate_chains import HOST, MALFORMED_URIS, TRAITS, Chain, generate
from support.envtest import ControlPlane, write_certificate
from support.waiting import until

pytestmark = [pytest.mark.needs("kube-apiserver"), pytest.mark.timeout(1800)]

REFUSED_BY_OPENSSL = ("RSA 1024", "only encipherment", "for any purpose", "ca: unknown critical extension")
"""Go accepts a client that sends such a certificate; the last one only if its chain does not need it."""
MALFORMED = ("negative serial", "critical key identifier", "secp256k1")
"""kube-apiserver does not start if such a certificate is among the CAs of clients."""
RULE = {"apiGroups": [""], "apiVersions": ["v1"], "operations": ["CREATE"], "resources": ["configmaps"]}
COMMON = ("plain", "named as its CA", "named as its CA, and forged", "rotated root", "intermediate is trusted")
COMMON += ("only a common name", "by address", "leaf: SHA1", "leaf: expired", "leaf: for servers", "ca: not a CA")
COMMON += ("malformed name below other constraints", "ca: version 1", *(f"with {uri}" for uri in MALFORMED_URIS))
ALL = pytest.param(tuple(TRAITS), 400, marks=pytest.mark.long, id="all")


class Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        review = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.requests += 1
        review["response"] = {"uid": review.pop("request")["uid"], "allowed": True}
        self.wfile.write(b"HTTP/1.0 200 OK\r\nContent-Type: application/json\r\n\r\n" + json.dumps(review).encode())


class Webhook(HTTPServer):
    """Allows everything, and counts the requests. Each has its own connection, with the current ``context``."""

    context: ssl.SSLContext
    requests = 0

    def get_request(self) -> tuple[Any, Any]:
        plain, address = super().get_request()
        plain.settimeout(30)
        return self.context.wrap_socket(plain, server_side=True), address

    def handle_error(self, *_: object) -> None:
        """A client that rejects the certificate resets the connection."""


@contextmanager
def serve_webhook() -> Iterator[Webhook]:
    with Webhook(("127.0.0.1", 0), Handler) as webhook:
        thread = threading.Thread(target=webhook.serve_forever, args=[0.05])
        thread.start()
        try:
            yield webhook
        finally:
            webhook.shutdown()
            thread.join()


@contextmanager
def start_both(assets: Path, directory: Path, client_cas: bytes) -> Iterator[list[ControlPlane]]:
    """knarr and kube-apiserver."""
    (directory / "etcd").symlink_to(assets / "etcd")
    (directory / "kube-apiserver").symlink_to(shutil.which("kube-apiserver"))
    admin = write_certificate(directory / "admin", "CN=admin,O=system:masters")
    (directory / "clients.crt").write_bytes(admin[0].read_bytes() + client_cas)
    flag = f"--client-ca-file={directory / 'clients.crt'}"
    without_route = ("--advertise-address=192.0.2.1", "--endpoint-reconciler-type=none")
    with ExitStack() as stack:
        planes = [ControlPlane(assets, flag), ControlPlane(directory, flag, *without_route)]
        for plane in planes:
            stack.enter_context(plane).admin = admin
        yield planes


def register(plane: ControlPlane, chains: list[Chain], port: int) -> None:
    """Register a webhook for each chain, which receives the ConfigMaps that have the chain's number as a label."""
    service = {"metadata": {"name": "hook"}, "spec": {"type": "ExternalName", "externalName": "127.0.0.1"}}
    until(lambda: plane.request("POST", "/api/v1/namespaces/default/services", service)[0] == 201)
    by_name = {"service": {"namespace": "default", "name": "hook", "port": port}}
    hooks = [
        {
            "name": f"chain{number}.example.com",
            "admissionReviewVersions": ["v1"],
            "sideEffects": "None",
            "timeoutSeconds": 30,
            "objectSelector": {"matchLabels": {"chain": str(number)}},
            "rules": [RULE],
            "clientConfig": {
                "caBundle": b64encode(chain.bundle).decode(),
                **(by_name if chain.host == HOST else {"url": f"https://{chain.host}:{port}/"}),
            },
        }
        for number, chain in enumerate(chains)
    ]
    path = "/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations"
    plane.call("POST", path, {"metadata": {"name": "chains"}, "webhooks": hooks})


def call_webhook(plane: ControlPlane, webhook: Webhook, number: int) -> tuple[int, int]:
    """The status of a request that needs this webhook, and the number of requests that the webhook received."""
    before = webhook.requests
    obj = {"metadata": {"name": "probe", "labels": {"chain": str(number)}}}
    code, _, _ = plane.request("POST", "/api/v1/namespaces/default/configmaps?dryRun=All", obj)
    return code, webhook.requests - before


def is_authenticated(plane: ControlPlane, chain: Chain, version: ssl.TLSVersion) -> bool:
    context = chain.context(ssl.PROTOCOL_TLS_CLIENT, plane.directory)
    context.maximum_version = version
    context.load_verify_locations(plane.ca)
    with closing(http.client.HTTPSConnection("127.0.0.1", plane.port, context=context, timeout=30)) as connection:
        try:
            connection.request("GET", "/api")
            with connection.getresponse() as response:
                return response.status == 200
        except ssl.SSLError, ConnectionError:
            return False


@pytest.mark.parametrize(("traits", "combinations"), [pytest.param(COMMON, 30, id="sample"), ALL])
def test_the_same_chains_are_accepted(assets: Path, tmp_path: Path, traits: tuple, combinations: int) -> None:
    chains = [*generate(traits, combinations, seed=int(os.environ.get("KNARR_TEST_SEED", 1)))]
    differences = []
    accepted = {"webhook": 0, "client": 0}
    readable = [chain.bundle for chain in chains if not chain.has(*MALFORMED)]
    with start_both(assets, tmp_path, b"".join(readable)) as planes, serve_webhook() as webhook:
        webhook.context = chains[0].context(ssl.PROTOCOL_TLS_SERVER, tmp_path)
        for plane in planes:
            register(plane, chains, webhook.server_port)
            until(lambda plane=plane: call_webhook(plane, webhook, 0) == (201, 1))
        for number, chain in enumerate(chains):
            webhook.context = chain.context(ssl.PROTOCOL_TLS_SERVER, tmp_path)
            ours, theirs = (call_webhook(plane, webhook, number) for plane in planes)
            accepted["webhook"] += theirs == (201, 1)
            if ours != theirs:
                differences.append(("webhook", chain.traits, ours, theirs))

            version = ssl.TLSVersion.TLSv1_2 if number % 2 else ssl.TLSVersion.TLSv1_3
            ours, theirs = (is_authenticated(plane, chain, version) for plane in planes)
            accepted["client"] += theirs
            if ours != theirs and (ours or not chain.has(*REFUSED_BY_OPENSSL)):
                differences.append(("client", chain.traits, ours, theirs))
    print(f"of {len(chains)} chains, kube-apiserver accepted {accepted}")
    assert not differences, "\n".join(map(str, differences))
    assert all(len(chains) / 5 < count < len(chains) * 4 / 5 for count in accepted.values())


def connect(plane: ControlPlane, certificate: Path | None = None) -> http.client.HTTPSConnection:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.load_verify_locations(plane.ca)
    if certificate:
        context.load_cert_chain(certificate)
    return http.client.HTTPSConnection("127.0.0.1", plane.port, context=context, timeout=30)


def status_of(connection: http.client.HTTPSConnection, path: str, **headers: str) -> int:
    connection.request("GET", path, headers=headers)
    with connection.getresponse() as response:
        response.read()
        return response.status


def test_credentials_are_checked_for_each_request(assets: Path, tmp_path: Path) -> None:
    expiring = Chain("expiring")
    replaced = Chain("replaced")
    with start_both(assets, tmp_path, expiring.bundle + replaced.bundle) as planes, ExitStack() as stack:

        def connect_both(chain: Chain | None = None) -> list[http.client.HTTPSConnection]:
            file = chain and chain.write(tmp_path / "client.pem")
            return [stack.enter_context(closing(connect(plane, file))) for plane in planes]

        anonymous = connect_both()
        until(lambda: status_of(anonymous[1], "/readyz") == 200)
        for path in ("/version", "/version/", "/healthz", "/livez", "/readyz", "/api"):
            for header in ("Bearer wrong", "bearer a.b.c", "Bearer", "Basic YTpi", ""):
                ours, theirs = (status_of(connection, path, Authorization=header) for connection in anonymous)
                assert ours == theirs, (path, header)

        lifetime_s = 10
        expiring.leaf.days = (-1, lifetime_s / 86400)
        expiring.presented[0] = expiring.leaf.sign()
        expiry = time.time() + lifetime_s
        of_expiring = connect_both(expiring)
        of_replaced = connect_both(replaced)
        assert [status_of(connection, "/api") for connection in (*of_expiring, *of_replaced)] == [200] * 4
        bundle = tmp_path / "clients.crt"
        (tmp_path / "new.crt").write_bytes(bundle.read_bytes().replace(replaced.bundle, b""))
        (tmp_path / "new.crt").replace(bundle)
        for connection in of_replaced:
            until(lambda connection=connection: status_of(connection, "/api") == 401)
        until(lambda: time.time() > expiry)
        assert [status_of(connection, "/version") for connection in of_expiring] == [401, 401]
