"""Admission webhooks, tested with a real HTTPS server."""

import asyncio
import base64
import json
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from knarr.control.api.admission.matching import Resource, matches_rules
from knarr.control.api.codec import from_json, to_json
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.admissionregistration_v1_pb2 import (
    MutatingWebhookConfiguration,
    Rule,
    RuleWithOperations,
    ValidatingWebhookConfiguration,
)

Responder = Callable[[dict[str, Any]], dict[str, Any]]


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


class Hook:
    """A webhook server. ``responses`` maps paths to handlers, and ``asked`` records the admission requests."""

    def __init__(self, port: int, ca: bytes) -> None:
        self.port = port
        self.ca = base64.b64encode(ca).decode()
        self.responses: dict[str, Responder] = {}
        self.asked: list[dict[str, Any]] = []
        self.listen: Callable[[str], Awaitable[None]]

    async def serve(self, request: web.Request) -> web.Response:
        review = await request.json()
        self.asked.append(review["request"])
        if review["apiVersion"] == "admission.k8s.io/v1beta1":
            return web.json_response({"response": {"allowed": False, "status": {"message": "got v1beta1"}}})
        if request.path == "/slow":
            await asyncio.Event().wait()  # until the API server gives up
        response = {"uid": review["request"]["uid"], "allowed": True, **self.responses[request.path](review["request"])}
        return web.json_response({"apiVersion": review["apiVersion"], "kind": "AdmissionReview", "response": response})

    def at(self, path: str, responder: Responder, **more: Any) -> dict[str, Any]:
        """The configuration of a webhook at ``path``. By default, it matches creates and updates of ConfigMaps."""
        self.responses[path] = responder
        rule = {
            "operations": ["CREATE", "UPDATE"],
            "apiGroups": [""],
            "apiVersions": ["v1"],
            "resources": ["configmaps"],
        }
        return {
            "name": f"{path.strip('/')}.example.com",
            "clientConfig": {"url": f"https://127.0.0.1:{self.port}{path}", "caBundle": self.ca},
            "rules": [{"operations": ["CREATE", "UPDATE"], **rule}],
            "sideEffects": "None",
            "admissionReviewVersions": ["v1"],
            **more,
        }


@pytest.fixture
async def hook(authority: Any) -> AsyncIterator[Hook]:
    tls = authority.issue("hook", host="hook.default.svc")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tls.cert, tls.key)
    app = web.Application()
    runner = web.AppRunner(app, handler_cancellation=True)
    instance = Hook(0, authority.ca.read_bytes())
    app.router.add_post("/{path}", instance.serve)
    await runner.setup()

    async def listen(address: str) -> None:
        await web.TCPSite(runner, address, instance.port, ssl_context=context).start()

    await listen("127.0.0.1")
    instance.port = runner.addresses[0][1]
    instance.listen = listen
    yield instance
    await runner.cleanup()


def configuration(kind: str, *hooks: dict[str, Any]) -> Any:
    head = {"apiVersion": "admissionregistration.k8s.io/v1", "kind": f"{kind}WebhookConfiguration"}
    return from_json({**head, "metadata": {"name": kind.lower()}, "webhooks": [*hooks]})


def config_map(name: str, labels: dict[str, str] | None = None, **data: str) -> core.ConfigMap:
    obj: core.ConfigMap = from_json(
        {
            "apiVersion": "v1",
            "kind": "ConfigMap",
            "metadata": {"name": name, "namespace": "default", "labels": labels or {}},
            "data": data,
        }
    )
    return obj


def patch_with(*operations: dict[str, Any]) -> Responder:
    text = base64.b64encode(json.dumps(operations).encode()).decode()
    return lambda request: {"patch": text, "patchType": "JSONPatch"}


def deny_with(**status: Any) -> Responder:
    return lambda request: {"allowed": False, "status": status}


async def test_any_of_several_cas_with_one_name_may_have_signed(
    client: Client, hook: Hook, authority: Any, tmp_path: Path
) -> None:
    previous = type(authority)(tmp_path / "previous")
    hook.ca = base64.b64encode(previous.ca.read_bytes() + authority.ca.read_bytes()).decode()
    await client.create(configuration("Validating", hook.at("/allow", lambda request: {})))
    await client.create(config_map("a"))
    assert len(hook.asked) == 1


