"""The REST gateway as clients see it: discovery, content negotiation, writes, watches and errors."""

import asyncio
import json
import time
from collections.abc import AsyncIterator
from typing import Any

import aiohttp
import pytest

from knarr.control.api import meta
from knarr.control.api.codec import MAGIC, from_envelope, to_envelope, to_json
from knarr.control.api.formats import times
from knarr.control.api.kinds import KNOWN, by_name
from knarr.control.apiserver.rest import bodies, negotiation, paths, swagger
from knarr.control.apiserver.rest.health import Health
from knarr.control.client import Client
from knarr.control.client.http.login import Login
from knarr.installation.release import release
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.batch_v1_pb2 import Job
from knarr.protos.k8s.meta_v1_pb2 import DeleteOptions
from knarr.protos.k8s.runtime_pb2 import Unknown
from knarr.raftstore.client import Client as Etcd

pytestmark = pytest.mark.slow

TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io,application/json"
PODS = "/api/v1/namespaces/default/pods"
DEPLOYMENTS = "/apis/apps/v1/namespaces/default/deployments"
MAPS = "/api/v1/namespaces/default/configmaps"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def http(store: Any, make_server: Any, free_port: int) -> AsyncIterator[aiohttp.ClientSession]:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    async with Etcd([store.url]) as etcd:  # so that some revisions are too old for the watch caches
        for _ in range(3):
            await etcd.put(b"x", b"")
        await etcd.compact((await etcd.range(b"x")).header.revision)
    await server.start()
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as session:
        yield session
    await server.stop()


