"""Conversion webhooks: a real HTTPS server converts custom objects between the versions of their kind."""

import base64
import ssl
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing
from typing import Any

import pytest
from aiohttp import web

from knarr.control.api import kinds
from knarr.control.api.codec import from_json, to_json
from knarr.control.api.kinds import by_name
from knarr.control.client import Client, errors
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.raftstore.client import Client as Etcd

pytestmark = pytest.mark.slow

KEY = b"/registry/stable.example.com/proxies/default/"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture(autouse=True)
def forget_custom_kinds() -> Iterator[None]:
    yield
    for name in kinds.defined():
        kinds.define(name, ())


class Converter:
    """Converts between v1 with ``hostPort`` and v2 with ``host`` and ``port``. ``broken`` overrides response fields."""

    def __init__(self, ca: bytes) -> None:
        self.port = 0
        self.ca = base64.b64encode(ca).decode()
        self.asked: list[dict[str, Any]] = []
        self.broken: dict[str, Any] = {}

    async def serve(self, request: web.Request) -> web.Response:
        review = await request.json()
        assert request.headers["Accept"] == "application/json"  # some webhooks can also respond in YAML
        conversion = review["request"]
        self.asked.append(conversion)
        objects = [convert(obj, conversion["desiredAPIVersion"]) for obj in conversion["objects"]]
        response = {
            "uid": conversion["uid"],
            "result": {"status": "Success"},
            "convertedObjects": objects,
            **self.broken,
        }
        return web.json_response({"apiVersion": review["apiVersion"], "kind": review["kind"], "response": response})

    def definition(self, storage: str = "v1") -> CustomResourceDefinition:
        fields = {"v1": ("hostPort",), "v2": ("host", "port")}
        versions = [
            {
                "name": name,
                "served": True,
                "storage": name == storage,
                "schema": {
                    "openAPIV3Schema": {
                        "type": "object",
                        "properties": {field: {"type": "string"} for field in fields[name]},
                    }
                },
                "selectableFields": [{"jsonPath": f".{field}"} for field in fields[name]],
            }
            for name in fields
        ]
        client = {"url": f"https://127.0.0.1:{self.port}/convert", "caBundle": self.ca}
        webhook = {"clientConfig": client, "conversionReviewVersions": ["v7", "v1"]}
        crd: CustomResourceDefinition = from_json(
            {
                "apiVersion": "apiextensions.k8s.io/v1",
                "kind": "CustomResourceDefinition",
                "metadata": {"name": "proxies.stable.example.com"},
                "spec": {
                    "group": "stable.example.com",
                    "scope": "Namespaced",
                    "names": {"plural": "proxies", "kind": "Proxy"},
                    "versions": versions,
                    "conversion": {"strategy": "Webhook", "webhook": webhook},
                },
            }
        )
        return crd


def convert(obj: dict[str, Any], version: str) -> dict[str, Any]:
    rest = {key: value for key, value in obj.items() if key not in ("host", "port", "hostPort")}
    if version.endswith("/v2"):
        host, _, port = obj["hostPort"].partition(":")
        return {**rest, "apiVersion": version, "host": host, "port": port}
    return {**rest, "apiVersion": version, "hostPort": f"{obj['host']}:{obj['port']}"}


@pytest.fixture
async def converter(authority: Any) -> AsyncIterator[Converter]:
    tls = authority.issue("hook", host="hook.default.svc")
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(tls.cert, tls.key)
    instance = Converter(authority.ca.read_bytes())
    app = web.Application()
    app.router.add_post("/convert", instance.serve)
    runner = web.AppRunner(app, shutdown_timeout=0)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=context).start()
    instance.port = runner.addresses[0][1]
    yield instance
    await runner.cleanup()


def proxy(name: str, version: str = "v1", **fields: str) -> Any:
    metadata = {"name": name, "namespace": "default"}
    return from_json({"apiVersion": f"stable.example.com/{version}", "kind": "Proxy", "metadata": metadata, **fields})


def fields(obj: Any) -> dict[str, Any]:
    return {key: value for key, value in to_json(obj).items() if key in ("host", "port", "hostPort")}


async def test_objects_are_read_and_written_in_each_version(client: Client, converter: Converter, store: Any) -> None:
    await client.create(converter.definition())
    await client.learn()
    created = await client.create(proxy("a", hostPort="one:1"))
    assert not converter.asked
    v1 = type(created)
    v2 = by_name("proxies.v2.stable.example.com").message
    assert fields(await client.get(v2, "a", "default")) == {"host": "one", "port": "1"}

    written = await client.create(proxy("b", "v2", host="two", port="2"))
    assert fields(written) == {"host": "two", "port": "2"}
    async with Etcd([store.url]) as etcd:
        stored = (await etcd.range(KEY + b"b")).kvs[0].value
    assert b'"apiVersion":"stable.example.com/v1"' in stored and b'"hostPort":"two:2"' in stored

    both = [{"host": "one", "port": "1"}, {"host": "two", "port": "2"}]
    converter.asked.clear()
    assert [fields(item) for item in (await client.list(v2)).items] == both
    assert [fields(item) for item in (await client.list(v2)).items] == both
    assert [len(conversion["objects"]) for conversion in converter.asked] == [2]  # a single call converts both objects

    patched = await client.patch(v2, "a", {"port": "9"}, "default")
    assert fields(patched) == {"host": "one", "port": "9"}
    assert fields(await client.get(v1, "a", "default")) == {"hostPort": "one:9"}


