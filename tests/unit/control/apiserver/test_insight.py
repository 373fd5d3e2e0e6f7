"""Diagnostic queries against a real server: responses omit whatever the caller may not read."""

import asyncio
from typing import Any

import pytest
from aiohttp import web

from knarr.control.api import errors, meta
from knarr.control.api.codec import from_yaml_documents
from knarr.control.apiserver.background import trace_export
from knarr.control.client import Client
from knarr.protos.k8s.core_v1_pb2 import Pod, Service
from knarr.protos.knarr import insight_pb2 as pb
from tests.support.waiting import until_async

pytestmark = pytest.mark.parametrize("store_kind", ["raftstore"])

OBJECTS = """
apiVersion: v1
kind: Node
metadata: {name: n1}
status: {allocatable: {cpu: "2", memory: 4Gi, pods: "10"}, conditions: [{type: Ready, status: "True"}]}
---
apiVersion: v1
kind: Pod
metadata: {name: web, namespace: default}
spec: {containers: [{name: a, image: a, resources: {requests: {cpu: "3"}}}]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {name: ann, namespace: default}
subjects: [{kind: User, name: ann, apiGroup: rbac.authorization.k8s.io}]
roleRef: {kind: ClusterRole, name: view, apiGroup: rbac.authorization.k8s.io}
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata: {name: ships.example.com}
spec:
  group: example.com
  names: {plural: ships, singular: ship, kind: Ship, listKind: ShipList}
  scope: Namespaced
  versions: [{name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object}}}]
"""
WEB = pb.ObjectRef(kind="pod", namespace="default", name="web")


async def test_a_pod_is_probed_only_for_a_user_who_may_connect_to_it(server: Any, client: Client) -> None:
    _, pod, binding, _ = from_yaml_documents(OBJECTS)
    pod.metadata.labels["app"] = "web"
    pod.spec.nodeName = "n1"
    pod = await client.create(pod)
    _ = await client.create(binding)
    pod.status.phase = "Running"
    pod.status.podIP = "10.0.0.1"
    pod.status.conditions.add(type="Ready", status="True")
    await client.update_status(pod)
    spec = {"selector": {"app": "web"}, "ports": [{"port": 80}]}
    await client.create(Service(metadata={"name": "web", "namespace": "default"}, spec=spec))
    request = pb.WhyRequest(object={"kind": "service", "namespace": "default", "name": "web"})
    assert "connection to the pod (no result from the node)" in (await client.why(request)).not_checked
    async with Client(server.address, act_as=("ann", ())) as ann:
        skipped = (await ann.why(request)).not_checked
    assert "connection to the pod (requires permission to create pods/portforward)" in skipped


async def test_a_past_placement_includes_the_default_spread(client: Client) -> None:
    node, pod, *_ = from_yaml_documents(OBJECTS)
    stored = await client.create(node)
    stored.status.CopyFrom(node.status)
    await client.update_status(stored)
    spec = {"selector": {"app": "web"}, "ports": [{"port": 80}]}
    await client.create(Service(metadata={"name": "web", "namespace": "default"}, spec=spec))
    pod.metadata.labels["app"] = "web"
    pod.spec.containers[0].ClearField("resources")
    await client.bind("default", "web", "n1", (await client.create(pod)).metadata.uid)
    pod = await client.get(type(pod), "web", "default")
    pod.status.phase = "Running"
    pod.status.conditions.add(type="Ready", status="True")
    await client.update_status(pod)
    [verdict] = (await client.why(pb.WhyRequest(object=WEB))).nodes
    assert {score.plugin: score.points for score in verdict.scores}["PodTopologySpread"] == 100


async def test_responses_show_only_what_the_caller_may_read(server: Any, client: Client) -> None:
    for obj in from_yaml_documents(OBJECTS):
        stored = await client.create(obj)
        if stored.DESCRIPTOR.name == "Node":
            stored.status.CopyFrom(obj.status)
            await client.update_status(stored)
    response = await client.why(pb.WhyRequest(object=WEB))
    assert response.summary.endswith("Node n1 has insufficient cpu: the pod requests 3, and 2 of 2 is free.")
    async with Client(server.address, act_as=("ann", ())) as ann:
        response = await ann.why(pb.WhyRequest(object=WEB))
        assert response.reasons[0].text == "You may not list nodes, so the reasons for each node are omitted."
        response = await ann.why(pb.WhyRequest(object=WEB, verb="delete"))
        assert response.is_problem
        assert response.next[0].command == "ctl create rolebinding ann-edit --clusterrole=edit --user=ann -n default"
        response = await ann.why(pb.WhyRequest(object=WEB, verb="get"))
        assert (
            response.reasons[0].text == "ClusterRole view allows it, and RoleBinding ann grants that role to the user."
        )
        with pytest.raises(errors.Forbidden):
            await ann.why(pb.WhyRequest(object=WEB, verb="get", user="bob"))
        with pytest.raises(errors.Forbidden):
            await ann.why(pb.WhyRequest(object=pb.ObjectRef(kind="node", name="n1")))
        assert [
            problem.object.name for problem in (await ann.why(pb.WhyRequest(object={"namespace": "default"}))).problems
        ] == ["web"]
        for forbidden in ({}, {"namespace": "kube-system"}, {"namespace": "default", "kind": "secrets"}):
            with pytest.raises(errors.Forbidden):
                await ann.why(pb.WhyRequest(object=forbidden))
        names = {
            version.object.kind for version in (await ann.changes(pb.ChangesRequest(with_components=True))).versions
        }
        assert not names & {"Node", "RoleBinding"}
    await client.learn("ships")
    [ship] = from_yaml_documents(
        "{apiVersion: example.com/v1, kind: Ship, metadata: {name: knarr, namespace: default}}"
    )
    await client.create(ship)
    ref = pb.ObjectRef(api_version="example.com/v1", kind="Ship", namespace="default", name="knarr")
    assert (await client.tree(pb.TreeRequest(object=ref))).root.object.kind == "Ship"
    assert (await client.why(pb.WhyRequest(object=ref))).summary.startswith("Ship knarr has no status")
    await client.delete(Pod, "web", namespace="default", grace_period_seconds=0)
    response = await client.why(pb.WhyRequest(object=WEB))
    assert response.summary.startswith("Pod web no longer exists: it was deleted at ")
    assert response.next[-1].command == "ctl undo pod/web"
    with pytest.raises(errors.NotFound):
        await client.tree(pb.TreeRequest(object=WEB))


