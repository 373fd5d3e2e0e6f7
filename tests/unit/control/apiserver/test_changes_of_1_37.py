"""The API server behaves like that of Kubernetes 1.37, where the older reference server cannot be compared."""

from collections.abc import AsyncIterator, Awaitable, Callable
from typing import Any

import aiohttp
import pytest

from knarr.control.api.pods.qos import qos_class
from knarr.control.client import Client
from knarr.control.kubelet.manifests import static_pod
from knarr.control.kubelet.staticpods import Mirror
from knarr.protos.k8s import core_v1_pb2 as core

Send = Callable[..., Awaitable[tuple[int, Any]]]
PODS = "/api/v1/namespaces/default/pods"
POD = {"metadata": {"name": "a"}, "spec": {"containers": [{"name": "c", "image": "i"}]}}
CLAIMS = "/api/v1/namespaces/default/persistentvolumeclaims"
TABLE = "application/json;as=Table;v=v1;g=meta.k8s.io"
STATIC_POD = """
metadata: {name: web}
spec:
  resources: {requests: {cpu: "1"}}
  containers: [{name: main, image: web, resources: {limits: {cpu: "1", memory: 1Gi}}}]
"""
LONG_AGO = "2020-01-01T00:00:00Z"


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


@pytest.fixture
async def send(store: Any, make_server: Any, free_port: int) -> AsyncIterator[Send]:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}") as http:

        async def request(method: str, path: str, body: Any = None, **headers: str) -> tuple[int, Any]:
            headers |= {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
            async with http.request(method, path, json=body, headers=headers) as response:
                return response.status, await response.json() | {"warnings": response.headers.getall("Warning", [])}

        yield request
    await server.stop()


def refused_fields(response: tuple[int, Any]) -> list[str]:
    assert response[0] == 422, response
    return [cause["field"] for cause in response[1]["details"]["causes"]]


async def test_only_a_list_marks_the_default_class_and_claims_get_that_class(send: Send) -> None:
    classes = "/apis/storage.k8s.io/v1/storageclasses"
    for name, prefix in (("b", "storageclass"), ("a", "storageclass.beta")):  # "a" is newer, or else first by name
        annotations = {f"{prefix}.kubernetes.io/is-default-class": "true"}
        await send("POST", classes, {"metadata": {"name": name, "annotations": annotations}, "provisioner": "a.b/c"})

    async def names(path: str) -> list[str]:
        return [row["cells"][0] for row in (await send("GET", path, Accept=TABLE))[1]["rows"]]

    assert await names(classes) == ["a (default)", "b", "standard"]
    assert await names(f"{classes}/a") == ["a"]
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1"}}}
    _, claim = await send("POST", CLAIMS, {"metadata": {"name": "a"}, "spec": spec})
    assert claim["spec"]["storageClassName"] == "a"


async def test_a_webhook_for_reviews_causes_a_warning(send: Send) -> None:
    rule = {"operations": ["CREATE"], "apiVersions": ["v1"]}
    rules = [rule | {"apiGroups": [group], "resources": ["tokenreviews"]} for group in ("a", "authentication.k8s.io")]
    hook = {"name": "a.b.example", "sideEffects": "None", "admissionReviewVersions": ["v1"], "rules": rules}
    body = {"metadata": {"name": "a"}, "webhooks": [hook | {"clientConfig": {"url": "https://127.0.0.1/"}}]}
    _, created = await send("POST", "/apis/admissionregistration.k8s.io/v1/mutatingwebhookconfigurations", body)
    (warning,) = created["warnings"]
    assert "webhooks[0].rules[1]: tokenreviews.authentication.k8s.io is excluded from admission webhooks" in warning


async def test_a_mirror_pod_gets_its_status_although_its_qos_class_differs(client: Client) -> None:
    await client.create(core.Node(metadata={"name": "n1"}))
    pod = static_pod(STATIC_POD, "/m/web.yaml", "n1")
    pod.status.qosClass = qos_class(pod)
    pod.status.phase = "Running"
    mirror = Mirror(client, pod)
    mirror.is_reported = True
    await mirror._write()
    stored = await client.get(core.Pod, "web-n1", "default")
    assert (pod.status.qosClass, stored.status.qosClass, stored.status.phase) == ("Burstable", "Guaranteed", "Running")


async def test_a_pod_refuses_an_invalid_node_and_an_unsafe_deletion(send: Send) -> None:
    await send("POST", PODS, POD)
    binding = {"apiVersion": "v1", "kind": "Binding", "metadata": {"name": "a"}, "target": {"name": "No Node"}}
    assert refused_fields(await send("POST", f"{PODS}/a/binding", binding)) == ["target.name"]
    binding["target"] = {"kind": "Service", "name": "a"}
    assert refused_fields(await send("POST", f"{PODS}/a/binding", binding)) == ["target.kind"]
    option = "ignoreStoreReadErrorWithClusterBreakingPotential"
    assert refused_fields(await send("DELETE", f"{PODS}/a?{option}=true")) == [option]
    assert refused_fields(await send("DELETE", f"{PODS}/a", {option: True})) == [option]
    assert (await send("DELETE", f"{PODS}/a", {option: False}))[0] == 200


async def test_a_pod_status_keeps_its_claims_and_accepts_a_large_uid(send: Send) -> None:
    spec = POD["spec"] | {"resourceClaims": [{"name": "gpu", "resourceClaimTemplateName": "gpu"}]}
    await send("POST", PODS, POD | {"spec": spec})
    claims = [{"name": "gpu", "resourceClaimName": "a-gpu"}]
    await send("PATCH", f"{PODS}/a/status", {"status": {"resourceClaimStatuses": claims}})
    container = {"name": "c", "user": {"linux": {"uid": 2**32 - 1}}}
    status = {"resourceClaimStatuses": None, "containerStatuses": [container]}
    code, pod = await send("PATCH", f"{PODS}/a/status", {"status": status})
    assert code == 200 and pod["status"]["resourceClaimStatuses"] == claims


async def test_a_taint_gets_a_new_time_when_its_effect_changes(send: Send) -> None:
    rules = "/apis/resource.k8s.io/v1/devicetaintrules"
    _, rule = await send("POST", rules, {"metadata": {"name": "a"}, "spec": {"taint": {"key": "k", "effect": "None"}}})
    assert rule["spec"]["taint"]["timeAdded"] > LONG_AGO
    for change, is_kept in (({"timeAdded": LONG_AGO}, True), ({"value": "v"}, True), ({"effect": "NoSchedule"}, False)):
        _, rule = await send("PATCH", f"{rules}/a", {"spec": {"taint": change}})
        assert (rule["spec"]["taint"]["timeAdded"] == LONG_AGO) is is_kept, change


async def test_slices_are_selected_by_their_pool(send: Send) -> None:
    slices = "/apis/resource.k8s.io/v1/resourceslices"
    for name in "ab":
        spec = {"driver": "gpu.test", "allNodes": True, "pool": {"name": name, "resourceSliceCount": 1}}
        await send("POST", slices, {"metadata": {"name": name}, "spec": spec})
    _, found = await send("GET", f"{slices}?fieldSelector=spec.pool.name=b")
    assert [item["metadata"]["name"] for item in found["items"]] == ["b"]


async def test_a_set_of_objects_in_a_schema_causes_a_warning(send: Send) -> None:
    item = {"type": "object", "x-kubernetes-map-type": "atomic"}
    schema = {"type": "object", "properties": {"a": {"type": "array", "x-kubernetes-list-type": "set", "items": item}}}
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    spec = {"group": "sea.test", "scope": "Cluster", "names": {"kind": "Boat", "plural": "boats"}}
    definition = {"metadata": {"name": "boats.sea.test"}, "spec": spec | {"versions": [version]}}
    _, created = await send("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
    (warning,) = created["warnings"]
    assert "x-kubernetes-list-type: set for items of type" in warning
