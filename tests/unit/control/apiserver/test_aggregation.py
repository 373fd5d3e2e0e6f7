"""The aggregation layer: APIServices delegate an API group to an extension API server."""

import asyncio
import base64
import copy
import json
import ssl
import subprocess
import sys
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import AsyncMock, Mock

import aiohttp
import pytest
from aiohttp import web
from support.waiting import until_async
from yarl import URL

from knarr.control.api.codec import from_json
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.rest import aggregation
from knarr.control.apiserver.rest.aggregation import identity_headers
from knarr.control.apiserver.rest.extension_discovery import api_group, sort_by_priority
from knarr.control.client import Client, errors
from knarr.control.client.kubeconfig import extension
from knarr.ctl.client.config import render_config
from knarr.protos.k8s.apiregistration_v1_pb2 import APIService
from knarr.protos.k8s.core_v1_pb2 import ConfigMap, Namespace, Service
from knarr.protos.k8s.meta_v1_pb2 import ObjectMeta
from knarr.protos.k8s.metrics_v1beta1_pb2 import NodeMetrics

pytestmark = pytest.mark.slow

GROUP = "/apis/wardle.example.com/v1alpha1"
METRICS_API = "/apis/metrics.k8s.io/v1beta1"
NAME = "v1alpha1.wardle.example.com"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


class ExtensionServer(NamedTuple):
    """An extension API server that serves flunders and requires a client certificate."""

    port: int
    flunders: set[str]
    """The flunders in namespace ``shop``."""
    checks: list[str]
    """The path of each discovery request from the apiserver."""
    tells: asyncio.Event
    """Discovery requests block until this is set."""


@pytest.fixture
async def other(authority: Any, address: str) -> AsyncIterator[ExtensionServer]:
    tls = authority.issue("other", host="wardle.default.svc")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=str(tls.ca))
    context.load_cert_chain(tls.cert, tls.key)
    context.verify_mode = ssl.CERT_REQUIRED
    flunders: set[str] = set()
    checks: list[str] = []
    discovery_enabled = asyncio.Event()
    discovery_enabled.set()

    async def handle(request: web.Request) -> web.StreamResponse:
        if request.path == GROUP:
            checks.append(GROUP)
            await discovery_enabled.wait()
            common = {"namespaced": True, "kind": "Flunder", "verbs": ["get", "list", "delete"]}
            resources = [{"name": name, "singularName": "", **common} for name in ("flunders", "flunders/status")]
            return web.json_response({"kind": "APIResourceList", "resources": resources})
        if request.path == "/openapi/v3":
            return web.json_response({"paths": {GROUP.strip("/"): {"serverRelativeURL": f"/openapi/v3{GROUP}?hash=1"}}})
        if request.path == f"{GROUP}/namespaces/shop/flunders":
            if request.method == "DELETE":
                flunders.discard("deletable")
            return web.json_response({"items": [{"metadata": {"name": name}} for name in sorted(flunders)]})
        if request.path == METRICS_API:
            resources = [{"name": "nodes", "singularName": "", "namespaced": False, "kind": "NodeMetrics", "verbs": []}]
            return web.json_response({"kind": "APIResourceList", "resources": resources})
        if request.path == f"{METRICS_API}/nodes":
            return web.json_response({"items": [{"metadata": {"name": "n"}, "usage": {"cpu": "7m"}}]})
        if request.path.endswith("/missing"):
            status = {"kind": "Status", "apiVersion": "v1", "reason": "NotFound", "code": 404, "message": "no flunder"}
            return web.json_response(status, status=404)
        if request.path.endswith("/console"):
            socket = web.WebSocketResponse()
            await socket.prepare(request)
            await socket.send_str(f"{request.headers['X-Remote-User']}: {await socket.receive_str()}")
            await socket.close()
            return socket
        echo = {
            "path": request.path,
            "token": "Authorization" in request.headers,
            "user": request.headers.get("X-Remote-User"),
            "type": request.headers.get("Content-Type"),
            "groups": request.headers.getall("X-Remote-Group", []),
        }
        return web.json_response({"kind": "Flunder", **echo})

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handle)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, address, 0, ssl_context=context).start()
    yield ExtensionServer(runner.addresses[0][1], flunders, checks, discovery_enabled)
    await runner.cleanup()


class Cluster(NamedTuple):
    """An apiserver, with the extension server registered through an APIService."""

    client: Client
    http: aiohttp.ClientSession
    config: Path
    """A kubeconfig as ``ctl up`` writes it."""


