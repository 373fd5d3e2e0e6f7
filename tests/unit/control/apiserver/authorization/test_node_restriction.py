"""Which objects a node may write. Source: Kubernetes' reference "Admission Control", NodeRestriction."""

import pytest
from support.watch_caches import NODE, feed_of, make

from knarr.control.api import meta
from knarr.control.api.errors import Forbidden
from knarr.control.api.kinds import by_message
from knarr.control.api.security.nodecertificates import CLIENT, SERVING, generate_key, request_for
from knarr.control.apiserver.admission.noderestriction import audiences_for, is_reserved, restrict_node
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.requests.request import Request

MIRROR = {"kubernetes.io/config.mirror": "x"}
OWNER = {"apiVersion": "v1", "kind": "Node", "name": "n1", "uid": "uid-n1", "controller": True}
SELECTED = "volume.kubernetes.io/selected-node"
CLUSTER = feed_of(
    make("nodes", "n1"),
    make("persistentvolumeclaims", "a/here", annotations={SELECTED: "n1"}),
    make("persistentvolumeclaims", "a/there", annotations={SELECTED: "n2"}),
)


def may_write(new, old=None, subresource="", user=NODE):
    """Whether the user may create ``new``, replace ``old`` with it, or delete ``old`` if ``new`` is None."""
    verb, obj = ("delete", old) if new is None else ("create" if old is None else "update", new)
    metadata = obj.metadata
    try:
        restrict_node(
            Request(verb, by_message(obj), metadata.namespace, metadata.name, user, new, old, subresource), CLUSTER
        )
    except Forbidden:
        return False
    return True


def pod(node="n1", spec="", status="", **metadata):
    return make("pods", "a/web", f"spec: {{nodeName: {node}, {spec}}}, status: {{{status}}}", **metadata)


def volume(node="n1", claim="here", uid="", phase="", provisioner="knarr.io/node-disk", source="local"):
    term = f"{{matchExpressions: [{{key: kubernetes.io/hostname, operator: In, values: [{node}]}}]}}"
    body = f"""spec: {{{source}: {{path: /v}}, claimRef: {{namespace: a, name: {claim}, uid: {uid or f"uid-{claim}"}}},
        nodeAffinity: {{required: {{nodeSelectorTerms: [{term}]}}}}}}, status: {{phase: '{phase}'}}"""
    return make("persistentvolumes", "v", body, annotations={"pv.kubernetes.io/provisioned-by": provisioner})


@pytest.mark.parametrize(
    ("plural", "own", "others"),
    [
        ("nodes", "n1", ["n2"]),
        ("csinodes", "n1", ["n2"]),
        ("leases", "kube-node-lease/n1", ["kube-node-lease/n2", "kube-system/n1", "kube-system/kube-scheduler"]),
    ],
)
def test_a_node_writes_only_the_objects_with_its_name(plural, own, others):
    assert may_write(make(plural, own))
    assert not any(may_write(make(plural, key)) for key in others)
    assert may_write(make(plural, others[0]), user=User("system:node:n1", ("people",)))


def test_a_node_cannot_change_what_keeps_pods_away_from_it():
    tainted = "spec: {taints: [{key: untrusted}]}"
    labeled = {"node-restriction.kubernetes.io/safe": "no"}
    old = make("nodes", "n1", tainted, labels=labeled)
    assert may_write(make("nodes", "n1", tainted))
    assert may_write(make("nodes", "n1", tainted, labels=labeled | {"disk": "ssd"}), old)
    assert not may_write(old)
    assert not may_write(None, old)
    assert not may_write(None, make("nodes", "n1", "status: {nodeInfo: {kubeletVersion: v1.36.0-knarr}}"))
    assert not may_write(make("nodes", "n1", labels=labeled), old)
    assert not may_write(make("nodes", "n1", tainted), old)
    assert not may_write(make("nodes", "n1", tainted, labels=dict.fromkeys(labeled, "yes")), old)
    assert not may_write(make("nodes", "n1", tainted, labels=labeled, ownerReferences=[OWNER]), old)


def test_the_labels_of_kubernetes_are_reserved_except_for_those_of_the_kubelet():
    reserved = ["node-role.kubernetes.io/control-plane", "kubernetes.io/role", "k8s.io/x", "xnode.kubernetes.io/x"]
    free = ["kubernetes.io/hostname", "node.kubernetes.io/x", "a.kubelet.kubernetes.io/x", "notk8s.io/x", "disk"]
    assert [*filter(is_reserved, reserved + free)] == reserved


def test_a_node_cannot_remove_the_annotation_that_restricts_it():
    annotation = "knarr.dev/returned"
    status = "status: {nodeInfo: {kubeletVersion: v1.36.0-knarr}}"
    new = make("nodes", "n1", status)
    assert may_write(new, make("nodes", "n1", status, annotations={annotation: "true"}))
    assert [*new.metadata.annotations] == [annotation]


