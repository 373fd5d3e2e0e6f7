"""Which requests the fault proxy disturbs, and how it forwards the others."""

import gzip
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from knarr.control.api.codec import MAGIC, to_envelope
from knarr.control.client.config import ActAs, read_target
from knarr.control.client.http.login import Credentials, Login
from knarr.ctl.testkit.faults.proxy import FaultProxy
from knarr.ctl.testkit.faults.writes import Attempts, Write, identify
from knarr.protos.k8s.core_v1_pb2 import Pod
from knarr.protos.k8s.meta_v1_pb2 import DeleteOptions
from knarr.protos.k8s.policy_v1_pb2 import Eviction
from knarr.protos.k8s.runtime_pb2 import Unknown

PODS = "/api/v1/namespaces/n/pods"


@pytest.mark.parametrize(
    ("method", "path", "body", "expected"),
    [
        ("POST", PODS, b'{"metadata": {"name": "a"}}', "create pods/a in namespace n"),
        ("POST", f"{PODS}/", b"metadata: {generateName: a-}", "create pods/a-* in namespace n"),
        ("POST", PODS, to_envelope(Pod(metadata={"name": "a"})), "create pods/a in namespace n"),
        ("POST", PODS, to_envelope(Pod(metadata={"generateName": "a-"})), "create pods/a-* in namespace n"),
        *(("POST", PODS, body, "create pods in namespace n") for body in (b"", b"{", b"[1]", b"\xff", b"k8s\0\xff")),
        ("PUT", "/api/v1/namespaces/n/status", b"", "update the status of namespaces/n"),
        ("DELETE", "/api/v1/namespaces/n", b"", "delete namespaces/n"),
        ("PATCH", "/apis/a.test/v1/events/a/status", b"", "patch the status of events.a.test/a"),
        ("GET", PODS, b"", None),
        ("POST", f"{PODS}/a/exec", b"", None),
        ("POST", f"{PODS}/a/proxy/b", b"", None),
        ("POST", "/api/v1/namespaces/n/events", b"", None),
        ("POST", "/apis/events.k8s.io/v1/namespaces/n/events", b"", None),
        ("PUT", "/apis/coordination.k8s.io/v1/namespaces/n/leases/a", b"", None),
        ("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", b"", None),
    ],
)
def test_a_request_is_identified(method, path, body, expected):
    write = identify(method, path, body)
    assert (write and str(write)) == expected


def protobuf(message):
    return MAGIC + Unknown(raw=message.SerializeToString()).SerializeToString()


@pytest.mark.parametrize(
    ("method", "path", "body", "in_query", "is_dry_run"),
    [
        ("DELETE", f"{PODS}/a", b'{"propagationPolicy": "Background", "dryRun": ["All"]}', False, True),
        ("DELETE", PODS, b"dryRun: [All]", False, True),
        ("DELETE", f"{PODS}/a", protobuf(DeleteOptions(dryRun=["All"])), False, True),
        ("DELETE", f"{PODS}/a", b"", True, True),
        ("POST", f"{PODS}/a/eviction", b'{"deleteOptions": {"dryRun": ["All"]}}', False, True),
        ("POST", f"{PODS}/a/eviction", protobuf(Eviction(deleteOptions={"dryRun": ["All"]})), False, True),
        ("POST", f"{PODS}/a/eviction", b"{}", True, True),
        ("POST", f"{PODS}/a/eviction", b'{"deleteOptions": null}', False, False),
        ("DELETE", f"{PODS}/a", b'{"dryRun": []}', False, False),
        ("DELETE", f"{PODS}/a", protobuf(DeleteOptions(gracePeriodSeconds=1)), False, False),
        ("DELETE", f"{PODS}/a", b"{}", True, False),  # kube-apiserver reads the query only if there is no body
        ("DELETE", f"{PODS}/a", b"\xff", False, False),
        ("PATCH", "/apis/a.test/v1/orders/a", b'{"dryRun": ["All"]}', False, False),  # a field of the object
    ],
)
def test_a_dry_run_is_read_where_the_api_server_reads_it(method, path, body, in_query, is_dry_run):
    assert (identify(method, path, body, in_query) is None) == is_dry_run


@pytest.mark.parametrize(("tries", "expected"), [(1, 5), (2, 20)])
def test_random_names_do_not_fail_forever(tries, expected):
    attempts = Attempts()
    failed = []
    for number in sorted([*range(50)] * tries):
        attempts.record(write := Write("create", "pods", "n", str(number), ""))
        if attempts.claim_fault(write):
            failed.append(number)
    assert failed == [*range(expected)]
    assert attempts.claim_fault(Write("create", "secrets", "n", "a", ""))


@pytest.fixture
async def proxy(request):
    seen = []
    faults = []

    async def serve(call):
        seen.append(call)
        if "Upgrade" not in call.headers:
            body = gzip.compress(await call.read())
            return web.Response(
                status=int(call.query.get("code", 200)), body=body, headers={"Content-Encoding": "gzip"}
            )
        socket = web.WebSocketResponse()
        await socket.prepare(call)
        async for message in socket:
            await socket.send_str(message.data)
        return socket

    async with RawTestServer(serve) as server:
        upstream = Login(f"http://127.0.0.1:{server.port}", token="real")
        async with FaultProxy(upstream, ActAs(), getattr(request, "param", "lose"), faults.append).serving("n") as file:
            credentials = Credentials(read_target(file).login)
            connector = aiohttp.TCPConnector(ssl=credentials.context())
            url = credentials.login.server
            async with aiohttp.ClientSession(url, connector=connector, headers=credentials.headers()) as client:
                yield SimpleNamespace(client=client, seen=seen, faults=faults)


async def patch(proxy, query="", **options):
    async with proxy.client.patch(f"{PODS}/a?{query}", **options) as response:
        return response.status, await response.read()


@pytest.mark.parametrize("header", ["", "Bearer", "Bearer real", "Bearer é"])
async def test_a_client_without_the_token_is_rejected(proxy, header):
    assert (await patch(proxy, headers={"Authorization": header}))[0] == 401
    assert proxy.seen == proxy.faults == []


@pytest.mark.parametrize("proxy", ["refuse"], indirect=True)
async def test_a_refused_write_is_not_forwarded_and_its_retry_is_unchanged(proxy):
    assert (await patch(proxy))[0] == 500
    assert proxy.seen == []
    assert await patch(proxy, data=b"\0\xff", skip_auto_headers=["Content-Type"]) == (200, b"\0\xff")
    assert "Content-Type" not in proxy.seen[0].headers
    assert proxy.seen[0].headers.getall("Authorization") == ["Bearer real"]


async def test_only_the_response_to_an_applied_write_is_lost(proxy):
    assert (await patch(proxy, "code=409"))[0] == 409
    assert (await patch(proxy, "dryRun=All"))[0] == 200
    with pytest.raises(aiohttp.ClientConnectionError):
        await patch(proxy)
    assert (await patch(proxy))[0] == 200
    assert (len(proxy.seen), len(proxy.faults)) == (4, 1)


async def test_an_upgrade_passes_with_the_real_credentials(proxy):
    async with proxy.client.ws_connect(f"{PODS}/a/exec") as socket:
        await socket.send_str("hello")
        assert await socket.receive_str() == "hello"
    assert proxy.seen[0].headers.getall("Authorization") == ["Bearer real"]
