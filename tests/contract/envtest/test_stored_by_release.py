"""Objects that a release has stored, and that the current rules refuse, can still be read, changed and deleted."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from support import releases
from support.envtest import ControlPlane
from support.known_differences import leaves
from support.waiting import until

pytestmark = pytest.mark.timeout(600)  # a test may first have to build its release

APPLY = "application/apply-patch+yaml"
MERGE = "application/merge-patch+json"
DEFINITION = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions/boats.sea.example"
BOAT = "/apis/sea.example/v1/boats/old"
POD = "/api/v1/namespaces/default/pods/old"
SCALER = "/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers/old"
BINDING = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicybindings/old"
POLICY = "/apis/admissionregistration.k8s.io/v1/validatingadmissionpolicies/old"
MANIFESTS = """
- apiVersion: apiextensions.k8s.io/v1
  kind: CustomResourceDefinition
  metadata: {name: boats.sea.example}
  spec:
    group: sea.example
    scope: Cluster
    names: {kind: Boat, plural: boats}
    versions:
    - name: v1
      served: true
      storage: true
      schema:
        openAPIV3Schema:
          type: object
          properties:
            crew:
              type: integer
              x-kubernetes-validations: [{rule: self < 9, messageExpression: "'too many: ' + string(self)"}]
            oars: {type: integer, x-kubernetes-validations: [{rule: "cel.bind(n, self, n % 2 == 0)", message: odd}]}
            cargo: {type: object, x-kubernetes-embedded-resource: true, x-kubernetes-preserve-unknown-fields: true}
            log: {type: object, x-kubernetes-preserve-unknown-fields: true}
- apiVersion: sea.example/v1
  kind: Boat
  metadata: {name: old}
  crew: 2
  cargo: {apiVersion: v1, kind: Crate, metadata: {labels: {no good: a}}}
  log: {monday: {wind: 3}, tuesday: {wind: 4}}
- apiVersion: v1
  kind: Pod
  metadata: {name: old}
  spec:
    os: {name: windows}
    securityContext: {runAsUser: 1}
    volumes: [{name: work, emptyDir: {}}]
    containers:
    - name: app
      image: app
      lifecycle: {stopSignal: SIGTERM}
      resources: {requests: {cpu: 100u}}
      env: [{name: A, valueFrom: {fileKeyRef: {volumeName: work, path: env, key: A}}}]
