"""Static pods: how the kubelet converts a manifest, and which manifests it rejects."""

from pathlib import Path

import pytest

from knarr.control.api.pods.staticpods import MIRROR, is_mirror, is_static
from knarr.control.api.serialization.decode import DecodeError
from knarr.control.kubelet.decisions.eviction.ranking import is_critical
from knarr.control.kubelet.manifests import BadManifest, manifests, static_pod
from knarr.control.kubelet.staticpods import mirror_of
from knarr.protos.k8s import core_v1_pb2 as core

POD = """
apiVersion: v1
kind: Pod
metadata: {name: web}
spec:
  containers: [{name: main, image: web:1}]
"""


def test_a_manifest_becomes_a_pod_of_this_node() -> None:
    pod = static_pod(POD, "/m/web.yaml", "n1")
    assert (pod.metadata.name, pod.metadata.namespace, pod.spec.nodeName) == ("web-n1", "default", "n1")
    assert pod.spec.restartPolicy == "Always" and pod.spec.terminationGracePeriodSeconds == 30
    assert is_static(pod) and not is_mirror(pod) and is_critical(pod)
    same = static_pod(POD, "/m/web.yaml", "n1")
    others = [static_pod(POD + "#", "/m/web.yaml", "n1"), static_pod(POD, "/m/b", "n1"), static_pod(POD, "/m/b", "n2")]
    assert same == pod and len({item.metadata.uid for item in (pod, *others)}) == 4


def test_the_mirror_belongs_to_the_node() -> None:
    pod = static_pod(POD, "/m/web.yaml", "n1")
    mirror = mirror_of(pod, core.Node(metadata={"name": "n1", "uid": "u"}))
    assert mirror.metadata.annotations[MIRROR] == pod.metadata.uid and not mirror.metadata.uid
    assert is_mirror(mirror) and not is_static(mirror)
    assert [owner.uid for owner in mirror.metadata.ownerReferences] == ["u"]


@pytest.mark.parametrize(
    ("text", "why"),
    [
        (POD + "---" + POD, "2 documents"),
        (POD.replace("{name: web}", "{}"), "metadata.name: Required value"),
        (POD.replace("kind: Pod", "kind: Service"), "Service"),
        (POD.replace("image: web:1", "image: ''"), r"spec.containers\[0\].image: Required value"),
        (POD + "  serviceAccountName: robot\n", "serviceaccount robot"),
        (POD + "  imagePullSecrets: [{name: login}]\n", "API objects: secret login"),
        (POD + "  volumes: [{name: v, persistentVolumeClaim: {claimName: data}}]\n", "persistentvolumeclaim data"),
    ],
)
def test_an_invalid_static_pod_manifest_is_rejected_with_the_reason(text: str, why: str) -> None:
    with pytest.raises((BadManifest, DecodeError), match=why):
        static_pod(text, "/m/web.yaml", "n1")


def test_hidden_files_and_directories_are_ignored(tmp_path: Path) -> None:
    for name in ("b.yaml", "a.json", ".b.yaml.swp"):
        (tmp_path / name).touch()
    (tmp_path / "old").mkdir()
    assert [path.name for path in manifests(tmp_path)] == ["a.json", "b.yaml"]
    assert [*manifests(tmp_path / "a.json")] == [tmp_path / "a.json"]
    assert [*manifests(tmp_path / "missing")] == []