async def test_a_validating_webhook_denies_with_its_reason(client: Client, hook: Hook) -> None:
    responder = deny_with(code=403, reason="Forbidden", message="no such data")
    await client.create(configuration("Validating", hook.at("/deny", responder)))
    with pytest.raises(errors.Forbidden, match=r"^admission webhook .* denied the request: no such data$"):
        await client.create(config_map("a", x="y"))
    review = hook.asked[0]
    assert (review["operation"], review["name"], review["namespace"]) == ("CREATE", "a", "default")
    assert review["object"]["data"] == {"x": "y"} and review["oldObject"] is None
    assert review["resource"] == {"group": "", "version": "v1", "resource": "configmaps"}
    assert review["userInfo"]["username"] == "system:local"
    hook.responses["/deny"] = lambda request: {"warnings": ["mind the data"]}
    await client.create(config_map("a", x="y"))
    hook.responses["/deny"] = deny_with()
    with pytest.raises(errors.ApiError, match="denied the request without explanation"):
        await client.patch(core.ConfigMap, "a", {"data": {"x": "z"}}, "default")
    assert hook.asked[-1]["operation"] == "UPDATE" and hook.asked[-1]["oldObject"]["data"] == {"x": "y"}
    await client.delete(core.ConfigMap, "a", "default")  # no rule matches a deletion


async def test_a_webhook_that_supports_only_v1beta1_gets_that_version(client: Client, hook: Hook) -> None:
    await client.create(configuration("Validating", hook.at("/old", deny_with(), admissionReviewVersions=["v1beta1"])))
    with pytest.raises(errors.ApiError, match="denied the request: got v1beta1"):
        await client.create(config_map("a"))


async def test_mutating_webhooks_run_in_order(client: Client, hook: Hook) -> None:
    first = patch_with({"op": "add", "path": "/data/one", "value": "1"})
    second = patch_with({"op": "add", "path": "/data/two", "value": "2"})
    reinvoked = hook.at("/first", first, reinvocationPolicy="IfNeeded")
    await client.create(configuration("Mutating", reinvoked, hook.at("/second", second)))
    created = await client.create(config_map("a", x="y"))
    assert dict(created.data) == {"x": "y", "one": "1", "two": "2"}
    assert [("two" in review["object"]["data"]) for review in hook.asked] == [False, False, True]
    assert created.metadata.uid
    hook.responses["/first"] = patch_with({"op": "replace", "path": "/metadata/uid", "value": "mine"})
    assert (await client.create(config_map("b", x="y"))).metadata.uid != "mine"
    hook.responses["/first"] = patch_with({"op": "remove", "path": "/nowhere"})
    with pytest.raises(errors.InternalError, match=r"the patch of admission webhook .* cannot be applied"):
        await client.create(config_map("c", x="y"))


async def test_defaults_apply_to_what_a_webhook_adds(client: Client, hook: Hook) -> None:
    rules = [{"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["pods"]}]
    added = patch_with({"op": "add", "path": "/spec/initContainers", "value": [{"name": "i", "image": "x"}]})
    await client.create(configuration("Mutating", hook.at("/pods", added, rules=rules)))
    containers = [{"name": "c", "image": "x"}]
    head = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "a", "namespace": "default"}}
    created = await client.create(from_json({**head, "spec": {"containers": containers}}))
    assert to_json(created)["spec"]["initContainers"][0]["terminationMessagePolicy"] == "File"


async def test_a_webhook_timeout_follows_the_failure_policy(client: Client, hook: Hook) -> None:
    slow = hook.at("/slow", lambda request: {}, timeoutSeconds=1)
    created = await client.create(configuration("Validating", slow))
    url = rf"https://127.0.0.1:{hook.port}/slow\?timeout=1s"
    with pytest.raises(errors.InternalError, match=rf"failed calling webhook .*{url}.*deadline exceeded"):
        await client.create(config_map("a"))
    created.Webhooks[0].failurePolicy = "Ignore"
    await client.update(created)
    assert (await client.create(config_map("a"))).metadata.uid


