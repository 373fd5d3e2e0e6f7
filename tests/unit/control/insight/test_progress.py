"""The normal steps of a start, a rollout and a deletion are no problems, until they are overdue."""

import json
from collections.abc import Callable
from typing import Any

import pytest
from support.broken_manifests import ingress, manifest, service

from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.overview import overview
from knarr.control.insight.progress import WAITING
from knarr.control.insight.why import why
from knarr.protos.knarr import insight_pb2 as pb
from knarr.protos.knarr.node_pb2 import ProbeResponse, Socket

NOW = "2023-11-14T22:13:20Z"
LABELS = {"app": "web"}
READY = [{"type": "Ready", "status": "True", "lastTransitionTime": NOW}]
RUNNING = {"running": {"startedAt": NOW}}
LISTENING = [Socket(protocol="TCP", address="0.0.0.0", port=8080)]
NODE = manifest("Node", "a", namespace="", status={"conditions": READY})
Explain = Callable[..., pb.WhyResponse]


def new(obj: dict[str, Any], owner: str = "", **metadata: Any) -> dict[str, Any]:
    """The object as if it had just been created. Its UID is its kind."""
    owners = [{"kind": owner, "name": "web", "uid": owner, "controller": True}] if owner else []
    own = {"uid": obj["kind"], "creationTimestamp": NOW, "labels": LABELS, "ownerReferences": owners}
    return obj | {"metadata": obj["metadata"] | own | metadata}


def app(annotations: Any = None, **fields: Any) -> list[dict[str, Any]]:
    template = {"metadata": {"labels": LABELS}, "spec": {"containers": [{"name": "main", "image": "app:1"}]}}
    spec = {"selector": {"matchLabels": LABELS}, "template": template}
    return [
        new(manifest("Deployment", "web", "apps/v1", spec=spec | fields), annotations=annotations or {}),
        new(manifest("ReplicaSet", "web", "apps/v1", spec=spec), "Deployment"),
        new(service("web", "web", 8080)),
        new(ingress("web", "web", 80, ingressClassName="knarr"))
        | {"status": {"loadBalancer": {"ingress": [{"ip": "10.98.0.1"}]}}},
        manifest("IngressClass", "knarr", "networking.k8s.io/v1", "", spec={"controller": "knarr.dev/ingress"}),
    ]


def pod(state: Any, is_ready: bool = False, port: int = 8080, **metadata: Any) -> dict[str, Any]:
    container = {"name": "main", "image": "app:1", "readinessProbe": {"tcpSocket": {"port": port}}}
    statuses = [{"name": "main", "ready": is_ready, "state": state}]
    status = {"phase": "Running", "podIP": "10.0.0.1", "containerStatuses": statuses, "conditions": READY * is_ready}
    spec = {"nodeName": "a", "containers": [container]}
    return new(manifest("Pod", "web-1", spec=spec, status=status), "ReplicaSet", **metadata)


@pytest.fixture
def explain(make_world: Callable[..., ClusterView]) -> Explain:
    """Explain one object or all, some seconds after ``NOW``. ``results`` are the responses of the node by topic."""

    def run(objects: list[Any], after_s: float, name: str = "", **results: Any) -> pb.WhyResponse:
        world = make_world("\n---\n".join(map(json.dumps, [NODE, *objects])))
        world.now += after_s
        plural, _, key = name.partition("/")
        while True:
            response = why(world.get(plural, f"default/{key}"), world) if name else overview(world, "default")
            if world.questions.keys() <= world.responses.keys():
                return response
            world.responses |= {query: results.get(query.topic) for query in world.questions}

    return run


