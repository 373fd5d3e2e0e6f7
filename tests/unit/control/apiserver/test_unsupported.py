"""Unsupported fields cause a warning and one event, or are rejected."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any, NamedTuple

import aiohttp
import pytest

from knarr.control.api.codec import from_json, to_json
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.admission.warnings import check_and_warn
from knarr.control.client import Client, errors
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

LABELED = {"containers": [{"name": "c", "image": "i"}], "securityContext": {"seLinuxOptions": {"level": "s0"}}}
PATH = "spec.securityContext.seLinuxOptions"
ENFORCED = {"kubernetes.io/enforce-mountable-secrets": "true"}


class Cluster(NamedTuple):
    client: Client
    warnings: list[str]
    url: str


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def cluster(store: Any, make_server: Any, free_port: int) -> AsyncIterator[Cluster]:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    warnings = list[str]()
    await server.start()
    async with Client(server.address, warn=warnings.append) as client:
        yield Cluster(client, warnings, f"http://127.0.0.1:{free_port}")
    await server.stop()


def manifest(plural: str, name: str, spec: dict[str, Any], controller: Any = None) -> Any:
    kind = by_name(plural)
    metadata = dict[str, Any](name=name, namespace="default")
    if controller is not None:
        owner = {"apiVersion": "apps/v1", "kind": type(controller).__name__, "controller": True}
        metadata["ownerReferences"] = [{**owner, "name": controller.metadata.name, "uid": controller.metadata.uid}]
    if plural != "pods":
        spec = {"selector": {"matchLabels": {"a": "b"}}, "template": {"metadata": {"labels": {"a": "b"}}, "spec": spec}}
    return from_json({"apiVersion": kind.api_version, "kind": kind.kind, "metadata": metadata, "spec": spec})


async def reported_fields(client: Client) -> list[tuple[str, str]]:
    """The object and first field of each event. Events are written in order, so a sentinel event marks the end."""
    await client.create(manifest("pods", "last", LABELED))
    async with asyncio.timeout(60):
        while True:
            events = (await client.list(core.Event, "default", field_selector="reason=UnsupportedField")).items
            pairs = sorted((event.involvedObject.name, event.message.partition(":")[0]) for event in events)
            if ("last", PATH) in pairs:
                return [pair for pair in pairs if pair[0] != "last"]
            await asyncio.sleep(0.01)


async def test_a_workload_is_reported_once(cluster: Cluster) -> None:
    client, warnings, _ = cluster
    await client.create(manifest("deployments", "dry", LABELED), dry_run=True)
    deployment = await client.create(manifest("deployments", "web", LABELED))
    assert [text.partition(": not supported by knarr: ")[0] for text in warnings] == [f"spec.template.{PATH}"] * 2
    await client.patch(
        apps.Deployment, "web", {"metadata": {"annotations": {"deployment.kubernetes.io/revision": "1"}}}, "default"
    )
    await client.patch(apps.Deployment, "web", {"status": {"replicas": 1}}, "default", subresource="status")
    assert len(warnings) == 2
    await client.patch(apps.Deployment, "web", {"spec": {"replicas": 2}}, "default")
    replicas = await client.create(manifest("replicasets", "web-1", LABELED, deployment))
    await client.create(core.Namespace(metadata={"name": "sync"}))  # returns when the caches have all earlier writes
    await client.create(manifest("pods", "web-1-a", LABELED, replicas))
    await client.create(manifest("pods", "injected", {**LABELED, "schedulingGroup": {"podGroupName": "g"}}, replicas))
    with pytest.raises(errors.AlreadyExists):
        await client.create(manifest("deployments", "web", LABELED))
    assert await reported_fields(client) == [("injected", "spec.schedulingGroup"), ("web", f"spec.template.{PATH}")]


async def test_an_update_reports_what_it_adds(cluster: Cluster) -> None:
    client, warnings, url = cluster
    async with aiohttp.ClientSession(url) as http:
        body = to_json(manifest("pods", "web", LABELED))
        async with http.post("/api/v1/namespaces/default/pods", json=body) as response:
            assert response.headers["Warning"].startswith(f'299 - "{PATH}: not supported by knarr: ')
    debugger = {"name": "debug", "image": "i", "securityContext": LABELED["securityContext"]}
    patch = {"spec": {"ephemeralContainers": [debugger]}}
    await client.patch(core.Pod, "web", patch, "default", subresource="ephemeralcontainers", dry_run=True)
    await client.patch(core.Pod, "web", patch, "default", subresource="ephemeralcontainers")
    added = "spec.ephemeralContainers[0].securityContext.seLinuxOptions"
    assert any(text.startswith(added) for text in warnings)
    assert await reported_fields(client) == [("web", added), ("web", PATH)]


def test_a_restriction_is_rejected_unless_the_stored_object_has_it() -> None:
    accounts = by_name("serviceaccounts")
    account = core.ServiceAccount(metadata={"name": "a", "annotations": ENFORCED})
    for old in (None, core.ServiceAccount(metadata={"name": "a"})):
        with pytest.raises(errors.Invalid, match=r"enforce-mountable-secrets\]: Forbidden: true is not supported"):
            check_and_warn(accounts, account, old)
    assert check_and_warn(accounts, account, account) == []