async def test_selectors_and_match_conditions_filter_requests(client: Client, hook: Hook) -> None:
    webhook = hook.at(
        "/deny",
        deny_with(message="no"),
        objectSelector={"matchLabels": {"checked": "yes"}},
        namespaceSelector={
            "matchExpressions": [{"key": "kubernetes.io/metadata.name", "operator": "In", "values": ["default"]}]
        },
        matchConditions=[{"name": "not-skipped", "expression": "object.metadata.name != 'skipped'"}],
    )
    await client.create(configuration("Validating", webhook))
    await client.create(config_map("free"))
    await client.create(config_map("skipped", {"checked": "yes"}))
    with pytest.raises(errors.ApiError, match="denied the request: no"):
        await client.create(config_map("a", {"checked": "yes"}))
    elsewhere = config_map("a", {"checked": "yes"})
    elsewhere.metadata.namespace = "kube-system"
    await client.create(elsewhere)


@pytest.mark.needs("ip")
async def test_a_webhook_behind_a_service(client: Client, hook: Hook, address: str) -> None:
    await hook.listen(address)
    service = {"name": "hook", "namespace": "default", "path": "/deny"}
    webhook = hook.at("/deny", deny_with(message="no"), clientConfig={"service": service, "caBundle": hook.ca})
    await client.create(configuration("Validating", webhook))
    with pytest.raises(errors.InternalError, match='services "hook" not found'):
        await client.create(config_map("a"))
    metadata = {"name": "hook", "namespace": "default"}
    await client.create(
        from_json({"apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": {"ports": [{"port": 443}]}})
    )
    slice_ = {
        "apiVersion": "discovery.k8s.io/v1",
        "kind": "EndpointSlice",
        "metadata": {**metadata, "labels": {"kubernetes.io/service-name": "hook"}},
        "addressType": "IPv4",
        "endpoints": [{"addresses": [address]}],
        "ports": [{"port": hook.port}],
    }
    await client.create(from_json(slice_))
    with pytest.raises(errors.ApiError, match="denied the request: no"):
        await client.create(config_map("a"))


async def test_webhook_configurations_are_exempt_from_webhooks(client: Client, hook: Hook) -> None:
    rules = [{"operations": ["*"], "apiGroups": ["*"], "apiVersions": ["*"], "resources": ["*/*"]}]
    await client.create(core.Namespace(metadata={"name": "mine"}))
    await client.create(configuration("Validating", hook.at("/deny", deny_with(message="no"), rules=rules)))
    with pytest.raises(errors.ApiError, match="denied the request: no"):
        await client.delete(core.Namespace, "mine")
    await client.create(configuration("Mutating"))
    await client.delete(ValidatingWebhookConfiguration, "validating")
    await client.delete(MutatingWebhookConfiguration, "mutating")


async def test_an_invalid_configuration_is_reported_by_field(client: Client, hook: Hook) -> None:
    bad = hook.at(
        "/x",
        deny_with(),
        name="short.name",
        clientConfig={"url": "http://a"},
        timeoutSeconds=31,
        sideEffects="Some",
        matchConditions=[{"name": "c", "expression": "object.("}],
    )
    with pytest.raises(errors.Invalid) as caught:
        await client.create(configuration("Validating", bad))
    invalid_fields = {cause.field for cause in caught.value.details.causes}
    names = ("name", "clientConfig.url", "timeoutSeconds", "sideEffects", "matchConditions[0].expression")
    assert invalid_fields == {f"webhooks[0].{name}" for name in names}