@pytest.fixture
async def cluster(
    store: Any, make_server: Any, authority: Any, free_port: int, other: ExtensionServer, address: str, tmp_path: Path
) -> AsyncIterator[Cluster]:
    server = make_server(
        store.url,
        authority.issue("kube-apiserver", "system:masters"),
        kubelet_tls=authority.issue("kube-apiserver", "system:masters"),
        rest_listen=f"127.0.0.1:{free_port}",
    )
    await server.start()
    admin = authority.issue("kubernetes-admin", "system:masters")
    context = ssl.create_default_context(cafile=str(admin.ca))
    context.load_cert_chain(admin.cert, admin.key)
    connector = aiohttp.TCPConnector(ssl=context)
    async with (
        Client(server.address, tls=admin) as client,
        aiohttp.ClientSession(f"https://127.0.0.1:{free_port}", connector=connector) as http,
    ):
        metadata = {"name": "wardle", "namespace": "default"}
        for manifest in (
            {"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 443}]}},
            {
                "apiVersion": "discovery.k8s.io/v1",
                "kind": "EndpointSlice",
                "metadata": {**metadata, "labels": {"kubernetes.io/service-name": "wardle"}},
                "addressType": "IPv4",
                "endpoints": [{"addresses": [address]}],
                "ports": [{"port": other.port}],
            },
            {
                "apiVersion": "apiregistration.k8s.io/v1",
                "kind": "APIService",
                "metadata": {"name": NAME},
                "spec": {
                    "group": "wardle.example.com",
                    "version": "v1alpha1",
                    "groupPriorityMinimum": 2000,
                    "versionPriority": 200,
                    "caBundle": base64.b64encode(admin.ca.read_bytes()).decode(),
                    "service": metadata,
                },
            },
        ):
            await client.create(from_json(manifest))

        async def is_checked() -> bool:
            return bool((await client.get(APIService, NAME)).status.conditions)

        await until_async(is_checked)
        extensions = extension(server.address, tmp_path)
        kubeconfig = render_config(f"https://127.0.0.1:{free_port}", admin.ca, admin.cert, admin.key, marks=extensions)
        config = tmp_path / "kubeconfig"
        config.write_text(json.dumps(kubeconfig))
        yield Cluster(client, http, config)
    await server.stop()


async def test_an_aggregated_group_is_discovered_and_proxied(cluster: Cluster) -> None:
    client = cluster.client
    http = cluster.http
    condition = (await client.get(APIService, NAME)).status.conditions[0]
    assert (condition.type, condition.status) == ("Available", "True"), condition.message
    async with http.get(f"{GROUP}/namespaces/default/flunders/a", headers={"X-Remote-User": "somebody"}) as response:
        echo = await response.json()
    assert (echo["user"], echo["token"]) == ("kubernetes-admin", False)
    assert "system:masters" in echo["groups"] and echo["path"].endswith("/flunders/a")
    path = f"{GROUP}/namespaces/default/flunders"
    async with http.post(path, data=b"{}", skip_auto_headers=["Content-Type"]) as response:
        assert (await response.json())["type"] is None
    async with http.get("/apis") as response:
        assert "wardle.example.com" in [group["name"] for group in (await response.json())["groups"]]
    async with http.get("/apis/wardle.example.com") as response:
        assert (await response.json())["preferredVersion"]["groupVersion"] == "wardle.example.com/v1alpha1"
    accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList"
    async with http.get("/apis", headers={"Accept": accept}) as response:
        by_name = {item["metadata"]["name"]: item for item in (await response.json())["items"]}
    [flunders] = by_name["wardle.example.com"]["versions"][0]["resources"]
    assert (flunders["resource"], flunders["subresources"][0]["subresource"]) == ("flunders", "status")
    await client.delete(APIService, NAME)
    async with http.get(GROUP) as response:
        assert response.status == 404


async def test_a_new_api_service_is_in_discovery_as_soon_as_it_responds(
    cluster: Cluster, other: ExtensionServer
) -> None:
    client = cluster.client
    http = cluster.http
    service = await client.get(APIService, NAME)
    await client.delete(APIService, NAME)
    service.ClearField("status")
    service.metadata.CopyFrom(ObjectMeta(name=NAME))
    other.tells.clear()
    await client.create(service)
    asyncio.get_running_loop().call_later(0.5, other.tells.set)
    async with asyncio.timeout(60):
        while True:
            async with http.get(f"{GROUP}/namespaces/default/flunders/a") as response:
                if response.status == 200:
                    break
    async with http.get("/apis") as response:
        assert "wardle.example.com" in [group["name"] for group in (await response.json())["groups"]]
    assert (await client.get(APIService, NAME)).status.conditions[0].message == "all checks passed"


async def test_any_of_several_cas_with_one_name_may_have_signed(
    cluster: Cluster, authority: Any, tmp_path: Path
) -> None:
    previous = type(authority)(tmp_path / "previous").ca.read_bytes()
    for bundle, status in ((previous, "False"), (previous + authority.ca.read_bytes(), "True")):
        await cluster.client.patch(APIService, NAME, {"spec": {"caBundle": base64.b64encode(bundle).decode()}})

        async def has_status(status: str = status) -> bool:
            return (await cluster.client.get(APIService, NAME)).status.conditions[0].status == status

        await until_async(has_status)
    async with cluster.http.get("/apis/wardle.example.com/v1alpha1") as response:
        assert response.status == 200


def test_identity_headers_carry_all_user_attributes() -> None:
    user = User("web", ("pods",), uid="1", extra={"authentication.kubernetes.io/pod-name": ["web-0"]})
    assert identity_headers(user) == [
        ("X-Remote-User", "web"),
        ("X-Remote-Uid", "1"),
        ("X-Remote-Group", "pods"),
        ("X-Remote-Extra-authentication.kubernetes.io%2Fpod-name", "web-0"),
    ]


async def test_unrelated_changes_do_not_trigger_availability_checks(
    cluster: Cluster, other: ExtensionServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    rounds = []
    is_due = aggregation.Aggregator._is_due

    def note_round(aggregator: aggregation.Aggregator, service: APIService) -> bool:
        rounds.append(is_due(aggregator, service))
        return rounds[-1]

    monkeypatch.setattr(aggregation, "CHECK_S", 3600)
    monkeypatch.setattr(aggregation.Aggregator, "_is_due", note_round)
    before = len(other.checks)
    for number in range(5):
        rounds.clear()
        await cluster.client.create(ConfigMap(metadata=ObjectMeta(name=f"m{number}", namespace="default")))
        await until_async(lambda: rounds, "the next round")
    assert len(other.checks) - before <= 2  # after the APIService is created, and after its status update


async def test_an_extension_server_serves_openapi_and_streams_subject_to_authorization(cluster: Cluster) -> None:
    assert "flunders" in [resource.plural for resource in await cluster.client.resources()]
    async with cluster.http.get("/openapi/v3") as response:
        document = (await response.json())["paths"][GROUP.strip("/")]["serverRelativeURL"]
    async with cluster.http.get(document) as response:
        assert (await response.json())["path"] == f"/openapi/v3{GROUP}"
    async with cluster.http.ws_connect(f"{GROUP}/namespaces/default/flunders/a/console") as socket:
        await socket.send_str("hello")
        assert await socket.receive_str() == "kubernetes-admin: hello"
    # Discovery is open to all users, but objects and metrics need a permission, which may be limited to one name.
    named = {"apiGroups": ["wardle.example.com", ""], "resources": ["flunders", "configmaps"], "resourceNames": ["a"]}
    subject = {"kind": "User", "name": "somebody", "apiGroup": "rbac.authorization.k8s.io"}
    for kind, fields in (
        ("ClusterRole", {"rules": [{**named, "verbs": ["list"]}]}),
        ("ClusterRoleBinding", {"roleRef": {**subject, "kind": "ClusterRole", "name": "x"}, "subjects": [subject]}),
    ):
        role = {"apiVersion": "rbac.authorization.k8s.io/v1", "kind": kind, "metadata": {"name": "x"}, **fields}
        await cluster.client.create(from_json(role))
    impersonation = {"Impersonate-User": "somebody", "Impersonate-Group": "system:authenticated"}
    for path, status in (
        (GROUP, 200),
        (f"/openapi/v3{GROUP}", 200),
        (f"{GROUP}/flunders", 403),
        (f"{GROUP}/flunders?fieldSelector=metadata.name%3Da", 200),
        ("/api/v1/configmaps?fieldSelector=metadata.name%3Da", 200),
        ("/api/v1/configmaps?fieldSelector=metadata.name%3Db", 403),
        ("/api/v1/configmaps?fieldSelector=metadata.name%21%3Da", 403),
        ("/metrics", 403),
    ):
        async with cluster.http.get(path, headers=impersonation) as response:
            assert response.status == status, path


async def test_ctl_reads_objects_from_an_extension_server(cluster: Cluster, other: ExtensionServer) -> None:
    other.flunders.add("one")
    command = [sys.executable, "-m", "knarr.ctl", f"--config={cluster.config}", "get", "flunders", "--namespace=shop"]
    ctl = await asyncio.create_subprocess_exec(*command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
    output = (await ctl.communicate())[0].decode()
    assert output.split()[:3] == ["NAME", "AGE", "one"], output


async def test_grpc_clients_read_from_an_extension_server(cluster: Cluster) -> None:
    client = cluster.client
    assert (await client.read_elsewhere("/apis/wardle.example.com"))["preferredVersion"]["groupVersion"] == GROUP[6:]
    echo = await client.read_elsewhere(f"{GROUP}/namespaces/shop/flunders/a?labelSelector=a%3Db")
    assert (echo["user"], echo["path"]) == ("kubernetes-admin", f"{GROUP}/namespaces/shop/flunders/a")
    with pytest.raises(errors.NotFound, match="no flunder"):
        await client.read_elsewhere(f"{GROUP}/namespaces/shop/flunders/missing")
    for path in ("/apis/nobody.example.com", "/apis/apps/v1/deployments", "/api/v1/secrets", "version", ""):
        with pytest.raises(errors.NotFound, match="no API service serves"):
            await client.read_elsewhere(path)
    unprivileged = copy.copy(client)
    unprivileged._metadata = (("impersonate-user", "somebody"),)
    with pytest.raises(errors.Forbidden):
        await unprivileged.read_elsewhere(f"{GROUP}/flunders")


async def test_an_api_service_overrides_the_built_in_metrics_api(cluster: Cluster) -> None:
    client = cluster.client
    assert (await client.list(NodeMetrics)).items == []
    service = await client.get(APIService, NAME)
    service.metadata.name, service.spec.group, service.spec.version = (
        "v1beta1.metrics.k8s.io",
        *METRICS_API.split("/")[2:],
    )
    service.metadata.resourceVersion = service.metadata.uid = ""
    await client.create(service)

    async def list_metrics() -> Any:
        return (await client.list(NodeMetrics)).items

    metrics = await until_async(list_metrics)
    assert [(metric.metadata.name, metric.usage["cpu"].string) for metric in metrics] == [("n", "7m")]


async def test_namespace_deletion_includes_objects_of_extension_servers(
    cluster: Cluster, other: ExtensionServer
) -> None:
    client = cluster.client
    other.flunders.update({"deletable", "kept"})
    namespace = await client.create(from_json({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": "shop"}}))
    await client.delete(Namespace, "shop")

    async def conditions() -> Any:
        return (await client.get(Namespace, "shop")).status.conditions

    async def is_deleted() -> bool:
        return all(item.metadata.uid != namespace.metadata.uid for item in (await client.list(Namespace)).items)

    messages = {condition.type: condition.message for condition in await until_async(conditions)}
    assert "flunders.wardle.example.com has 1 resource instances" in messages["NamespaceContentRemaining"]
    await client.delete(Service, "wardle", "default")
    await until_async(is_deleted)


def test_discovery_follows_the_priorities_of_api_services() -> None:
    def service(name: str, of_group: int, of_version: int) -> APIService:
        version, _, group = name.partition(".")
        spec = {"group": group, "version": version, "groupPriorityMinimum": of_group, "versionPriority": of_version}
        return APIService(metadata={"name": name}, spec=spec)

    services = [
        service("v1.a", 100, 1),
        service("v1.b", 50, 10),
        service("v2.b", 50, 10),
        service("v1beta1.b", 200, 20),
    ]
    served = sort_by_priority({service.metadata.name: [] for service in services}, services)
    assert list(served) == ["v1beta1.b", "v2.b", "v1.b", "v1.a"]
    assert (api_group("b", served) or {})["preferredVersion"]["version"] == "v1beta1"


@pytest.mark.parametrize(("value", "verb"), [("true", "watch"), ("True", "watch"), ("False", "list"), ("0", "list")])
def test_any_spelling_of_watch_needs_the_verb_watch(value: str, verb: str) -> None:
    attributes = aggregation.attributes("GET", URL(f"{GROUP}/flunders?watch={value}"))
    assert attributes is not None
    assert attributes.verb == verb


async def test_a_status_conflict_is_logged_at_debug_level(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    aggregator = aggregation.Aggregator(Mock(update=AsyncMock(side_effect=errors.Conflict("modified"))), None)
    monkeypatch.setattr(aggregator, "_read", AsyncMock(side_effect=OSError("down")))
    with caplog.at_level("DEBUG", aggregation.log.name):
        assert await aggregator._check(APIService(metadata={"name": NAME})) == "down"
    assert "cannot write the status of an API service" in caplog.messages