def test_a_node_changes_only_the_status_of_its_own_pods():
    assert may_write(pod(status="phase: Running"), pod(), "status") and may_write(None, pod())
    assert not may_write(pod("n2"), pod("n2"), "status")
    assert not may_write(pod(), pod("n2"), "status")
    assert not may_write(None, pod("n2"))
    assert not may_write(pod(), pod())
    assert not may_write(pod(labels={"app": "db"}), pod(), "status")
    assert not may_write(pod(), pod(annotations=MIRROR), "status")
    assert not may_write(pod(status="extendedResourceClaimStatus: {resourceClaimName: theirs}"), pod(), "status")


@pytest.mark.parametrize(
    "changes",
    [
        {"node": "n2"},
        {"annotations": {}},
        {"ownerReferences": []},
        {"ownerReferences": [OWNER | {"uid": "earlier"}]},
        {"ownerReferences": [OWNER | {"controller": False}]},
        {"ownerReferences": [OWNER | {"blockOwnerDeletion": True}]},
        {"ownerReferences": [OWNER, OWNER | {"kind": "ReplicaSet"}]},
        {"spec": "serviceAccountName: boss"},
        {"spec": "containers: [{envFrom: [{secretRef: {name: s}}]}]"},
        {"spec": "initContainers: [{env: [{name: A, valueFrom: {configMapKeyRef: {name: c}}}]}]"},
        {"spec": "volumes: [{persistentVolumeClaim: {claimName: data}}]"},
        {"spec": "volumes: [{projected: {sources: [{serviceAccountToken: {path: t}}]}}]"},
        {"spec": "volumes: [{csi: {driver: secrets.example}}]"},
        {"spec": "resourceClaims: [{name: gpu}]"},
    ],
)
def test_a_node_creates_only_mirror_pods_that_refer_to_nothing(changes):
    mirror = {"annotations": MIRROR, "ownerReferences": [OWNER]}
    assert may_write(pod(**mirror))
    assert not may_write(pod(**mirror | changes))


def test_a_node_reports_only_the_size_of_a_claim():
    old = make("persistentvolumeclaims", "a/here")
    grown = make("persistentvolumeclaims", "a/here", "status: {capacity: {storage: 2Gi}}")
    assert may_write(grown, old, "status")
    assert not may_write(grown, old)
    assert not may_write(make("persistentvolumeclaims", "a/here", "status: {phase: Lost}"), old, "status")


@pytest.mark.parametrize(
    "changes",
    [
        {"node": "n2"},
        {"provisioner": "nfs"},
        {"source": "hostPath"},
        {"claim": "there"},
        {"claim": "x"},
        {"uid": "old"},
    ],
)
def test_a_node_creates_volumes_only_on_its_disk_for_claims_assigned_to_it(changes):
    assert may_write(volume())
    assert not may_write(volume(**changes))


def test_a_node_deletes_only_its_own_released_volumes():
    released = volume(phase="Released")
    assert may_write(None, released)
    assert not may_write(None, volume(phase="Bound"))
    assert not may_write(None, volume("n2", phase="Released"))
    assert not may_write(meta.copy_of(released), released)


def test_a_node_writes_only_its_own_resource_slices():
    own, other = (make("resourceslices", "gpus", f"spec: {{nodeName: {node}}}") for node in ("n1", "n2"))
    assert may_write(own) and may_write(None, own)
    assert not any((may_write(other), may_write(own, other), may_write(other, own), may_write(None, other)))


@pytest.mark.parametrize("signer", [CLIENT, SERVING])
def test_a_node_requests_certificates_only_in_its_own_name(signer):
    key = generate_key()
    assert [may_write(request_for(node, signer, key)) for node in ("n1", "n2")] == [True, False]


def test_a_pod_gets_the_audiences_of_its_own_tokens_and_storage_drivers():
    def user_of(namespace, claim, driver):
        source = f"claimRef: {{namespace: {namespace}, name: {claim}}}, csi: {{driver: {driver}}}"
        mount = f"{{persistentVolumeClaim: {{claimName: {claim}}}}}"
        token = f"{{projected: {{sources: [{{serviceAccountToken: {{audience: vault-{driver}}}}}]}}}}"
        return [
            make("pods", f"{namespace}/{driver}", f"spec: {{nodeName: n1, volumes: [{mount}, {token}]}}"),
            make("persistentvolumeclaims", f"{namespace}/{claim}", f"spec: {{volumeName: {driver}}}"),
            make("persistentvolumes", driver, f"spec: {{{source}}}"),
            make("csidrivers", driver, f"spec: {{tokenRequests: [{{audience: {driver}}}]}}"),
        ]

    own = user_of("a", "data", "disks")
    feed = feed_of(*own, *user_of("a", "other", "tapes"), *user_of("b", "data", "drums"))
    assert audiences_for(own[0], feed) == {"vault-disks", "disks"}