async def test_a_new_storage_version_leaves_old_objects_readable(client: Client, converter: Converter) -> None:
    await client.create(converter.definition())
    await client.learn()
    v1 = type(await client.create(proxy("old", hostPort="one:1")))
    changed = await client.update(converter.definition("v2"))
    assert list(changed.status.storedVersions) == ["v1", "v2"]
    await client.create(proxy("young", hostPort="two:2"))
    for cls, expected in (
        (v1, [{"hostPort": "one:1"}, {"hostPort": "two:2"}]),
        (
            by_name("proxies.v2.stable.example.com").message,
            [{"host": "one", "port": "1"}, {"host": "two", "port": "2"}],
        ),
    ):
        assert [fields(item) for item in (await client.list(cls)).items] == expected


async def test_field_selectors_apply_to_the_requested_version(client: Client, converter: Converter) -> None:
    await client.create(converter.definition())
    await client.learn()
    first = await client.create(proxy("a", hostPort="one:1"))
    await client.create(proxy("b", hostPort="two:2"))
    v2 = by_name("proxies.v2.stable.example.com").message
    page = await client.list(v2, field_selector="host=two")
    assert [item.metadata.name for item in page.items] == ["b"]
    seen = []
    version = first.metadata.resourceVersion
    async with aclosing(client.watch(v2, field_selector="host=two", resource_version=version)) as events:
        async for event in events:
            seen.append((event.type, event.object.metadata.name))
            if event.type == "DELETED":
                break
            await client.patch(v2, "b", {"host": "three"}, "default")
    assert seen == [("ADDED", "b"), ("DELETED", "b")]


async def test_a_watch_converts_each_event_to_the_requested_version(client: Client, converter: Converter) -> None:
    await client.create(converter.definition())
    await client.learn()
    v1 = type(await client.create(proxy("a", hostPort="one:1")))
    v2 = by_name("proxies.v2.stable.example.com").message
    seen: list[tuple[str, Any]] = []
    async with aclosing(client.watch(v2)) as events:
        async for event in events:
            if event.type == "BOOKMARK":
                continue
            seen.append((event.type, fields(event.object)))
            if event.type == "ADDED":
                await client.patch(v1, "a", {"hostPort": "two:2"}, "default")
            elif event.type == "MODIFIED":
                await client.delete(v1, "a", "default")
            else:
                break
    two = {"host": "two", "port": "2"}
    assert seen == [("ADDED", {"host": "one", "port": "1"}), ("MODIFIED", two), ("DELETED", two)]


@pytest.mark.parametrize(
    ("broken", "why"),
    [
        ({"result": {"status": "Failed", "message": "no such port"}}, "no such port"),
        ({"convertedObjects": []}, "the webhook returned 0 objects, expected 1"),
        ({"uid": "x"}, "expected response.uid="),
    ],
)
async def test_a_failed_conversion_names_its_reason(
    client: Client, converter: Converter, broken: dict[str, Any], why: str
) -> None:
    await client.create(converter.definition())
    await client.learn()
    await client.create(proxy("a", hostPort="one:1"))
    converter.broken = broken
    failed = rf"conversion webhook for stable.example.com/v2, Kind=Proxy failed: {why}"
    with pytest.raises(errors.InternalError, match=failed):
        await client.create(proxy("b", "v2", host="two", port="2"))


async def test_the_conversion_webhook_configuration_is_validated(client: Client, converter: Converter) -> None:
    crd = converter.definition()
    crd.spec.conversion.webhook.ClearField("clientConfig")
    crd.spec.conversion.webhook.conversionReviewVersions[:] = ["v7"]
    with pytest.raises(
        errors.Invalid, match=r"webhookClientConfig: Required value.*must include at least one of v1, v1beta1"
    ):
        await client.create(crd)
    crd = converter.definition()
    crd.spec.conversion.strategy = "None"
    with pytest.raises(errors.Invalid, match=r"spec.conversion.webhookClientConfig: Forbidden"):
        await client.create(crd)


async def test_a_policy_for_one_version_mutates_objects_of_another(client: Client, converter: Converter) -> None:
    await client.create(converter.definition())
    await client.learn()
    rule = {"operations": ["CREATE"], "apiGroups": ["*"], "apiVersions": ["v2"], "resources": ["proxies"]}
    mutation = {
        "patchType": "ApplyConfiguration",
        "applyConfiguration": {"expression": "Object{port: object.port + '0'}"},
    }
    policy = {"matchConstraints": {"resourceRules": [rule]}, "reinvocationPolicy": "Never", "mutations": [mutation]}
    head = {"apiVersion": "admissionregistration.k8s.io/v1", "metadata": {"name": "p"}}
    await client.create(from_json({**head, "kind": "MutatingAdmissionPolicy", "spec": policy}))
    await client.create(from_json({**head, "kind": "MutatingAdmissionPolicyBinding", "spec": {"policyName": "p"}}))
    assert fields(await client.create(proxy("a", hostPort="one:8"))) == {"hostPort": "one:80"}