@pytest.mark.parametrize(
    ("resources", "subresource", "is_concerned"),
    [
        (["pods"], "", True),
        (["pods"], "status", False),
        (["pods/status"], "status", True),
        (["pods/status"], "", False),
        (["*"], "", True),
        (["*"], "status", False),
        (["*/status"], "status", True),
        (["pods/*"], "status", True),
        (["*/*"], "status", True),
        (["services"], "", False),
    ],
)
def test_rules_match_resources_and_subresources(resources: list[str], subresource: str, is_concerned: bool) -> None:
    rule = Rule(apiGroups=[""], apiVersions=["*"], resources=resources, scope="Namespaced")
    resource = Resource("", "v1", "pods", subresource)
    assert matches_rules([RuleWithOperations(operations=["UPDATE"], rule=rule)], "UPDATE", resource) is is_concerned
    assert not matches_rules([RuleWithOperations(operations=["CREATE"], rule=rule)], "UPDATE", resource)


async def test_an_injected_container_gets_its_token_and_default_resources(
    store: Any, make_server: Any, authority: Any, hook: Hook
) -> None:
    tls = authority.issue("kube-apiserver", "system:masters")
    server = make_server(store.url, tls, signing_key=tls.key)
    await server.start()
    inject = patch_with({"op": "add", "path": "/spec/containers/-", "value": {"name": "mesh", "image": "i"}})
    rule = {"operations": ["CREATE"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods"]}
    limits = [{"type": "Container", "default": {"cpu": {"string": "200m"}}}]
    metadata = {"name": "a", "namespace": "default"}
    try:
        async with Client(server.address, tls) as client:
            await client.create(configuration("Mutating", hook.at("/inject", inject, rules=[rule])))
            await client.create(core.LimitRange(metadata=metadata, spec={"limits": limits}))
            pod = await client.create(core.Pod(metadata=metadata, spec={"containers": [{"name": "c", "image": "i"}]}))
    finally:
        await server.stop()
    own, injected = pod.spec.containers
    assert injected.resources == own.resources and injected.resources.limits["cpu"].string == "200m"
    assert [mount.name for mount in injected.volumeMounts] == [volume.name for volume in pod.spec.volumes] != []
    assert injected.volumeMounts == own.volumeMounts


async def test_a_webhook_owns_no_fields_and_cannot_corrupt_managed_fields(server: Any, hook: Hook) -> None:
    rule = {"operations": ["*"], "apiGroups": [""], "apiVersions": ["v1"], "resources": ["pods", "pods/status"]}
    label = {"op": "add", "path": "/metadata/labels", "value": {"injected": "yes"}}
    corrupt = {"op": "replace", "path": "/metadata/managedFields/0/operation", "value": "Steal"}
    warnings: list[str] = []
    async with Client(server.address, field_manager="me", warn=warnings.append) as client:
        await client.create(configuration("Mutating", hook.at("/label", patch_with(label, corrupt), rules=[rule])))
        spec = {"containers": [{"name": "c", "image": "i"}]}
        pod = await client.create(core.Pod(metadata={"name": "a", "namespace": "default"}, spec=spec))
        pod.status.phase = "Running"
        pod = await client.update_status(pod)
    entries = to_json(pod)["metadata"]["managedFields"]
    assert pod.metadata.labels == {"injected": "yes"}
    assert [(entry["operation"], [*entry["fieldsV1"]]) for entry in entries] == [
        ("Update", ["f:spec"]),
        ("Update", ["f:status"]),
    ]
    assert any("managedFields" in text for text in warnings)


async def test_a_webhook_cannot_add_a_value_that_json_cannot_express(
    store: Any, make_server: Any, free_port: int, hook: Hook
) -> None:
    """A body of the HTTP API is checked when it is decoded, which is before webhooks change it."""
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    rule = {"operations": ["CREATE"], "apiGroups": ["apps"], "apiVersions": ["v1"], "resources": ["*"]}
    add_nan = patch_with({"op": "add", "path": "/data/b", "value": float("nan")})
    webhooks = to_json(configuration("Mutating", hook.at("/nan", add_nan, rules=[rule])))
    revision = {"metadata": {"name": "a"}, "revision": 1, "data": {"a": 1}}
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http:
        await http.post(
            "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations", json=webhooks, raise_for_status=True
        )
        response = await http.post("/apis/apps/v1/namespaces/default/controllerrevisions", json=revision)
        assert "a value that JSON cannot express" in await response.text()
    await server.stop()