@pytest.fixture
async def deployed(http: aiohttp.ClientSession) -> aiohttp.ClientSession:
    """A server with a deployment."""
    template = {"metadata": {"labels": {"app": "web"}}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
    spec = {"selector": {"matchLabels": {"app": "web"}}, "template": template}
    assert (await call(http, "POST", DEPLOYMENTS, {"metadata": {"name": "web"}, "spec": spec}))[0] == 201
    return http


def pod(name: str, **spec: Any) -> dict[str, Any]:
    return {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": name, "labels": {"app": name}},
        "spec": {"containers": [{"name": "c", "image": "i"}], **spec},
    }


async def call(http: aiohttp.ClientSession, method: str, path: str, body: Any = None, **headers: str) -> Any:
    """(status, JSON) of a request."""
    data = None if body is None else json.dumps(body)
    sent = {"Content-Type": "application/json", **{name.replace("_", "-"): value for name, value in headers.items()}}
    async with http.request(method, path, data=data, headers=sent) as response:
        return response.status, await response.json(content_type=None)


def test_health_endpoints_list_their_checks() -> None:
    health = Health()
    assert health.respond("/livez", False, (), "gone") == (200, "ok")
    assert health.respond("/readyz", True, (), "") == (200, "[+]ping ok\n[+]etcd ok\nreadyz check passed\n")
    assert health.respond("/readyz", False, (), "gone") == (
        500,
        "[+]ping ok\n[-]etcd failed: gone\nreadyz check failed\n",
    )
    assert (
        health.respond("/readyz", False, ["etcd"], "gone")
        == health.respond("/readyz/ping", False, (), "gone")
        == (200, "ok")
    )
    assert health.respond("/readyz/nothing", False, (), "") is health.respond("/apis/ping", False, (), "") is None
    assert health.respond("/healthz", True, (), "") == (200, "[+]ping ok\n[+]etcd ok\nhealthz check passed\n")
    assert 'kubernetes_healthcheck{name="etcd",type="readyz"} 0\n' in health.metrics("gone")
    assert 'kubernetes_healthchecks_total{name="etcd",status="error",type="readyz"} 1\n' in health.metrics("")


async def test_metrics_are_served_at_the_prometheus_path(http: aiohttp.ClientSession) -> None:
    async with http.get("/metrics") as response:
        assert response.content_type == "text/plain" and "\napiserver_storage_objects{" in await response.text()


async def test_object_lifecycle_over_http(http: aiohttp.ClientSession) -> None:
    status, created = await call(http, "POST", PODS, pod("web"))
    assert status == 201 and created["metadata"]["uid"] and created["kind"] == "Pod"
    status, listed = await call(http, "GET", f"{PODS}?labelSelector=app%3Dweb&limit=500")
    assert status == 200 and listed["kind"] == "PodList" and len(listed["items"]) == 1
    created["metadata"]["labels"]["x"] = "y"
    status, updated = await call(http, "PUT", f"{PODS}/web", created)
    assert status == 200 and updated["metadata"]["labels"]["x"] == "y"
    status, failure = await call(http, "PUT", f"{PODS}/web", created)
    assert (status, failure["reason"], failure["details"]["kind"]) == (409, "Conflict", "pods")
    patch = {"metadata": {"labels": {"x": None}}}
    status, patched = await call(
        http, "PATCH", f"{PODS}/web", patch, Content_Type="application/strategic-merge-patch+json"
    )
    assert status == 200 and "x" not in patched["metadata"]["labels"]
    status, deleted = await call(http, "DELETE", f"{PODS}/web", {"propagationPolicy": "Background"})
    assert status == 200 and deleted["kind"] == "Pod"
    status, missing = await call(http, "GET", f"{PODS}/web")
    assert status == 404
    assert missing == {
        "kind": "Status",
        "apiVersion": "v1",
        "metadata": {},
        "status": "Failure",
        "message": 'pods "web" not found',
        "reason": "NotFound",
        "details": {"name": "web", "kind": "pods"},
        "code": 404,
    }


async def test_unknown_fields_follow_the_field_validation_option(http: aiohttp.ClientSession) -> None:
    bad = pod("web", restartPolcy="Never")
    status, failure = await call(http, "POST", f"{PODS}?fieldValidation=Strict", bad)
    assert status == 400 and 'strict decoding error: unknown field "spec.restartPolcy"' in failure["message"]
    async with http.post(PODS, json=bad) as response:
        assert response.status == 201
        assert response.headers["Warning"] == r'299 - "unknown field \"spec.restartPolcy\""'
    bad["metadata"]["name"] = "other"
    async with http.post(f"{PODS}?fieldValidation=Ignore", json=bad) as response:
        assert response.status == 201 and "Warning" not in response.headers
    status, failure = await call(http, "POST", PODS, pod("Bad_Name"))
    assert (status, failure["reason"], failure["details"]["kind"]) == (422, "Invalid", "Pod")
    assert failure["details"]["causes"][0]["field"] == "metadata.name"


async def send(http: aiohttp.ClientSession, method: str, path: str, text: str, content_type: str) -> Any:
    """(status, message or name, warnings) of a request with this body."""
    async with http.request(method, path, data=text, headers={"Content-Type": content_type}) as response:
        body = await response.json(content_type=None)
        summary = body.get("message") or body["metadata"]["name"]
        return response.status, summary, response.headers.getall("Warning", [])


async def test_duplicate_fields_follow_the_field_validation_option(http: aiohttp.ClientSession) -> None:
    text = '{"metadata": {"name": "web"}, "data": {"a": "1"}, "immutable": false, "unknown": 1, "immutable": true}'
    status, message, _ = await send(http, "POST", f"{MAPS}?fieldValidation=Strict", text, "application/json")
    assert status == 400 and 'strict decoding error: unknown field "unknown", duplicate field "immutable"' in message
    status, _, warnings = await send(http, "POST", f"{MAPS}?dryRun=All", text, "application/json")
    assert status == 201 and warnings[1] == r'299 - "duplicate field \"immutable\""'
    assert (await send(http, "POST", f"{MAPS}?fieldValidation=Ignore", text, "application/json"))[::2] == (201, [])
    assert (await call(http, "GET", f"{MAPS}/web"))[1]["immutable"] is True, "the last one counts"
    patch = '{"metadata": {"labels": {"a": "1", "a": "2"}}}'
    merge = "application/merge-patch+json"
    status, message, _ = await send(http, "PATCH", f"{MAPS}/web?fieldValidation=Strict", patch, merge)
    assert status == 400 and 'duplicate field "metadata.labels.a"' in message
    status, _, warnings = await send(http, "PATCH", f"{MAPS}/web", patch, merge)
    assert status == 200 and warnings == [r'299 - "duplicate field \"metadata.labels.a\""']
    assert (await send(http, "PATCH", f"{MAPS}/web?fieldValidation=Ignore", patch, merge))[::2] == (200, [])


APPLIED = """
apiVersion: example.com/v1
kind: Tab
metadata:
  name: mine
spec:
  unknown: x
  foo: foo1
  foo: foo2
"""


async def test_an_applied_manifest_is_checked_strictly(http: aiohttp.ClientSession) -> None:
    metadata = {"type": "object", "properties": {"name": {"type": "string"}}}
    template = {"type": "object", "x-kubernetes-embedded-resource": True, "properties": {"metadata": metadata}}
    spec = {"type": "object", "x-kubernetes-preserve-unknown-fields": True, "properties": {"template": template}}
    schema = {"openAPIV3Schema": {"type": "object", "properties": {"spec": spec}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    names = {"plural": "tabs", "kind": "Tab"}
    body = {"group": "example.com", "scope": "Cluster", "names": names, "versions": [version]}
    definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    assert (await call(http, "POST", definitions, {"metadata": {"name": "tabs.example.com"}, "spec": body}))[0] == 201
    path = "/apis/example.com/v1/tabs/mine?fieldManager=test&fieldValidation=Strict"
    yaml = "application/apply-patch+yaml"
    status, message, _ = await send(http, "PATCH", path, APPLIED, yaml)
    assert status == 400 and 'line 9: key "foo" already set in map' in message
    text = APPLIED.replace(
        "  foo: foo2\n", "  template: {apiVersion: a/v1, kind: Sub, metadata: {odd: 1, name: x}}\nodd: 1\n"
    )
    status, message, _ = await send(http, "PATCH", path, text, yaml)
    assert status == 400 and message.startswith(
        "failed to create typed patch object (mine; example.com/v1, Kind=Tab): errors:"
    )
    assert "\n  .odd: field not declared in schema" in message
    assert "\n  .spec.template.metadata.odd: field not declared in schema" in message
    status, message, _ = await send(http, "PATCH", path, text.replace("odd: 1, ", ""), yaml)
    assert message.endswith("Kind=Tab): .odd: field not declared in schema")
    assert (await send(http, "PATCH", path, text.replace("odd: 1, ", "").replace("odd: 1\n", ""), yaml))[0] == 201


async def test_a_review_cannot_be_returned_as_a_table(http: aiohttp.ClientSession) -> None:
    path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews"
    request = {"spec": {"resourceAttributes": {"verb": "get", "resource": "pods"}}}
    status, failure = await call(http, "POST", path, request, Accept="application/json;as=Table;v=v1;g=meta.k8s.io")
    assert (status, failure["reason"]) == (406, "NotAcceptable")
    status, review = await call(http, "POST", path, request, Accept=TABLE)
    assert status == 201 and review["kind"] == "SelfSubjectAccessReview" and review["status"]["allowed"]


async def test_warnings_are_sent_in_response_headers(http: aiohttp.ClientSession) -> None:
    suspicious = pod("a.b", nodeSelector={"beta.kubernetes.io/os": "linux"}, restartPolcy="Never")
    async with http.post(PODS, json=suspicious) as response:
        warnings = response.headers.getall("Warning")
        assert response.status == 201 and len(warnings) == 3 and all(text.startswith('299 - "') for text in warnings)
    async with http.get(f"{PODS}/a.b") as response:
        assert "Warning" not in response.headers
    async with http.get("/api/v1/endpoints") as response:
        assert "v1 Endpoints is deprecated in v1.33+" in response.headers["Warning"]


def test_zero_values_from_go_clients_are_treated_as_unset() -> None:
    pod = core.Pod(metadata={"name": "web"}, spec={"containers": [{"name": "c", "image": "i"}]})
    written: core.Pod = meta.copy_of(pod)
    written.metadata.generateName = ""
    written.spec.containers[0].tty = False
    written.spec.nodeName = ""
    assert written != pod
    read = bodies.decode_object(by_name("pods"), core.Pod, to_envelope(written), negotiation.PROTOBUF, "")
    assert read.obj == pod


async def test_protobuf_is_supported_in_requests_and_responses(http: aiohttp.ClientSession) -> None:
    config = core.ConfigMap()
    config.metadata.name = "c"
    config.data["a"] = "b"
    proto = {"Content-Type": negotiation.PROTOBUF, "Accept": f"{negotiation.PROTOBUF},application/json"}
    async with http.post(MAPS, data=to_envelope(config), headers=proto) as response:
        assert response.status == 201 and response.content_type == "application/json"
    async with http.get(f"{MAPS}/c", headers={"Accept": negotiation.PROTOBUF}) as response:
        assert from_envelope(await response.read()).data == {"a": "b"}
    async with http.get(MAPS, headers={"Accept": negotiation.PROTOBUF}) as response:
        assert [item.metadata.name for item in from_envelope(await response.read()).items] == ["c"]


async def test_protobuf_strings_may_have_any_bytes(http: aiohttp.ClientSession) -> None:
    """The statuses and the value are those of kube-apiserver 1.34."""
    config = core.ConfigMap(data={"key": "caf# ## ### ###"})
    config.metadata.name = "text"
    valid = to_envelope(config)
    for old, new, status in (
        (b"key", b"ke\xff", 422),
        (b"text", b"tex\xff", 422),
        (b"v1", b"v\xff", 400),
        (b"ConfigMap", b"ConfigMa\xff", 400),
        (b"# ## ### ###", b"\xe9 \xe2\x82 \xed\xa0\x80 \xf0\x9f\x98", 201),
    ):
        headers = {"Content-Type": negotiation.PROTOBUF}
        async with http.post(MAPS, data=valid.replace(old, new), headers=headers) as response:
            assert response.status == status
    async with http.get(f"{MAPS}/text") as response:
        assert (await response.json())["data"] == {"key": config.data["key"].replace("#", "\ufffd")}


async def test_json_strings_may_have_any_bytes(http: aiohttp.ClientSession) -> None:
    """The values are those of kube-apiserver 1.34."""
    body = b'{"metadata": {"name": "text"}, "data": {"a": "caf\xe9\xe2\x82", "b": "\\ud800"}}'
    async with http.post(MAPS, data=body, headers={"Content-Type": "application/json"}) as response:
        assert (await response.json())["data"] == {"a": "caf\ufffd\ufffd\ufffd", "b": "\ufffd"}


def options_body(api_version: str, encoding: str) -> bytes:
    """DeleteOptions that request a dry run, labeled with the group version ``api_version``."""
    options = DeleteOptions(propagationPolicy="Foreground", dryRun=["All"])
    if encoding != negotiation.PROTOBUF:
        return json.dumps({**to_json(options), "apiVersion": api_version}).encode()
    unknown = Unknown.FromString(to_envelope(options)[len(MAGIC) :])
    unknown.typeMeta.apiVersion = api_version
    return MAGIC + unknown.SerializeToString()


async def test_delete_options_are_accepted_with_any_group_version(deployed: aiohttp.ClientSession) -> None:
    """client-go's typed clients name the group of the object that they delete."""
    for api_version in ("apps/v1", "v1", "meta.k8s.io/v1", "stable.example.com/v1", ""):
        for encoding in (negotiation.PROTOBUF, negotiation.JSON, negotiation.YAML):
            for path in (f"{DEPLOYMENTS}/web", DEPLOYMENTS):
                body = options_body(api_version, encoding)
                headers = {"Content-Type": encoding}
                async with deployed.delete(path, data=body, headers=headers) as response:
                    assert response.status == 200, await response.text()
    assert (await call(deployed, "GET", f"{DEPLOYMENTS}/web"))[0] == 200, "it was a dry run"
    wrong_kind = to_envelope(core.ConfigMap())
    for body, encoding in ((wrong_kind, negotiation.PROTOBUF), (b'{"kind": "ConfigMap"}', negotiation.JSON)):
        async with deployed.delete(f"{DEPLOYMENTS}/web", data=body, headers={"Content-Type": encoding}) as response:
            assert response.status == 400 and "expected" in (await response.json())["message"]


async def test_tables_carry_columns_cells_and_metadata(http: aiohttp.ClientSession) -> None:
    await call(http, "POST", PODS, pod("web"))
    _, table = await call(http, "GET", PODS, Accept=TABLE)
    assert table["kind"] == "Table"
    assert [c["name"] for c in table["columnDefinitions"] if not c["priority"]] == [
        "Name",
        "Ready",
        "Status",
        "Restarts",
        "Age",
    ]
    row = table["rows"][0]
    assert row["cells"][:3] == ["web", "0/1", "Pending"]
    assert row["object"]["kind"] == "PartialObjectMetadata" and row["object"]["metadata"]["name"] == "web"
    _, table = await call(http, "GET", f"{PODS}/web?includeObject=Object", Accept=TABLE)
    assert table["rows"][0]["object"]["spec"]["containers"][0]["image"] == "i"


async def test_a_watch_streams_lines_and_reports_an_expired_version(http: aiohttp.ClientSession) -> None:
    _, listed = await call(http, "GET", PODS)
    version = listed["metadata"]["resourceVersion"]
    async with http.get(f"{PODS}?watch=true&resourceVersion={version}&timeoutSeconds=30") as response:
        await call(http, "POST", PODS, pod("web"))
        await call(http, "DELETE", f"{PODS}/web")
        async with asyncio.timeout(60):
            events = [json.loads(await response.content.readline()) for _ in range(2)]
    assert [(e["type"], e["object"]["metadata"]["name"]) for e in events] == [("ADDED", "web"), ("DELETED", "web")]
    async with http.get(f"{PODS}?watch=true&resourceVersion=1") as response:
        event = json.loads(await response.content.readline())
    assert (event["type"], event["object"]["reason"], event["object"]["code"]) == ("ERROR", "Expired", 410)
    await call(http, "POST", PODS, pod("web"))
    query = "watch=true&sendInitialEvents=true&resourceVersionMatch=NotOlderThan&allowWatchBookmarks=true"
    async with http.get(f"{PODS}?{query}") as response:
        events = [json.loads(await response.content.readline()) for _ in range(2)]
    assert [event["type"] for event in events] == ["ADDED", "BOOKMARK"]
    assert events[1]["object"]["metadata"]["annotations"] == {"k8s.io/initial-events-end": "true"}


async def test_lists_are_paginated(http: aiohttp.ClientSession) -> None:
    for index in range(3):
        await call(http, "POST", MAPS, {"metadata": {"name": f"c{index}"}})
    _, page = await call(http, "GET", f"{MAPS}?limit=2")
    assert page["metadata"]["remainingItemCount"] == 1
    _, rest = await call(http, "GET", f"{MAPS}?limit=2&continue={page['metadata']['continue']}")
    assert [item["metadata"]["name"] for item in rest["items"]] == ["c2"]
    assert rest["metadata"]["resourceVersion"] == page["metadata"]["resourceVersion"]
    _, whole = await call(http, "GET", f"{MAPS}?limit={2**63 - 1}")
    assert len(whole["items"]) == 3


async def test_scale_binding_and_dry_run(http: aiohttp.ClientSession) -> None:
    rc = {
        "metadata": {"name": "rc"},
        "spec": {"template": {"metadata": {"labels": {"a": "b"}}, "spec": pod("x")["spec"]}},
    }
    controllers = "/api/v1/namespaces/default/replicationcontrollers"
    assert (await call(http, "POST", f"{controllers}?dryRun=All", rc))[0] == 201
    assert (await call(http, "GET", f"{controllers}/rc"))[0] == 404
    await call(http, "POST", controllers, rc)
    status, scale = await call(
        http, "PATCH", f"{controllers}/rc/scale", {"spec": {"replicas": 4}}, Content_Type="application/merge-patch+json"
    )
    assert (status, scale["kind"], scale["spec"]["replicas"]) == (200, "Scale", 4)
    await call(http, "POST", PODS, pod("web"))
    target = {"metadata": {"name": "web"}, "target": {"kind": "Node", "name": "n1"}}
    assert (await call(http, "POST", f"{PODS}/web/binding", target))[0] == 201
    assert (await call(http, "GET", f"{PODS}/web"))[1]["spec"]["nodeName"] == "n1"
    assert (await call(http, "POST", f"{PODS}/web/eviction", {"metadata": {"name": "web"}}))[0] == 201


async def test_a_binding_adds_its_labels_and_annotations_to_the_pod(http: aiohttp.ClientSession) -> None:
    async def bind(**metadata: Any) -> int:
        binding = {"metadata": {"name": "web", **metadata}, "target": {"name": "n1"}}
        return (await call(http, "POST", f"{PODS}/web/binding", binding))[0]

    async def patch(path: str, body: Any) -> None:
        assert (await call(http, "PATCH", f"{PODS}/{path}", body, Content_Type="application/merge-patch+json"))[
            0
        ] == 200

    gated = pod("web")
    gated["metadata"]["labels"] = {"kept": "pod", "both": "pod"}
    gated["spec"]["schedulingGates"] = [{"name": "later"}]
    await call(http, "POST", PODS, gated)
    assert await bind() == 409
    await patch("web", {"spec": {"schedulingGates": None}})
    await patch("web/status", {"status": {"nominatedNodeName": "n2"}})
    assert await bind(labels={"a b": ""}) == await bind(annotations={"a b": ""}) == 422
    assert await bind(labels={"both": "binding", "added": "binding"}, annotations={"note": "binding"}) == 201
    _, bound = await call(http, "GET", f"{PODS}/web")
    assert bound["metadata"]["labels"] == {"kept": "pod", "both": "binding", "added": "binding"}
    assert bound["metadata"]["annotations"] == {"note": "binding"} and "nominatedNodeName" not in bound["status"]


async def test_invalid_requests_return_a_status(http: aiohttp.ClientSession) -> None:
    for method, path, headers, code in (
        ("GET", "/api/v1/nothing", {}, 404),
        ("GET", "/apis/nothing/v1", {}, 404),
        ("POST", f"{PODS}/web", {}, 405),
        ("GET", f"{PODS}/web/nothing", {}, 404),
        ("POST", f"{PODS}/web/exec", {}, 404),
        ("GET", f"{PODS}/web/exec", {}, 404),
        ("POST", f"{PODS}/web/portforward", {}, 404),
        ("GET", PODS, {"Accept": "text/html"}, 406),
        ("POST", PODS, {"Content-Type": "text/plain"}, 415),
        ("PATCH", f"{PODS}/web", {"Content-Type": "application/json"}, 415),
        ("GET", f"{PODS}?limit=x", {}, 400),
        ("GET", f"{PODS}?fieldSelector=spec.color%3Dred", {}, 400),
        ("DELETE", "/api/v1/namespaces/default", {}, 403),
    ):
        sent = {name.replace("-", "_"): value for name, value in headers.items()}
        status, failure = await call(http, method, path, None if method in ("GET", "DELETE") else {}, **sent)
        assert (status, failure["kind"]) == (code, "Status"), (method, path, failure)


async def test_malformed_input_returns_a_status(http: aiohttp.ClientSession) -> None:
    deep: list[Any] = []
    for _ in range(900):
        deep = [deep]
    for method, path, body, code in (
        ("GET", f"{PODS}?resourceVersion={'9' * 5000}", None, 400),
        ("GET", f"{PODS}?limit={'9' * 5000}", None, 400),
        ("POST", PODS, {"metadata": {"name": "\ud800"}}, 422),
        ("POST", PODS, deep, 400),
    ):
        status, failure = await call(http, method, path, body)
        assert (status, failure["kind"]) == (code, "Status"), (method, path, failure)


async def test_discovery_in_both_forms_and_openapi(http: aiohttp.ClientSession) -> None:
    accept = "application/json;g=apidiscovery.k8s.io;v=v2;as=APIGroupDiscoveryList,application/json"
    async with http.get("/apis", headers={"Accept": accept}) as response:
        assert "as=APIGroupDiscoveryList" in response.headers["Content-Type"]
        groups = await response.json(content_type=None)
        etag = response.headers["ETag"]
    apps = next(item for item in groups["items"] if item["metadata"]["name"] == "apps")
    deployments = next(r for r in apps["versions"][0]["resources"] if r["resource"] == "deployments")
    assert {s["subresource"] for s in deployments["subresources"]} == {"status", "scale"}
    async with http.get("/apis", headers={"Accept": accept, "If-None-Match": etag}) as response:
        assert response.status == 304 and "Content-Type" not in response.headers
    async with http.get("/api", headers={"Accept": accept, "If-None-Match": etag}) as response:
        assert response.status == 200  # the ETag is derived from the content, which differs here
    _, plain = await call(http, "GET", "/api/v1/")
    names = {resource["name"] for resource in plain["resources"]}
    assert {"pods", "pods/status", "pods/log", "pods/eviction", "services"} <= names
    assert (await call(http, "GET", "/apis/apps"))[1]["preferredVersion"]["groupVersion"] == "apps/v1"
    assert (await call(http, "GET", "/api"))[1]["versions"] == ["v1"]
    _, index = await call(http, "GET", "/openapi/v3")
    _, spec = await call(http, "GET", index["paths"]["api/v1"]["serverRelativeURL"])
    schema = spec["components"]["schemas"]["io.k8s.api.core.v1.PodSpec"]["properties"]
    assert schema["containers"]["x-kubernetes-patch-merge-key"] == "name"
    async with http.get("/openapi/v2") as response:
        assert (await response.json())["swagger"] == "2.0"
        etag = response.headers["ETag"]
    async with http.get("/openapi/v2", headers={"If-None-Match": etag}) as response:
        assert response.status == 304
    async with http.get("/openapi/v2", headers={"Accept": swagger.PROTOBUF_NAMES[1]}) as response:
        assert response.content_type == swagger.PROTOBUF and (await response.read()).startswith(b"\n\x032.0")
    assert (await call(http, "GET", "/openapi/v2", Accept="text/html"))[0] == 406
    version = (await call(http, "GET", "/version"))[1]
    assert version["minor"].isdigit() and len(version["gitCommit"]) == len(release().partition("+")[2])
    async with http.get("/readyz") as response:
        assert await response.text() == "ok"


async def test_over_tls_the_certificate_names_the_user(
    store: Any, make_server: Any, authority: Any, free_port: int
) -> None:
    import ssl

    server = make_server(
        store.url, authority.issue("kube-apiserver", "system:masters"), rest_listen=f"127.0.0.1:{free_port}"
    )
    await server.start()
    for tls, code in (
        (authority.issue("kubernetes-admin", "system:masters"), 200),
        (authority.issue("alice"), 403),
        (None, 403),
    ):
        context = ssl.create_default_context(cafile=str(server.tls.ca))
        if tls is not None:
            context.load_cert_chain(tls.cert, tls.key)
        connector = aiohttp.TCPConnector(ssl=context)
        async with aiohttp.ClientSession(f"https://127.0.0.1:{free_port}", connector=connector) as session:
            status, body = await call(session, "GET", PODS)
            assert status == code, body
    await server.stop()


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/api/v1/pods", ("Pod", "", "", "")),
        ("/api/v1/namespaces/a/pods", ("Pod", "a", "", "")),
        ("/api/v1/namespaces/a/pods/b/log", ("Pod", "a", "b", "log")),
        ("/api/v1/namespaces", ("Namespace", "", "", "")),
        ("/api/v1/namespaces/a", ("Namespace", "", "a", "")),
        ("/api/v1/namespaces/a/status", ("Namespace", "", "a", "status")),
        ("/apis/apps/v1/namespaces/a/deployments/b", ("Deployment", "a", "b", "")),
        ("/api/v1/nodes/n", ("Node", "", "n", "")),
        ("/api/v1/pods/b", None),
        ("/api/v1/namespaces/a/nodes", None),
        ("/api/v2/pods", None),
        ("/apis/apps/v1", None),
    ],
)
def test_paths(path: str, expected: Any) -> None:
    target = paths.parse(KNOWN, path)
    actual = target and (target.kind.kind, target.namespace, target.name, target.subresource)
    assert actual == expected


async def test_a_status_update_can_set_labels_and_annotations(deployed: aiohttp.ClientSession) -> None:
    merge = "application/merge-patch+json"
    change = {"metadata": {"labels": {"a": "b"}, "annotations": {"c": "d"}}, "status": {"observedGeneration": 1}}
    status, changed = await call(deployed, "PATCH", f"{DEPLOYMENTS}/web/status", change, Content_Type=merge)
    assert status == 200 and changed["metadata"]["annotations"] == {"c": "d"} and "labels" not in changed["metadata"]
    await call(deployed, "POST", PODS, pod("p"))
    status, changed = await call(deployed, "PATCH", f"{PODS}/p/status", change | {"status": {}}, Content_Type=merge)
    assert status == 200 and changed["metadata"]["labels"] == {"app": "p", "a": "b"}
    del changed["metadata"]["resourceVersion"], changed["metadata"]["labels"]
    status, updated = await call(deployed, "PUT", f"{PODS}/p/status", changed)
    assert status == 200 and updated["metadata"]["labels"] == {"app": "p", "a": "b"}, "it knew no version of the object"


async def test_tolerations_can_be_added_but_not_removed(http: aiohttp.ClientSession) -> None:
    _, created = await call(http, "POST", PODS, pod("p", tolerations=[{"key": "a", "operator": "Exists"}]))
    created["spec"]["tolerations"] = [{"key": "b", "operator": "Exists"}, {"key": "a", "operator": "Exists"}]
    status, changed = await call(http, "PUT", f"{PODS}/p", created)
    assert status == 200 and [t["key"] for t in changed["spec"]["tolerations"]][:2] == ["b", "a"]
    assert len(changed["spec"]["tolerations"]) == 4
    changed["spec"]["tolerations"] = []
    assert (await call(http, "PUT", f"{PODS}/p", changed))[0] == 422


async def test_scale_patches_succeed_despite_concurrent_writes(deployed: aiohttp.ClientSession) -> None:
    merge = "application/merge-patch+json"

    async def write(number: int) -> int:
        path = f"{DEPLOYMENTS}/web"
        body = {"metadata": {"annotations": {"n": str(number)}}}
        if number % 2:
            path = f"{path}/scale"
            body = {"spec": {"replicas": number}}
        return int((await call(deployed, "PATCH", path, body, Content_Type=merge))[0])

    assert set(await asyncio.gather(*map(write, range(12)))) == {200}


async def test_a_dry_run_does_not_affect_later_reads(http: aiohttp.ClientSession) -> None:
    manifest = {"metadata": {"name": "kept", "finalizers": ["example.com/keep"]}, "data": {"a": "1"}}
    _, created = await call(http, "POST", MAPS, manifest)
    status, marked = await call(http, "DELETE", f"{MAPS}?dryRun=All&fieldSelector=metadata.name%3Dkept")
    assert status == 200 and marked["items"][0]["metadata"]["deletionTimestamp"]
    status, changed = await call(http, "PUT", f"{MAPS}/kept?dryRun=All", {**created, "data": {"a": "2"}})
    assert status == 200 and changed["data"] == {"a": "2"}
    _, listed = await call(http, "GET", f"{MAPS}?fieldSelector=metadata.name%3Dkept")
    assert listed["items"] == [{name: created[name] for name in created if name not in ("apiVersion", "kind")}]
    assert await call(http, "GET", f"{MAPS}/kept") == (200, created)


@pytest.mark.parametrize(
    ("method", "query", "body", "code", "message"),
    [
        ("GET", "limit=x", None, 400, 'strconv.ParseInt: parsing "x": invalid syntax'),
        ("GET", "labelSelector=a%20b", None, 400, "unable to parse requirement: found 'b', expected: in, notin"),
        ("GET", "resourceVersionMatch=Exact", None, 422, "is forbidden unless resourceVersion is provided"),
        ("GET", "watch=1&sendInitialEvents=1", None, 422, "requires setting resourceVersionMatch to NotOlderThan"),
        ("POST", "dryRun=x", {}, 422, 'CreateOptions.meta.k8s.io "" is invalid: dryRun: Unsupported value: ["x"]'),
        ("POST", f"fieldManager={'x' * 129}", {}, 422, "fieldManager: Too long: may not be more than 128 bytes"),
        ("DELETE", "", {"dryRun": ["x"]}, 422, 'DeleteOptions.meta.k8s.io "" is invalid: dryRun: Unsupported value'),
        ("DELETE", "propagationPolicy=x", None, 422, "propagationPolicy: Unsupported value"),
        ("DELETE", "", {"preconditions": {"uid": "x"}}, 409, "the UID in the precondition (x) does not match"),
    ],
)
async def test_invalid_options_are_rejected_with_the_kubernetes_message(
    http: aiohttp.ClientSession, method: str, query: str, body: Any, code: int, message: str
) -> None:
    await call(http, "POST", PODS, pod("web"))
    status, failure = await call(http, method, f"{PODS}?{query}", pod("new") if body == {} else body)
    assert status == code and message in failure["message"], failure
    assert (await call(http, "GET", f"{PODS}/web"))[0] == 200, "nothing was deleted"


async def test_paths_across_all_namespaces_are_read_only(http: aiohttp.ClientSession) -> None:
    await call(http, "POST", PODS, pod("web"))
    for method, path in (("DELETE", "/api/v1/pods"), ("POST", "/api/v1/pods"), ("DELETE", "/api/v1/namespaces")):
        assert (await call(http, method, path, pod("x") if method == "POST" else None))[0] == 405
    assert (await call(http, "GET", f"{PODS}/web"))[0] == 200


async def test_a_patch_that_produces_an_invalid_object_is_rejected(http: aiohttp.ClientSession) -> None:
    await call(http, "POST", PODS, pod("web"))
    headers = {"Content-Type": "application/merge-patch+json"}
    for patch, code, message in (
        ('{"spec": {"hostNetwork": 1}}', 422, "json: cannot unmarshal number into Go struct field PodSpec."),
        ('{"metadata": {"name": "z"}}', 400, "the name of the object (z) does not match the name on the URL (web)"),
        ("{", 400, "error decoding patch: unexpected end of JSON input"),
    ):
        async with http.patch(f"{PODS}/web", data=patch, headers=headers) as response:
            assert response.status == code and message in (await response.json())["message"]


async def test_an_invalid_timeout_is_rejected(http: aiohttp.ClientSession) -> None:
    for text, code in (("32s", 200), ("", 200), ("5", 400), ("soon", 400)):
        assert (await call(http, "GET", f"{PODS}?timeout={text}"))[0] == code


async def test_component_statuses_flow_headers_and_storage_version_hashes_are_served(
    http: aiohttp.ClientSession,
) -> None:
    spec = {"holderIdentity": "a", "leaseDurationSeconds": 600, "renewTime": times.format_micros(int(time.time()), 0)}
    leases = "/apis/coordination.k8s.io/v1/namespaces/kube-system/leases"
    await call(http, "POST", leases, {"metadata": {"name": "kube-scheduler"}, "spec": spec})
    _, table = await call(http, "GET", "/api/v1/componentstatuses", Accept=TABLE)
    assert [row["cells"][:2] for row in table["rows"]] == [
        ["controller-manager", "Unhealthy"],
        ["etcd-0", "Healthy"],
        ["scheduler", "Healthy"],
    ]
    for path in ("/version", "/api", "/metrics/slis", PODS):
        async with http.get(path) as response:
            assert response.ok and response.headers["X-Kubernetes-PF-FlowSchema-UID"]
    hashes = {
        resource["name"]: resource.get("storageVersionHash")
        for resource in (await call(http, "GET", "/api/v1"))[1]["resources"]
    }
    assert (hashes["pods"], hashes["pods/status"], hashes["componentstatuses"]) == ("xPOwRZ+Yhw8=", None, None)


async def test_only_the_http_api_orphans_the_pods_of_a_job_by_default(
    http: aiohttp.ClientSession, free_port: int
) -> None:
    jobs = "/apis/batch/v1/namespaces/default/jobs"
    for name in ("old", "background", "client"):
        template = {"spec": {**pod("a")["spec"], "restartPolicy": "Never"}}
        await call(http, "POST", jobs, {"metadata": {"name": name}, "spec": {"template": template}})
    async with http.delete(f"{jobs}/old") as response:
        assert "child pods are preserved by default" in response.headers["Warning"]
    await call(http, "DELETE", f"{jobs}/background?propagationPolicy=Background")
    async with Client("", login=Login(f"http://127.0.0.1:{free_port}")) as client:
        await client.delete(Job, "client", "default")
    remaining = (await call(http, "GET", jobs))[1]["items"]
    assert [(job["metadata"]["name"], job["metadata"]["finalizers"]) for job in remaining] == [("old", ["orphan"])]


async def test_watch_paths_and_scale_patches_of_older_clients(deployed: aiohttp.ClientSession) -> None:
    for path in ("deployments", "namespaces/default/deployments", "namespaces/default/deployments/web"):
        async with deployed.get(f"/apis/apps/v1/watch/{path}") as response:
            event = json.loads(await response.content.readline())
        assert (event["type"], event["object"]["metadata"]["name"]) == ("ADDED", "web")
    assert (await call(deployed, "DELETE", "/apis/apps/v1/watch/namespaces/default/deployments/web"))[0] == 405
    assert (await call(deployed, "GET", "/apis/apps/v1/watch/namespaces/default/deployments/web/scale"))[0] == 404

    patch = {"apiVersion": "apps/v1", "kind": "Deployment", "spec": {"replicas": 3}}
    strategic = "application/strategic-merge-patch+json"
    status, scale = await call(deployed, "PATCH", f"{DEPLOYMENTS}/web/scale", patch, Content_Type=strategic)
    assert (status, scale["kind"], scale["spec"]) == (200, "Scale", {"replicas": 3})
