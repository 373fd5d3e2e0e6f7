"""The Gateway controller against a real API server, and the read access that nodes get as a result."""

from typing import Any

import pytest
from support.gateway_api import VERSION, crds, gateway, grant, listener, manifest, route, service, tls_secret
from support.waiting import until_async

from knarr.control.api.gateway import names
from knarr.control.api.gateway.status import status_of
from knarr.control.api.kinds import KNOWN, message_type
from knarr.control.client import Client, errors
from knarr.control.controllers.controller import Environment
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
from knarr.protos.k8s.authorization_v1_pb2 import SubjectAccessReview


async def node_may_watch(client: Client, resource: str, namespace: str = "", name: str = "") -> bool:
    plural, _, group = resource.partition(".")
    attributes = {"verb": "watch", "group": group, "resource": plural, "namespace": namespace, "name": name}
    if plural == "secrets":
        attributes["fieldSelector"] = {"rawSelector": f"metadata.name={name},type=kubernetes.io/tls"}
    spec = {"user": "system:node:n1", "groups": ["system:nodes"], "resourceAttributes": attributes}
    return (await client.create(SubjectAccessReview(spec=spec))).status.allowed


@pytest.mark.slow
async def test_gateway_lifecycle_from_crd_installation_to_removal(
    client: Client, controllers: Environment, make: Any
) -> None:
    async def get(kind: str, name: str) -> Any:
        return await client.get(message_type(VERSION, kind), name, "" if kind == "GatewayClass" else "default")

    async def has(kind: str, name: str, type_: str, reason: str) -> bool:
        status = status_of(await get(kind, name))
        conditions = status.get("parents", [status])[0].get("conditions", ())
        return any((condition["type"], condition["reason"]) == (type_, reason) for condition in conditions)

    async def patch(spec: Any) -> None:
        await client.patch(message_type(VERSION, "Gateway"), "main", {"spec": spec}, "default")

    async def services() -> list[str]:
        items = (await client.list(core.Service, "default", f"{names.NAME_LABEL}=main")).items
        return [f"{port.name} {item.metadata.labels.get('team')}" for item in items for port in item.spec.ports]

    async def services_are(*expected: str) -> bool:
        return await services() == list(expected)

    for definition in crds():
        await client.create(make(definition))
    await until_async(lambda: is_defined(client), retry_on=errors.NotFound)
    await until_async(lambda: has("GatewayClass", "knarr", "Accepted", "Accepted"), retry_on=errors.NotFound)

    # A Service that happens to have the name is not taken over.
    await client.create(make(service("main-knarr")))
    await client.create(make(gateway(infrastructure={"labels": {"team": "shop"}})))
    await until_async(lambda: has("Gateway", "main", "Programmed", "NoResources"), retry_on=errors.NotFound)
    await client.delete(core.Service, "main-knarr", "default")
    await until_async(lambda: has("Gateway", "main", "Programmed", "Programmed"), retry_on=errors.NotFound)
    assert await services() == ["http-80 shop"]
    (address,) = status_of(await get("Gateway", "main"))["addresses"]
    assert address["value"].startswith("10.98.0.")

    await client.create(make(route("shop")))
    await until_async(lambda: has("HTTPRoute", "shop", "ResolvedRefs", "BackendNotFound"), retry_on=errors.NotFound)
    await client.create(make(service()))
    await until_async(lambda: has("HTTPRoute", "shop", "ResolvedRefs", "ResolvedRefs"), retry_on=errors.NotFound)

    await client.create(make(tls_secret("kube-public/cert")))
    await patch({"listeners": [listener("https", 443, "kube-public/cert")], "infrastructure": None})
    await until_async(lambda: services_are("https-443 None"), retry_on=errors.NotFound)
    await until_async(lambda: has("Gateway", "main", "Programmed", "Invalid"), retry_on=errors.NotFound)
    assert not await node_may_watch(client, "secrets", "kube-public", "cert")
    await client.create(make(grant("kube-public", "Gateway", "Secret")))
    await until_async(lambda: has("Gateway", "main", "Programmed", "Programmed"), retry_on=errors.NotFound)
    assert status_of(await get("Gateway", "main"))["addresses"] == [address]
    assert await node_may_watch(client, "secrets", "kube-public", "cert")
    assert await node_may_watch(client, names.GATEWAYS)
    assert not await node_may_watch(client, "secrets", "kube-public", "other")
    assert not await node_may_watch(client, "namespaces")

    await client.create(make(manifest("GatewayClass", "other", controllerName="example.com/other")))
    await patch({"gatewayClassName": "other"})
    await until_async(services_are, retry_on=errors.NotFound)
    assert not await node_may_watch(client, "secrets", "kube-public", "cert")
    assert status_of(await get("GatewayClass", "other")) == {}

    await patch({"gatewayClassName": "knarr"})
    await until_async(services, retry_on=errors.NotFound)
    for resource in names.RESOURCES:
        await client.delete(CustomResourceDefinition, resource)
    await until_async(services_are, retry_on=errors.NotFound)
    await until_async(lambda: no_definitions(client), retry_on=errors.NotFound)


async def is_defined(client: Client) -> bool:
    await client.learn()
    return set(names.RESOURCES) <= KNOWN.defined().keys()


async def no_definitions(client: Client) -> bool:
    return not (await client.list(CustomResourceDefinition)).items and not KNOWN.defined().keys() & set(names.RESOURCES)