STEPS = {
    "no pod yet": (app(), {}),
    "no workload yet": (app()[2:], {}),
    "no backend yet": (app()[3:], {}),
    "creating": ([*app(), pod({"waiting": {"reason": "ContainerCreating"}})], {}),
    "not ready yet": ([*app(), pod(RUNNING)], {"sockets": []}),
    "not listening yet": ([*app(), pod(RUNNING, True)], {"sockets": []}),
    "unknown to the proxy": (
        [*app(), pod(RUNNING, True)],
        {
            "sockets": LISTENING,
            "probe": ProbeResponse(protocol="http", status=200),
            "listener": ProbeResponse(error="refused"),
        },
    ),
    "recreating": ([*app(strategy={"type": "Recreate"}), pod(RUNNING, True, deletionTimestamp=NOW)], {}),
}


@pytest.mark.parametrize("step", STEPS)
def test_a_normal_step_is_a_problem_only_when_it_is_overdue(explain: Explain, step: str) -> None:
    objects, results = STEPS[step]
    early, late = (explain(objects, after_s, **results) for after_s in (1, 90))
    assert early.is_progressing and not early.is_problem and "still starting" in early.summary
    assert late.is_problem and not late.is_progressing


@pytest.mark.parametrize(
    "broken",
    [pod({"waiting": {"reason": "ErrImagePull"}}), pod({"terminated": {"exitCode": 1}}), pod(RUNNING, port=81)],
)
def test_a_failure_is_a_problem_at_once(explain: Explain, broken: Any) -> None:
    response = explain([*app(), broken], 1, sockets=LISTENING)
    assert {problem.object.kind for problem in response.problems} == {"Deployment", "Service", "Ingress"}


@pytest.mark.parametrize("name", ["deployments/web", "services/web", "ingresses/web"])
def test_a_held_workload_names_what_it_waits_for(explain: Explain, name: str) -> None:
    annotations = {WAITING: "waiting for ledger to be healthy"}
    response = explain(app(annotations, paused=True), 900, name)
    assert "waiting for ledger" in response.summary and not response.is_problem and "resume" not in str(response)
    assert explain(app(annotations), 900, name).is_problem, "a user has resumed it"
    assert explain(app(paused=True), 900, name).is_problem, "a user has paused it"


@pytest.mark.parametrize("name", ["pods/db", "persistentvolumeclaims/data"])
@pytest.mark.parametrize("mode", ["WaitForFirstConsumer", "Immediate"])
def test_a_claim_waits_in_vain_for_a_pod_that_bypasses_the_scheduler(explain: Explain, name: str, mode: str) -> None:
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    objects = [
        manifest("StorageClass", "local", "storage.k8s.io/v1", "", provisioner="a.test/disk", volumeBindingMode=mode),
        manifest("PersistentVolumeClaim", "data", spec={"storageClassName": "local"}),
        manifest("Pod", "db", spec={"nodeName": "a", "containers": [{"name": "db"}], "volumes": volumes}),
    ]
    assert ("nodeName bypasses" in explain(objects, 1, name).summary) == (mode == "WaitForFirstConsumer")


@pytest.mark.parametrize(
    ("owner", "age_s", "is_problem"), [("ReplicaSet", 1, False), ("ReplicaSet", 30, True), ("", 1, True)]
)
def test_a_deleted_claim_waits_for_the_garbage_collector_to_delete_its_pod(explain, owner, age_s, is_problem) -> None:
    volumes = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]
    claim = new(manifest("PersistentVolumeClaim", "data"), deletionTimestamp=NOW, finalizers=["a.test/protection"])
    user = new(manifest("Pod", "db", spec={"containers": [{"name": "db"}], "volumes": volumes}), owner)
    assert explain([claim, user], age_s, "persistentvolumeclaims/data").is_problem == is_problem


def test_a_probe_command_that_is_still_refused_is_told_the_open_ports(explain: Explain) -> None:
    unready = pod(RUNNING)
    unready["spec"]["containers"][0]["readinessProbe"] = {"exec": {"command": ["wget", "localhost"]}}
    message = "Readiness probe failed: wget: Connection refused"
    event = manifest("Event", "probe", reason="Unhealthy", message=message, involvedObject={"uid": "Pod"})
    assert "(the program listens on 8080)" in explain([unready, event], 90, "pods/web-1", sockets=LISTENING).summary
