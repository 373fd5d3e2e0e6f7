"""Explanations of objects: the summary, the reasons behind it, and the next step."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from knarr.control.insight.cluster_view import ABSENT, ClusterView, NodeQuery
from knarr.control.insight.overview import overview
from knarr.control.insight.why import why
from knarr.protos.knarr import insight_pb2 as pb
from knarr.protos.knarr.node_pb2 import Caller, Socket

MakeView = Callable[..., ClusterView]

POD = """
---
apiVersion: v1
kind: Pod
metadata: {name: web-1, labels: {app: web}%s}
spec: {containers: [{name: main, image: a%s}]%s}
status: {%s}
"""


def pod(meta: str = "", container: str = "", spec: str = "", status: str = "") -> str:
    return POD % (meta, container, spec, status)


def flatten(reasons: Any) -> Iterator[str]:
    for reason in reasons:
        yield reason.text
        yield from flatten(reason.because)


def text_of(response: pb.WhyResponse) -> str:
    return "\n".join(
        [response.summary, *flatten(response.reasons), *(f"{s.command} # {s.purpose}" for s in response.next)]
    )


def explain(view: ClusterView, plural: str, name: str, **options: Any) -> pb.WhyResponse:
    obj = view.get(plural, name)
    assert obj is not None
    return why(obj, view, **options)


# -- scheduling -------------------------------------------------------------------------------------------------------


def test_a_pending_pod_gets_a_reason_for_each_node(make_world: MakeView, node: Callable[..., str]) -> None:
    taint = "taints: [{key: gpu, value: only, effect: NoSchedule}]"
    nodes = [node("n1"), node("n2", spec="unschedulable: true"), node("n3", spec=taint), node("n4")]
    used = pod(container=", resources: {requests: {memory: 3Gi}}", spec=", nodeName: n4").replace("web-1", "other")
    text = "---".join(nodes) + used + pod(container=", resources: {requests: {memory: 5Gi}}")
    response = explain(make_world(text), "pods", "default/web-1")
    assert response.is_problem
    assert text_of(response).splitlines()[:4] == [
        "Pod web-1 is pending: no node can run it. "
        "Node n1 has insufficient memory: the pod requests 5Gi, and 4Gi of 4Gi is free.",
        "Node n2 is unschedulable (cordoned).",
        "Node n3 has the taint gpu=only, which the pod does not tolerate.",
        "Node n4 has insufficient memory: the pod requests 5Gi, and 1Gi of 4Gi is free.",
    ]
    assert response.next[0].command.endswith("--requests=memory=1Gi -o yaml | ctl replace --force -f -")
    assert [(n.node, n.plugin) for n in response.nodes] == [
        ("n1", "NodeResourcesFit"),
        ("n2", "NodeUnschedulable"),
        ("n3", "TaintToleration"),
        ("n4", "NodeResourcesFit"),
    ]


@pytest.mark.parametrize(
    ("offered", "requested", "cause", "command"),
    [
        (0, 1, "Node n1 offers no GPU", "ctl doctor"),
        (1, 2, "Node n2 has insufficient nvidia.com/gpu: the pod requests 2, and the node has only 1.", "ctl get pod"),
        (1, 1, "and 0 of 1 is free. The rest is in use by default/other.", "ctl down && ctl up --gpu-shares=2"),
    ],
)
def test_a_pod_waits_for_a_gpu(
    make_world: MakeView, node: Callable[..., str], offered: int, requested: int, cause: str, command: str
) -> None:
    limits = ", resources: {limits: {nvidia.com/gpu: %d}, requests: {nvidia.com/gpu: %d}}"
    nodes = node("n1") + "---" + node("n2").replace("memory:", f"nvidia.com/gpu: {offered}, memory:")
    other = pod(container=limits % (1, 1), spec=", nodeName: n2").replace("web-1", "other")
    world = make_world(nodes + other + pod(container=limits % (requested, requested)))
    response = explain(world, "pods", "default/web-1")
    assert cause in response.summary
    assert response.next[0].command.startswith(command)


def test_the_label_that_is_missing_is_named(make_world: MakeView, node: Callable[..., str]) -> None:
    text = node("n1", "disk: hdd") + pod(spec=", nodeSelector: {disk: ssd}")
    response = explain(make_world(text), "pods", "default/web-1")
    assert response.summary.endswith("Node n1 lacks the label disk=ssd, which the pod's nodeSelector requires.")


def test_a_user_who_may_not_see_nodes_gets_the_summary_only(make_world: MakeView, node: Callable[..., str]) -> None:
    status = (
        "conditions: [{type: PodScheduled, status: 'False', message: '0/1 nodes are available: 1 Insufficient cpu.'}]"
    )
    view = make_world(node("secret-node") + pod(status=status), hidden=("nodes",))
    response = explain(view, "pods", "default/web-1")
    assert "0/1 nodes are available" in response.summary
    assert "secret-node" not in text_of(response)
    assert not response.nodes


def test_a_placement_is_explained_by_the_highest_score(make_world: MakeView, node: Callable[..., str]) -> None:
    ready = "phase: Running, podIP: 10.0.0.1, conditions: [{type: Ready, status: 'True'}]"
    busy = pod(container=", resources: {requests: {memory: 3Gi}}", spec=", nodeName: n1").replace("web-1", "busy")
    view = make_world(f"{node('n1')}---{node('n2')}" + busy + pod(spec=", nodeName: n2", status=ready))
    response = explain(view, "pods", "default/web-1", then=view)
    assert "It has the highest score of 2 nodes that fit." in text_of(response)
    assert [(n.node, n.is_chosen) for n in response.nodes] == [("n1", False), ("n2", True)]
    assert response.nodes[1].total > response.nodes[0].total
    assert "NodeResourcesFit" in [s.plugin for s in response.nodes[1].scores]


# -- containers -------------------------------------------------------------------------------------------------------

CRASH = (
    "phase: Running, containerStatuses: [{name: main, restartCount: 4, state: {waiting: {reason: CrashLoopBackOff}}, "
    "lastState: {terminated: {%s}}}]"
)


@pytest.mark.parametrize(
    ("status", "words"),
    [
        (CRASH % "exitCode: 137, reason: OOMKilled", "killed it, because it ran out of memory"),
        (CRASH % "exitCode: 0, reason: OOMKilled", "killed one of its processes, because"),
        (CRASH % "exitCode: 139", "SIGSEGV"),
        (CRASH % "exitCode: 127", "for a command that was not found"),
        (CRASH % "exitCode: 0", "restartPolicy requires it to run"),
        ("phase: Failed, reason: Evicted, message: 'The node was low on resource: memory.'", "was evicted"),
        ("phase: Succeeded", "has completed"),
        (
            "phase: Pending, containerStatuses: [{name: main, image: a, state: {waiting: {reason: ImagePullBackOff}}}]",
            "image a cannot be pulled from Docker Hub",
        ),
        (
            "phase: Running, containerStatuses: [{name: main, state: {running: {}}}]",
            "its readiness probe has not succeeded.",
        ),
    ],
)
def test_why_explains_the_state_of_a_container(
    make_world: MakeView, node: Callable[..., str], status: str, words: str
) -> None:
    response = explain(make_world(node("n1") + pod(spec=", nodeName: n1", status=status)), "pods", "default/web-1")
    assert words in text_of(response)


# -- services ---------------------------------------------------------------------------------------------------------

SERVICE = """
---
apiVersion: v1
kind: Service
metadata: {name: web}
spec: {selector: {%s}, ports: [{port: 80, targetPort: %s}]}
"""
READY = "phase: Running, podIP: 10.0.0.1, conditions: [{type: Ready, status: '%s'}]"


@pytest.mark.parametrize(
    ("selector", "port", "ready", "words"),
    [
        ("app: web", "8080", "True", "Service web sends requests to 1 pod."),
        ("app: web", "8080", "False", "Pod web-1 receives no requests: it is not ready."),
        ("app: web", "http", "True", "pod web-1 has no port named http."),
        ("app: api", "8080", "True", "The pods of its namespace have app=web."),
        ("app: webb", "8080", "True", "Service web requires app=webb (it has web)."),
    ],
)
def test_why_explains_a_service_without_endpoints(
    make_world: MakeView, selector: str, port: str, ready: str, words: str
) -> None:
    view = make_world(pod(status=READY % ready) + SERVICE % (selector, port))
    assert words in text_of(explain(view, "services", "default/web"))


# -- other kinds ------------------------------------------------------------------------------------------------------

OTHERS = """
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: data}
spec: {accessModes: [ReadWriteOnce], storageClassName: slow, resources: {requests: {storage: 5Gi}}}
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: slow}
provisioner: kubernetes.io/no-provisioner
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: small}
spec: {accessModes: [ReadWriteOnce], storageClassName: slow, capacity: {storage: 1Gi}, hostPath: {path: /x}}
---
apiVersion: v1
kind: Node
metadata: {name: lost}
status: {conditions: [{type: Ready, status: Unknown}]}
---
apiVersion: v1
kind: Namespace
metadata: {name: old, deletionTimestamp: "2023-11-14T22:00:00Z"}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: kept, namespace: old, finalizers: [example.com/keep]}
---
apiVersion: apps/v1
kind: Deployment
metadata: {name: web}
spec: {replicas: 2, paused: true, selector: {matchLabels: {app: web}}, template: {metadata: {labels: {app: web}}}}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
metadata: {name: auto}
spec: {maxReplicas: 3, scaleTargetRef: {apiVersion: apps/v1, kind: Deployment, name: web}}
status: {conditions: [{type: ScalingActive, status: "False", message: "missing request for cpu in container a"}]}
"""


@pytest.mark.parametrize(
    ("plural", "name", "words"),
    [
        ("persistentvolumeclaims", "default/data", "Volume small does not match: it is too small: 1Gi."),
        ("nodes", "lost", "its kubelet has stopped reporting"),
        ("namespaces", "old", "1 object with the finalizer example.com/keep"),
        ("deployments", "default/web", "Its rollout is paused"),
        ("horizontalpodautoscalers", "default/auto", "ctl set resources deployment/web --requests=cpu=100m"),
        ("storageclasses", "slow", "StorageClass slow reports no problems."),
    ],
)
def test_why_explains_the_problems_of_other_kinds(make_world: MakeView, plural: str, name: str, words: str) -> None:
    assert words in text_of(explain(make_world(OTHERS), plural, name, namespaced=["configmaps", "pods"]))


# -- node queries -----------------------------------------------------------------------------------------------------

RUNNING = READY % "True" + ", containerStatuses: [{name: main, ready: true, state: {running: {}}}]"
SOCKETS = NodeQuery("sockets", "default", "web-1", "main")
LOG = NodeQuery("log", "default", "web-1", "main")


@pytest.mark.parametrize(
    ("spec", "sockets", "words"),
    [
        ("", [("TCP", "::", 8080)], "Service web sends requests to 1 pod."),
        ("", None, "Service web sends requests to 1 pod."),
        (", hostNetwork: true", [("TCP", "0.0.0.0", 22)], "Service web sends requests to 1 pod."),
        ("", [("TCP", "0.0.0.0", 3000)], """"path":"/spec/ports/0/targetPort","value":3000"""),
        ("", [("TCP", "127.0.0.1", 8080)], "listens only on 127.0.0.1:8080"),
        ("", [("UDP", "0.0.0.0", 8080)], "listens on no TCP port"),
    ],
)
def test_a_service_is_checked_against_the_sockets_of_its_pods(
    make_world: MakeView, spec: str, sockets: Any, words: str
) -> None:
    view = make_world(pod(spec=spec, status=RUNNING) + SERVICE % ("app: web", "8080"))
    explain(view, "services", "default/web")
    assert spec or SOCKETS in view.questions
    view.responses[SOCKETS] = sockets and [Socket(protocol=p, address=a, port=n) for p, a, n in sockets]
    assert words in text_of(explain(view, "services", "default/web"))


def test_callers_are_named_only_by_pods_that_the_user_may_see(make_world: MakeView) -> None:
    for hidden, expected in [((), "Pod web-1 in default: 5 connections."), (("pods",), "10.0.0.1: 5 connections.")]:
        view = make_world(pod(status=RUNNING) + SERVICE % ("app: web", "8080"), hidden)
        callers = [Caller(address="10.0.0.1", connections=number) for number in (2, 3)]
        view.responses[NodeQuery("callers", "default", "web", "")] = callers
        assert expected in text_of(explain(view, "services", "default/web"))


FORBIDDEN_MESSAGE = 'User "system:serviceaccount:%s" cannot get resource "%s" in API group "apps" at the cluster scope'


@pytest.mark.parametrize(
    ("line", "is_allowed", "command"),
    [
        (
            FORBIDDEN_MESSAGE % ("default:default", "deployments/scale"),
            False,
            "--verb=get --resource=deployments.apps/scale &&",
        ),
        (FORBIDDEN_MESSAGE % ("default:default", "deployments"), True, ""),
        (FORBIDDEN_MESSAGE % ("other:default", "deployments"), False, ""),
        (FORBIDDEN_MESSAGE % ("default:default", "x;reboot"), False, ""),
    ],
)
def test_a_logged_denial_suggests_only_a_permission_that_the_pods_account_lacks(
    make_world: MakeView, node: Callable[..., str], line: str, is_allowed: bool, command: str
) -> None:
    view = make_world(node("n1") + pod(spec=", nodeName: n1", status=RUNNING))
    view.responses[LOG] = [line, "trying again"]
    view.allows = lambda *_: is_allowed
    response = explain(view, "pods", "default/web-1")
    assert (response.is_problem, len(response.next)) == ((True, 2) if command else (False, 0))
    assert command in text_of(response)


WAITING = "phase: Running, containerStatuses: [{name: main, state: {waiting: {reason: %s, message: '%s'}}}]"


@pytest.mark.parametrize(
    ("status", "words"),
    [
        (RUNNING, "is not running: node n1 no longer has its container"),
        (
            RUNNING.replace("running: {}", "terminated: {exitCode: 137, reason: ContainerStatusUnknown}"),
            "no longer has",
        ),
        (WAITING % ("ContainerCreating", ""), "is starting on node n1"),
        (WAITING % ("ErrImagePull", "no such host"), "ctl image build -t kubia:v1 DIRECTORY"),
        (WAITING % ("CreateContainerConfigError", "persistent volume v: /a b is not on this node"), "COPY/. '/a b'"),
    ],
)
def test_after_a_restore_a_pod_without_containers_does_not_count_as_running(
    make_world: MakeView, node: Callable[..., str], status: str, words: str
) -> None:
    view = make_world(node("n1") + pod(spec=", nodeName: n1", status=status).replace("image: a", "image: 'kubia:v1'"))
    view.responses[SOCKETS] = ABSENT
    assert words in text_of(explain(view, "pods", "default/web-1"))


# -- next steps and the overview --------------------------------------------------------------------------------------

OWNED = ", ownerReferences: [{apiVersion: x/v1, kind: %s, name: %s, uid: %s, controller: true}]"
OWNER = "\n---\n{apiVersion: %s, kind: %s, metadata: {name: %s, uid: %s%s}}"


def owners(*kinds: str) -> str:
    """Objects of these kinds, each named after its kind and owning the one before it."""
    versions = {"Job": "batch/v1", "CronJob": "batch/v1", "ReplicationController": "v1"}
    references = [*(OWNED % (kind, kind.lower(), kind) for kind in kinds[1:]), ""]
    return "".join(
        OWNER % (versions.get(kind, "apps/v1"), kind, kind.lower(), kind, owner)
        for kind, owner in zip(kinds, references, strict=True)
    )


@pytest.mark.parametrize(
    ("kinds", "start", "end"),
    [
        (("ReplicaSet", "Deployment"), "ctl set resources deployment/deployment ", "memory=128Mi"),
        (("ReplicationController",), "ctl set resources replicationcontroller/", " && ctl delete pod/web-1"),
        (("Job", "CronJob"), "ctl set resources cronjob/cronjob ", "memory=128Mi"),
        (("Job",), "ctl get job/job", " -o yaml"),
    ],
)
def test_a_suggested_fix_targets_the_workload_that_can_apply_it(
    make_world: MakeView, node: Callable[..., str], kinds: tuple[str, ...], start: str, end: str
) -> None:
    owner = OWNED % (kinds[0], kinds[0].lower(), kinds[0])
    limit = ", resources: {limits: {memory: 64Mi}}"
    text = node("n1") + pod(owner, limit, ", nodeName: n1", CRASH % "exitCode: 137, reason: OOMKilled") + owners(*kinds)
    command = explain(make_world(text), "pods", "default/web-1").next[0].command
    assert command.startswith(start) and command.endswith(end), command


def test_an_automatic_taint_is_explained_by_the_node_condition(make_world: MakeView, node: Callable[..., str]) -> None:
    full = node("n1", spec="taints: [{key: node.kubernetes.io/disk-pressure, effect: NoSchedule}]")
    full = full.replace("conditions: [", "conditions: [{type: DiskPressure, status: 'True'}, ")
    response = explain(make_world(full + pod()), "pods", "default/web-1")
    assert "Node n1 is under disk pressure" in response.summary and "taint" not in text_of(response)


def test_the_overview_groups_pods_by_workload_with_their_last_log_line(
    make_world: MakeView, node: Callable[..., str]
) -> None:
    crashing = pod(OWNED % ("ReplicaSet", "replicaset", "ReplicaSet"), "", ", nodeName: n1", CRASH % "exitCode: 1")
    text = node("n1") + SERVICE % ("app: web", "80") + crashing + owners("ReplicaSet", "Deployment")
    view = make_world(text, hidden=("ingresses",))
    view.responses[LOG] = ["\x1b[31mno\x07database\x1b[0m", " "]
    response = overview(view, "default")
    assert [(problem.object.kind, problem.cause.name, problem.last_line) for problem in response.problems] == [
        ("Deployment", "web-1", "no database"),
        ("Service", "web-1", "no database"),
    ]
    assert response.reasons[0].text == "You may not list ingresses, so they were not checked."


def test_an_ingress_without_its_certificate_names_the_secret(make_world: MakeView) -> None:
    text = """
