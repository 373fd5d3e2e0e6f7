"""A stored object has the same content as in kube-apiserver, in every served version and encoding."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random

import pytest
import yaml
from support.envtest import ControlPlane, reference_plane
from support.random_objects import random_autoscaler, random_json
from support.seeds import chosen_seeds
from support.waiting import until

from knarr.control.api.codec import from_envelope, to_json, yaml_documents
from knarr.protos.k8s.core_v1_pb2 import Event

pytestmark = [pytest.mark.needs("kube-apiserver"), pytest.mark.timeout(1200)]

V1, V2 = (f"/apis/autoscaling/{version}/namespaces/default/horizontalpodautoscalers" for version in ("v1", "v2"))
EVENTS = [f"/{group}/v1/namespaces/default/events" for group in ("api", "apis/events.k8s.io")]
MERGE = "application/merge-patch+json"
DECODERS = {
    "application/json": json.loads,
    "application/yaml": lambda body: yaml_documents(body.decode())[0],
    "application/vnd.kubernetes.protobuf": lambda body: to_json(from_envelope(body)),
}
ZERO_TARGET = 'object.target.value: Invalid value: "0"'
"""Kubernetes 1.34 refuses its own v1 form of an Object metric that has only an average value. Version 1.36 does not."""
LONG_SEEDS = chosen_seeds(range(40, 200))
SEEDS = pytest.mark.parametrize("seeds", [range(20, 40), pytest.param(LONG_SEEDS, marks=pytest.mark.long)])


@pytest.fixture(scope="module")
def planes(assets: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[ControlPlane]]:
    """knarr and kube-apiserver."""
    gates = "--feature-gates=HPAConfigurableTolerance=true"
    with ControlPlane(assets) as ours, reference_plane(assets, tmp_path_factory.mktemp("links"), gates) as theirs:
        until(lambda: theirs.request("GET", "/api/v1/namespaces/default")[0] == 200)
        yield [ours, theirs]


def content(obj: dict) -> dict:
    """Replace the metadata with the parsed annotations, because the rest differs between servers."""
    annotations = obj["metadata"].get("annotations", {})
    return obj | {"metadata": {name: json.loads(text) for name, text in annotations.items()}}


def compare(planes: list[ControlPlane], path: str) -> None:
    ours, theirs = planes
    expected = content(theirs.call("GET", path))
    with closing(ours.connect()) as connection:
        for media_type, decode in DECODERS.items():
            connection.request("GET", path, headers={"Accept": media_type})
            assert content(decode(connection.getresponse().read())) == expected, (path, media_type)


@SEEDS
def test_generated_autoscalers(planes: list[ControlPlane], seeds: range) -> None:
    for seed in seeds:
        scaler = random_autoscaler(Random(seed)) | {"metadata": {"name": f"s{seed}"}}
        for plane in planes:
            plane.call("POST", V2, scaler)
            plane.call("PUT", f"{V2}/s{seed}/status", scaler)
        for path in (V1, V2):
            compare(planes, f"{path}/s{seed}")

        exported = planes[1].call("GET", f"{V1}/s{seed}")
        exported["metadata"] = {"name": f"copy{seed}", "annotations": exported["metadata"]["annotations"]}
        planes[0].call("POST", V1, exported)
        if ZERO_TARGET in planes[1].request("POST", V1, exported)[1].get("message", ""):
            continue
        for plane in planes:
            plane.call("PUT", f"{V1}/copy{seed}/status", exported)
        compare(planes, f"{V2}/copy{seed}")


@SEEDS
def test_generated_events(planes: list[ControlPlane], seeds: range) -> None:
    for seed in seeds:
        event = random_json(Event, Random(seed)) | {"metadata": {"name": f"e{seed}"}}
        event.setdefault("involvedObject", {})["namespace"] = "default"
        if "eventTime" in event:
            event |= dict.fromkeys(("reportingComponent", "reportingInstance", "action", "reason"), "required")
        for plane in planes:
            plane.call("POST", EVENTS[0], event)
        for path in EVENTS:
            compare(planes, f"{path}/e{seed}")


def test_custom_objects_with_unusual_values(planes: list[ControlPlane]) -> None:
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    scale = {"specReplicasPath": ".spec.crew", "statusReplicasPath": ".status.crew"}
    version = {"name": "v1", "served": True, "storage": True, "schema": schema}
    versions = [version, version | {"name": "v2", "storage": False, "subresources": {"scale": scale}}]
    spec = {"group": "sea.example", "scope": "Cluster", "names": {"kind": "Boat", "plural": "boats"}}
    definition = {"metadata": {"name": "boats.sea.example"}, "spec": spec | {"versions": versions}}
    boats = "/apis/sea.example/v1/boats"
    crews = [(True, 201), (10**308, 201), (f" {10**400}", 201), (2 * 10**308, 400), ([-(10**400)], 400)]
    for plane in planes:
        plane.call("POST", "/apis/apiextensions.k8s.io/v1/customresourcedefinitions", definition)
        until(lambda plane=plane: plane.request("GET", boats)[0] == 200)
        for index, (crew, code) in enumerate(crews):
            boat = {"apiVersion": "sea.example/v1", "kind": "Boat", "metadata": {"name": f"b{index}"}}
            assert plane.request("POST", boats, boat | {"spec": {"crew": crew}})[0] == code, crew
    assert planes[0].call("GET", "/apis/sea.example/v2/boats/b0/scale")["spec"] == {}


@pytest.mark.needs("kubectl", "helm")
def test_kubectl_and_helm_manage_an_autoscaler_without_a_metric(planes: list[ControlPlane], tmp_path: Path) -> None:
    plane = planes[0]
    manifest = tmp_path / "templates/scaler.yaml"
    manifest.parent.mkdir()
    (tmp_path / "Chart.yaml").write_text("{apiVersion: v2, name: web, version: 1.0.0}")
    scaler = {"apiVersion": "autoscaling/v1", "kind": "HorizontalPodAutoscaler", "metadata": {"name": "web"}}
    target = {"apiVersion": "apps/v1", "kind": "Deployment", "name": "web"}

    def run(command: str) -> str:
        argv = [*command.split(), f"--kubeconfig={plane.write_kubeconfig()}"]
        return subprocess.check_output(argv, cwd=tmp_path, text=True)

    for apply, delete in (
        ("kubectl apply -f templates", "kubectl delete -f templates"),
        ("helm upgrade --install web .", "helm uninstall web"),
    ):
        for replicas in (2, 3):
            manifest.write_text(yaml.dump(scaler | {"spec": {"scaleTargetRef": target, "maxReplicas": replicas}}))
            run(apply)
            _, stored, _ = plane.request("PATCH", f"{V2}/web/status", {"status": {"currentMetrics": [{}]}}, MERGE)
            assert stored["spec"]["maxReplicas"] == replicas
        assert "cpu: <unknown>/80%" in run("kubectl get hpa.v1.autoscaling --field-selector=metadata.name=web")
        run(delete)
        assert plane.request("GET", f"{V2}/web")[0] == 404