- apiVersion: autoscaling/v2
  kind: HorizontalPodAutoscaler
  metadata: {name: old}
  spec: {maxReplicas: 2, scaleTargetRef: {kind: Deployment, name: api}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicyBinding
  metadata: {name: old}
  spec: {policyName: old, validationActions: [Deny], paramRef: {name: a/b, parameterNotFoundAction: Allow}}
- apiVersion: admissionregistration.k8s.io/v1
  kind: ValidatingAdmissionPolicy
  metadata: {name: old}
  spec:
    matchConstraints:
      resourceRules: [{operations: [UPDATE], apiGroups: [sea.example], apiVersions: [v1], resources: [boats]}]
    validations: [{expression: "cel.bind(n, object.crew, n != 7)", message: unlucky}]
"""
OBJECTS = dict(zip((DEFINITION, BOAT, POD, SCALER, BINDING, POLICY), yaml.safe_load(MANIFESTS), strict=True))


def apply(plane: ControlPlane, path: str, obj: dict, manager: str = "owner") -> tuple[int, dict]:
    return plane.request("PATCH", f"{path}?fieldManager={manager}", obj, APPLY)[:2]


def assets_of(commit: str, directory: Path) -> tuple[Path, dict[str, str]]:
    """Return the envtest programs of a release, and the environment variables that they need."""
    variables = {"PYTHONPATH": str(releases.unpack(commit, directory)), "XDG_CACHE_HOME": str(directory)}
    argv = [sys.executable, "-m", "knarr.ctl", "envtest"]
    return Path(subprocess.check_output(argv, env=os.environ | variables, cwd=directory, text=True).strip()), variables


@pytest.fixture
def upgraded(assets: Path, tmp_path: Path) -> Iterator[ControlPlane]:
    """The current API server, on the store in which that of the release has applied the objects."""
    released, variables = assets_of(releases.WITH_SNAPSHOTS, tmp_path)
    with ControlPlane(released, **variables) as old:
        for path, obj in OBJECTS.items():
            until(lambda path=path: old.request("GET", path.rpartition("/")[0])[0] == 200, path)
            assert apply(old, path, obj)[0] == 201, path
        assert old.request("PATCH", f"{SCALER}/status", {"status": {"currentMetrics": [{}]}}, MERGE)[0] == 200
        huge = OBJECTS[BOAT] | {"metadata": {"name": "huge"}, "log": {"wind": 10**400}}
        old.call("POST", BOAT.removesuffix("/old"), huge)
        with ControlPlane(assets, f"--etcd-servers={old.store}") as new:
            yield new


def test_objects_of_a_release_stay_usable(upgraded: ControlPlane) -> None:
    assert len(upgraded.call("GET", "/apis/autoscaling/v1/horizontalpodautoscalers")["items"]) == 1
    assert upgraded.call("GET", BOAT.replace("old", "huge"))["log"] == {"wind": sys.float_info.max}
    for path, obj in OBJECTS.items():
        assert upgraded.request("POST", path.rpartition("/")[0], obj)[0] == 422, path
        stored = upgraded.call("GET", path)
        code, labeled, _ = upgraded.request("PATCH", path, {"metadata": {"labels": {"a": "b"}}}, MERGE)
        assert code == 200 and labeled.get("spec") == stored.get("spec"), labeled
        if path == BINDING:  # the release has recorded the members of this reference, which is now atomic
            assert (
                apply(
                    upgraded,
                    path,
                    obj | {"spec": {"paramRef": {"name": "c", "parameterNotFoundAction": "Deny"}}},
                    "rival",
                )[0]
                == 409
            )
        if path != BOAT:
            code, applied = apply(upgraded, path, obj)
            assert code == 200 and applied["spec"] == stored["spec"], applied

    boat = OBJECTS[BOAT]
    assert apply(upgraded, BOAT, boat | {"log": {"monday": {"wind": 9}}}, "rival")[0] == 409
    assert "3: odd" in apply(upgraded, BOAT, boat | {"oars": 3})[1]["message"]
    assert "unlucky" in apply(upgraded, BOAT, boat | {"crew": 7})[1]["message"]
    assert "too many: 10" in apply(upgraded, BOAT, boat | {"crew": 10})[1]["message"]
    assert apply(upgraded, BOAT, boat | {"crew": 3, "log": {"monday": {"wind": 5}}})[1]["log"] == {
        "monday": {"wind": 5}
    }

    added = {"name": "v2", "served": True, "storage": False, "schema": {"openAPIV3Schema": {"type": "object"}}}
    versions = [*OBJECTS[DEFINITION]["spec"]["versions"], added]
    assert upgraded.request("PATCH", DEFINITION, {"spec": {"versions": versions}}, MERGE)[0] == 200

    for path in reversed(OBJECTS):
        upgraded.call("DELETE", path)
        until(lambda path=path: upgraded.request("GET", path)[0] == 404, path)


CHANGED_IN_1_37 = yaml.safe_load("""
/apis/resource.k8s.io/v1/resourceslices:  # a removed field
  spec:
    driver: cpu.example
    nodeName: a
    pool: {name: a, resourceSliceCount: 1}
    devices: [{name: core, nodeAllocatableResourceMappings: {cpu: {allocationMultiplier: "2"}}}]
/api/v1/namespaces/default/pods:  # a removed field of the status, and another QoS class
  spec:
    resources: {}
    resourceClaims: [{name: cores, resourceClaimName: cores}]
    containers: [{name: app, image: app, resources: {requests: {cpu: "1"}}}]
  status:
    nodeAllocatableResourceClaimStatuses: [{resourceClaimName: cores, containers: [app], resources: {cpu: "2"}}]
/apis/apps/v1/namespaces/default/statefulsets:  # a new default, and a volume that is now invalid
  spec:
    selector: {matchLabels: {app: db}}
    template:
      metadata: {labels: {app: db}}
      spec: {containers: [{name: app, image: app}], volumes: [{name: model, image: {}}]}
/apis/storage.k8s.io/v1/csidrivers:  # a new default
  spec: {}
/apis/autoscaling/v2/namespaces/default/horizontalpodautoscalers:  # no generation
  spec: {maxReplicas: 2, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: api}}