async def test_a_collector_gets_the_trace_of_a_pod_that_is_ready(
    store: Any, make_server: Any, free_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(trace_export, "SETTLE_S", 0.0)
    received: asyncio.Queue[Any] = asyncio.Queue()

    async def handle(request: web.Request) -> web.Response:
        received.put_nowait((request.path, await request.json()))
        return web.json_response({})

    collector = web.Application()
    collector.router.add_post("/{path:.*}", handle)
    runner = web.AppRunner(collector)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", free_port).start()
    server = make_server(store.url, collector=f"http://127.0.0.1:{free_port}")
    await server.start()
    async with Client(server.address) as client, asyncio.timeout(60):
        [pod] = from_yaml_documents(OBJECTS.split("---")[1].replace("web", "traced"))
        pod = await client.create(pod)
        for status in ("False", "True"):
            meta.set_condition(pod.status.conditions, "Ready", status)
            pod = await client.update_status(pod)
        path, body = await received.get()
        while "traced" not in str(body):  # the store's history has the pods of other tests
            path, body = await received.get()
    assert path == "/v1/traces"
    names = [span["name"] for resource in body["resourceSpans"] for span in resource["scopeSpans"][0]["spans"]]
    assert "create pod traced" in names
    await server.stop()
    await runner.cleanup()


@pytest.mark.parametrize(("api_version", "kind"), [("example.com/v1", "Uninstalled"), ("v1", "Pod")])
async def test_the_trace_of_a_pod_stops_at_an_unknown_owner_or_a_cycle(
    client: Client, api_version: str, kind: str
) -> None:
    _, pod, _, _ = from_yaml_documents(OBJECTS)
    pod.metadata.ownerReferences.add(apiVersion=api_version, kind=kind, name="web", uid="1", controller=True)
    await client.create(pod)
    response = await client.trace(pb.TraceRequest(object=WEB))
    assert "create pod web" in [span.name for span in response.spans]


async def test_the_overview_reports_custom_resources_and_what_it_could_not_check(server: Any, client: Client) -> None:
    # A custom kind may have the name of a built-in one.
    manifests = OBJECTS.replace("kind: Ship,", "kind: Node,").replace("ship", "hull").replace("ShipList", "NodeList")
    manifests = manifests.replace("type: object", "type: object, x-kubernetes-preserve-unknown-fields: true")
    for obj in from_yaml_documents(manifests)[2:]:
        await client.create(obj)
    await until_async(lambda: client.learn("hulls"))
    statuses = {
        "default/leaky": "{conditions: [{type: Ready, status: 'False', message: it has a hole}]}",
        "default/sound": "{phase: Ready}",
        "default/odd": "{depth: 7}",
        "kube-system/sunk": "{phase: Failed}",
    }
    for key, status in statuses.items():
        namespace, name = key.split("/")
        fields = f"metadata: {{name: {name}, namespace: {namespace}}}, status: {status}"
        await client.create(*from_yaml_documents(f"{{apiVersion: example.com/v1, kind: Node, {fields}}}"))

    request = pb.WhyRequest(object={"namespace": "default"}, with_other_namespaces=True)
    response = await client.why(request)
    [problem] = [item for item in response.problems if item.object.kind == "Node"]
    assert problem.summary == "Node leaky reports a problem (Ready=False): it has a hole."
    assert response.not_checked == ["The status of node.example.com/odd shows neither success nor failure."]
    assert response.reasons[-1].text == "In namespace kube-system, node.example.com/sunk needs attention."
    odd = await client.why(pb.WhyRequest(object={"kind": "node.example.com", "namespace": "default", "name": "odd"}))
    assert (odd.summary, odd.reasons[0].text) == ("Node odd has a status that cannot be judged.", "status.depth: 7")

    async with Client(server.address, act_as=("ann", ())) as ann:
        response = await ann.why(request)
    assert "leaky" not in str(response) and "sunk" not in str(response)
    assert "hulls.example.com were not checked" in response.not_checked[-2]
    assert response.not_checked[-1].startswith("Other namespaces were not checked")
