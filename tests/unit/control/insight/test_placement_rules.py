"""A pod that cannot be placed gets the rule that keeps it off a node, and the labels concerned."""

import pytest

from knarr.control.insight.why import why

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
DISK = "{matchExpressions: [{key: zone, operator: Exists}, {key: disk, operator: In, values: [nvme]}]}"
NAME = "{matchFields: [{key: metadata.name, operator: In, values: [n9]}]}"
CLAIM = "volumes: [{name: data, persistentVolumeClaim: {claimName: data}}]"


def pod(name, spec):
    metadata = f"{{name: {name}, labels: {{app: {name}}}}}"
    return f"{{apiVersion: v1, kind: Pod, metadata: {metadata}, spec: {{containers: [{{name: main}}], {spec}}}}}"


def node_affinity(terms):
    return f"affinity: {{nodeAffinity: {{{REQUIRED}: {{nodeSelectorTerms: [{terms}]}}}}}}"


def pod_affinity(kind, app, key="zone"):
    term = f"{{topologyKey: {key}, labelSelector: {{matchLabels: {{app: {app}}}}}}}"
    return f"affinity: {{{kind}: {{{REQUIRED}: [{term}]}}}}"


def spread(key, more=""):
    rule = f"topologyKey: {key}, maxSkew: 1, whenUnsatisfiable: DoNotSchedule, {more}"
    selector = "{matchExpressions: [{key: app, operator: In, values: [web, db]}]}"
    return f"topologySpreadConstraints: [{{{rule} labelSelector: {selector}}}]"


def volume(spec="", labels=""):
    spec += "storageClassName: slow, accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}"
    metadata = f"{{name: pv, labels: {{{labels}}}}}"
    status = "{phase: Available}"
    return f"{{apiVersion: v1, kind: PersistentVolume, metadata: {metadata}, spec: {{{spec}}}, status: {status}}}"


def claim(is_bound, mode="ReadWriteOnce"):
    spec = f"storageClassName: slow, accessModes: [{mode}], resources: {{requests: {{storage: 1Gi}}}}"
    annotations = "pv.kubernetes.io/bind-completed: 'yes'" * is_bound
    metadata = f"{{name: data, annotations: {{{annotations}}}}}"
    spec += ", volumeName: pv" * is_bound
    return f"{{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {metadata}, spec: {{{spec}}}}}"


def storage_class(fields="provisioner: kubernetes.io/no-provisioner"):
    fields += ", volumeBindingMode: WaitForFirstConsumer"
    return f"{{apiVersion: storage.k8s.io/v1, kind: StorageClass, metadata: {{name: slow}}, {fields}}}"


DB = pod("db", "nodeName: n1")
LOCAL = volume(f"nodeAffinity: {{required: {{nodeSelectorTerms: [{DISK}]}}}}, ")
RUNTIME = "{apiVersion: node.k8s.io/v1, kind: RuntimeClass, metadata: {name: vm}, scheduling: {nodeSelector: {kvm: a}}}"
ELSEWHERE = "provisioner: example.com/x, allowedTopologies: [{matchLabelExpressions: [{key: zone, values: [b]}]}]"
RULES = [
    (node_affinity(DISK), [], "node affinity, which requires disk=nvme (the node has disk=hdd)."),
    (node_affinity(f"{DISK}, {NAME}"), [], "disk=hdd), or metadata.name=n9 (the node has metadata.name=n1)."),
    (node_affinity("{matchExpressions: [{key: disk, operator: DoesNotExist}]}"), [], "requires no label disk"),
    (node_affinity("{}"), [], "an empty term"),
    (f"nodeSelector: {{gpu: a}}, {node_affinity(DISK)}", [], "nodeSelector requires. It also does not match"),
    ("runtimeClassName: vm, nodeSelector: {kvm: a}", [RUNTIME], "kvm=a, which the pod's RuntimeClass vm requires"),
    (pod_affinity("podAffinity", "db"), [], "a pod with app=db in namespace default: none runs on a node with zone=a"),
    (pod_affinity("podAffinity", "db", "rack"), [DB], "lacks the label rack, which is the topologyKey"),
    (pod_affinity("podAntiAffinity", "db"), [DB], "pods with app=db: pod default/db runs on a node with zone=a"),
    (
        "",
        [pod("db", "nodeName: n1, " + pod_affinity("podAntiAffinity", "web"))],
        "anti-affinity of pod default/db, which keeps pods with app=web off the nodes with zone=a",
    ),
    (spread("rack"), [], "lacks the label rack, which is the topologyKey of the pod's topology spread"),
    (spread("zone", "minDomains: 2,"), [DB], "zone=a have 1 pod with app in (db,web), and minDomains is 2"),
    (CLAIM, [claim(True), LOCAL], "volume pv, whose node affinity requires disk=nvme"),
    (CLAIM, [claim(False), LOCAL, storage_class()], "volume pv, whose node affinity requires disk=nvme"),
    (CLAIM, [claim(False), storage_class()], "claim data: no free volume matches"),
    (CLAIM, [claim(False), storage_class(ELSEWHERE)], "allowedTopologies of storage class slow require zone=b"),
    (CLAIM, [claim(True), volume(labels="topology.kubernetes.io/zone: b")], "label topology.kubernetes.io/zone=b"),
    (
        CLAIM,
        [claim(True, "ReadWriteOncePod"), volume(), pod("db", f"nodeName: n1, {CLAIM}")],
        "pod default/db uses its ReadWriteOncePod claim default/data",
    ),
]


@pytest.mark.parametrize(("spec", "others", "words"), RULES, ids=[words for *_, words in RULES])
def test_the_summary_names_the_rule_and_the_label(make_world, node, spec, others, words):
    labels = "zone: a, disk: hdd, topology.kubernetes.io/zone: a"
    cluster = make_world("\n---\n".join([node("n1", labels), pod("web", spec), *others]))
    response = why(cluster.get("pods", "default/web"), cluster)
    assert response.is_problem
    assert words in response.summary