""")


def test_objects_of_kubernetes_1_36_open_unchanged(assets: Path, tmp_path: Path) -> None:
    released, variables = assets_of(releases.WITH_KUBERNETES_1_36, tmp_path)
    with ControlPlane(released, "--feature-gates=DRANodeAllocatableResources=true", **variables) as old:
        stored = {}
        for collection, obj in CHANGED_IN_1_37.items():
            path = f"{collection}/old"
            old.call("POST", collection, obj | {"metadata": {"name": "old"}})
            if "status" in obj:
                assert old.request("PATCH", f"{path}/status", {"status": obj["status"]}, MERGE)[0] == 200
            stored[path] = old.call("GET", path)
            assert leaves(stored[path]) >= leaves(obj) - {".spec={}", ".spec.template.spec.volumes.0.image={}"}
        assert old.call("GET", "/version")["minor"] == "36"

        with ControlPlane(assets, f"--etcd-servers={old.store}") as new:
            for path, obj in stored.items():
                assert new.call("GET", path) == obj
                code, labeled, _ = new.request("PATCH", path, {"metadata": {"labels": {"a": "b"}}}, MERGE)
                assert code == 200, labeled
                assert leaves(labeled) >= leaves(obj | {"metadata": labeled["metadata"]})


ACCEPTED_BY_0_9 = yaml.safe_load("""
/api/v1/namespaces/default/pods:  # a new pod would get pod-level limits, and be Guaranteed
  spec:
    resources: {requests: {cpu: "1", memory: 1Gi}}
    containers: [{name: app, image: app, resources: {limits: {cpu: "1", memory: 1Gi}}}]
/apis/resource.k8s.io/v1/resourceslices:  # an impossible range
  spec:
    driver: cpu.example
    nodeName: a
    pool: {name: a, resourceSliceCount: 1}
    devices:
    - name: core
      allowMultipleAllocations: true
      capacity: {cpu: {value: "4", requestPolicy: {validRange: {min: "9"}}}}
/apis/admissionregistration.k8s.io/v1/validatingwebhookconfigurations:  # a reserved name
  metadata: {name: old.static.k8s.io}
/api/v1/nodes:  # unsorted features
  status: {declaredFeatures: [B, A]}
""")


def test_objects_of_0_9_open_unchanged_and_a_pod_keeps_its_qos_class(assets: Path, tmp_path: Path) -> None:
    released, variables = assets_of(releases.BEFORE_DERIVED_LIMITS, tmp_path)
    with ControlPlane(released, **variables) as old:
        stored = {}
        for collection, obj in ACCEPTED_BY_0_9.items():
            created = old.call("POST", collection, {"metadata": {"name": "old"}} | obj)
            stored[f"{collection}/{created['metadata']['name']}"] = created

        with ControlPlane(assets, f"--etcd-servers={old.store}") as new:
            for path, obj in stored.items():
                assert new.call("GET", path) == obj
                code, labeled, _ = new.request("PATCH", path, {"metadata": {"labels": {"a": "b"}}}, MERGE)
                assert code == 200 and labeled | {"metadata": obj["metadata"]} == obj, labeled

            pods = POD.removesuffix("/old")
            assert new.call("POST", pods, ACCEPTED_BY_0_9[pods] | {"metadata": {"name": "new"}})["status"] == {
                "phase": "Pending",
                "qosClass": "Guaranteed",
            }
            larger = {"spec": {"resources": {"requests": {"cpu": "2"}}}}
            code, resized, _ = new.request("PATCH", f"{POD}/resize", larger, MERGE)
            assert code == 200, resized
            assert resized["spec"]["resources"] == {"requests": {"cpu": "2", "memory": "1Gi"}}
            assert resized["status"]["qosClass"] == "Burstable"