apiVersion: networking.k8s.io/v1
kind: IngressClass
metadata: {name: knarr}
spec: {controller: knarr.dev/ingress}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
metadata: {name: shop}
spec: {ingressClassName: knarr, tls: [{hosts: [shop.test], secretName: shop-tls}]}
"""
    response = explain(make_world(text), "ingresses", "default/shop")
    assert response.is_problem and response.summary.endswith("its secret shop-tls does not exist.")
    assert response.next[0].command.startswith("ctl create secret tls shop-tls")
    hidden = explain(make_world(text, hidden=("secrets",)), "ingresses", "default/shop")
    assert "shop-tls" not in text_of(hidden) and "certificate (you may not list Secrets)" in hidden.not_checked


def test_two_shortages_are_two_sentences(make_world: MakeView, node: Callable[..., str]) -> None:
    text = node("n1") + pod(container=", resources: {requests: {cpu: 9, memory: 5Gi}}")
    assert "is free. It also has insufficient memory: " in explain(make_world(text), "pods", "default/web-1").summary


@pytest.mark.parametrize(("pressure", "command"), [("Disk", "ctl container system df"), ("Memory", "ctl top pods -A")])
def test_the_advice_fits_the_pressure(
    make_world: MakeView, node: Callable[..., str], pressure: str, command: str
) -> None:
    text = node("n1").replace("conditions: [", f'conditions: [{{type: {pressure}Pressure, status: "True"}}, ')
    assert explain(make_world(text), "nodes", "n1").next[0].command == command
