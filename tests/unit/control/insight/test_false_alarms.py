"""``ctl why`` is quiet about deliberate states, draws no conclusion from unknown values, and lists every problem."""

import json
from base64 import b64encode

import pytest
from support.broken_manifests import manifest

from knarr.control.api.kinds import KINDS
from knarr.control.insight import addresses, configuration
from knarr.control.insight.cluster_view import ClusterView
from knarr.control.insight.overview import overview
from knarr.control.insight.tree import state_of
from knarr.control.insight.why import why
from knarr.protos.knarr.node_pb2 import Socket
from tests.unit.control.insight.conftest import NOW_S
from tests.unit.control.insight.test_checks import BASE, READY, pod, served

LABELS = {"app": "web"}
TEMPLATE = {"metadata": {"labels": LABELS}, "spec": {"containers": [{"name": "main", "image": "a"}]}}
LONG_AGO = "2020-01-01T00:00:00Z"
NODE, INGRESS_CLASS = BASE[:2]


def named(obj, **metadata):
    return obj | {"metadata": obj["metadata"] | {"uid": obj["kind"] + obj["metadata"]["name"], **metadata}}


def owned(obj, owner, **metadata):
    reference = {key: owner[key] for key in ("apiVersion", "kind")} | {"controller": True}
    reference |= {key: owner["metadata"][key] for key in ("name", "uid")}
    return named(obj, ownerReferences=[reference], **metadata)


def workload(kind, status=None, **spec):
    version = {"Job": "batch/v1", "ReplicationController": "v1"}.get(kind, "apps/v1")
    return named(manifest(kind, "web", version, spec={"template": TEMPLATE, **spec}, status=status or {}))


def cronjob(status=None, **spec):
    spec |= {"schedule": "@daily", "jobTemplate": {"spec": {"template": TEMPLATE}}}
    return named(manifest("CronJob", "web", "batch/v1", spec=spec, status=status or {}))


def service(**spec):
    return manifest("Service", "web", spec={"selector": LABELS, "ports": [{"port": 80}], **spec})


def budget(**status):
    return manifest(
        "PodDisruptionBudget", "web", "policy/v1", spec={"selector": {"matchLabels": LABELS}}, status=status
    )


def autoscaler(kind, status, reason):
    spec = {"maxReplicas": 3, "scaleTargetRef": {"kind": "Deployment", "name": "web"}}
    conditions = [{"type": kind, "status": status, "reason": reason}]
    return manifest("HorizontalPodAutoscaler", "web", "autoscaling/v2", spec=spec, status={"conditions": conditions})


def failed_pod():
    obj = pod("old", "10.0.0.2", exit_code=1)
    obj["status"]["phase"] = "Failed"
    obj["spec"]["restartPolicy"] = "Never"
    return obj


def finished(condition):
    return {"conditions": [{"type": condition, "status": "True"}]}


@pytest.fixture
def view(make_world):
    return lambda *objects, hidden=(): make_world("\n---\n".join(map(json.dumps, (NODE, *objects))), hidden)


def problems(cluster):
    """Return the names of the objects with a problem, after checking that the list covers them."""
    objects = [obj for kind in KINDS for obj in cluster.list(kind.resource)]
    found = [response for obj in objects if (response := why(obj, cluster)).is_problem]
    assert bool(found) == overview(cluster, "default").is_problem
    return [f"{response.object.kind}/{response.object.name}" for response in found]


ONE = workload("ReplicaSet", replicas=1)
GATED = named(manifest("Pod", "web", spec=TEMPLATE["spec"] | {"schedulingGates": [{"name": "review"}]}), labels=LABELS)
COMPLETE = workload("Job", finished("Complete"))
RECOVERED = cronjob({"lastSuccessfulTime": LONG_AGO})
OLD_JOB = owned(workload("Job", finished("Failed")), RECOVERED)
NEW_JOB = owned(COMPLETE, RECOVERED, name="new", uid="new", creationTimestamp=LONG_AGO)
STOPPED = {
    **{
        kind: [workload(kind, replicas=0)]
        for kind in ("Deployment", "StatefulSet", "ReplicaSet", "ReplicationController")
    },
    "a DaemonSet without nodes": [workload("DaemonSet")],
    "a suspended Job": [workload("Job", suspend=True)],
    "a suspended CronJob": [cronjob(suspend=True)],
    "a CronJob between its runs": [cronjob()],
    "a gated pod": [GATED],
    "a workload with a gated pod": [ONE, owned(GATED, ONE)],
    "a Job that succeeded on its second try": [COMPLETE, owned(failed_pod(), COMPLETE, labels=LABELS)],
}


@pytest.mark.parametrize("name", STOPPED)
def test_what_depends_on_a_stopped_workload_needs_no_attention(view, name):
    scaler = autoscaler("ScalingActive", "False", "ScalingDisabled")
    cluster = view(*STOPPED[name], service(), served("web"), INGRESS_CLASS, budget(), scaler)
    assert not problems(cluster)
    assert not overview(cluster, "default").reasons
    assert "has no pods behind service web" in why(cluster.get("ingresses", "default/web"), cluster).summary
    assert not any(state_of(obj, cluster)[1] for kind in KINDS for obj in cluster.list(kind.resource))


@pytest.mark.parametrize(
    ("objects", "expected"),
    [
        ([manifest("Node", "b", namespace="", spec={"unschedulable": True}, status={"conditions": READY})], []),
        ([autoscaler("ScalingLimited", "True", "TooFewReplicas")], []),
        ([autoscaler("ScalingLimited", "True", "TooManyReplicas")], ["HorizontalPodAutoscaler/web"]),
        ([service(selector={})], []),
        ([service(selector={}), pod("web", "10.0.0.1")], ["Service/web"]),
        ([service(selector={}), served("web"), INGRESS_CLASS], ["Ingress/web"]),
        ([service(), workload("Deployment", replicas=0), ONE], ["Service/web", "ReplicaSet/web"]),
        ([ONE, owned(failed_pod(), ONE), owned(pod("web", "10.0.0.1"), ONE)], []),
        ([ONE, owned(failed_pod(), ONE)], ["Pod/old", "ReplicaSet/web"]),
        ([RECOVERED, OLD_JOB, NEW_JOB, owned(failed_pod(), OLD_JOB)], []),
        ([cronjob(suspend=True), OLD_JOB], ["Job/web"]),
        ([budget(expectedPods=1, currentHealthy=1, desiredHealthy=1)], ["PodDisruptionBudget/web"]),
        (
            [ONE, owned(pod("web", "10.0.0.1"), ONE), owned(pod("old", "10.0.0.2"), ONE, deletionTimestamp=LONG_AGO)],
            ["Pod/old"],
        ),
    ],
)
def test_only_failures_are_problems_and_the_list_has_them(view, objects, expected):
    assert problems(view(*objects)) == expected


@pytest.mark.parametrize("kind", [kind for kind in KINDS if kind.kind != "Event"], ids=lambda kind: kind.resource)
def test_the_list_has_a_problem_of_every_kind(kind):
    metadata = {"name": "stuck", "namespace": "default" * kind.namespaced, "finalizers": ["example.com/keep"]}
    obj = kind.message(metadata=metadata | {"uid": "1", "deletionTimestamp": {"seconds": 1}})
    cluster = ClusterView(lambda other, _: [obj] * (other == kind), NOW_S)
    response = why(obj, cluster)
    assert response.is_problem
    for namespace in ("default", ""):
        assert [problem.object for problem in overview(cluster, namespace).problems] == [response.object]


@pytest.mark.parametrize(
    ("address", "sockets", "expected"),
    [("None", [], []), ("None", [("127.0.0.1", 80)], ["Service/web"]), ("10.96.0.7", [], ["Service/web"])],
)
def test_the_port_of_a_headless_service_may_be_a_placeholder(view, address, sockets, expected):
    cluster = view(service(clusterIP=address), pod("web", "10.0.0.1"))
    problems(cluster)
    listening = [Socket(protocol="TCP", address=host, port=port) for host, port in sockets]
    cluster.responses |= {query: listening for query in cluster.questions if query.topic == "sockets"}
    assert problems(cluster) == expected


@pytest.mark.parametrize("place", ["env", "args"])
@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("http://api:$(PORT)/v1", [("api", 8080)]),
        ("http://$(BOTH).$(NAMESPACE).svc", [("api-8080.default.svc", 80)]),
        ("http://api:$(UNDEFINED)", [("api", 0)]),
        ("http://api:$$(PORT)", [("api", 0)]),
        ("http://api:${PORT}", [("api", 0)]),
        ("http://api:80$N", [("api", 0)]),
        ("http://api-$(POD)", []),
        ("http://api.$NS.svc", []),
        ("http://$(PASSWORD)", []),
        ("redis://me:$(PASSWORD)@cache", [("cache", 6379)]),
    ],
)
def test_addresses_are_read_as_the_container_receives_them(view, place, url, expected):
    env = [
        {"name": "PORT", "value": "8080"},
        {"name": "BOTH", "value": "api-$(PORT)"},
        {"name": "NAMESPACE", "valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}},
        {"name": "POD", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        {"name": "PASSWORD", "valueFrom": {"secretKeyRef": {"name": "login", "key": "password"}}},
    ]
    container = {"env": [*env, {"name": "URL", "value": url}]} if place == "env" else {"env": env, "args": [url]}
    secret = manifest("Secret", "login", data={"password": b64encode(b"sesame").decode()})
    cluster = view(pod("client", "10.0.0.1", **container), secret)
    [client] = cluster.list("pods")
    assert list(addresses.configured(client, client.spec.containers[0], cluster)) == expected


def test_references_that_insert_too_much_are_unknown(view):
    env = [{"name": "A", "value": "x" * 100}, *[{"name": "A", "value": "$(A)" * 10}] * 5]
    cluster = view(pod("client", "10.0.0.1", env=env))
    [client] = cluster.list("pods")
    assert not configuration.variables(client, client.spec.containers[0], cluster)


@pytest.mark.parametrize(("address", "expected"), [("None", []), ("10.96.0.7", ["Service/web"])])
def test_a_pod_that_lacks_one_named_port_is_an_endpoint_for_the_others(view, address, expected):
    ports = [{"name": "web", "port": 80}, {"name": "tls", "port": 443, "targetPort": "tls"}]
    cluster = view(service(clusterIP=address, ports=ports), pod("web", "10.0.0.1"))
    assert problems(cluster) == expected
    assert "no endpoints" not in str(why(cluster.get("services", "default/web"), cluster))


@pytest.mark.parametrize(("value", "notes"), [("false", 0), ("db", 1)])
def test_a_missing_host_is_mentioned_once_and_a_boolean_is_no_host(view, value, notes):
    cluster = view(service(), pod("web", "10.0.0.1", env=[{"name": "LOG_HOSTNAME", "value": value}]))
    assert len(overview(cluster, "default").reasons) == notes


def test_a_pods_own_service_is_not_suggested_for_a_missing_host(view):
    cluster = view(service(), pod("web", "10.0.0.1", env=[{"name": "UPSTREAM_HOST", "value": "webs"}]))
    assert why(cluster.get("pods", "default/web"), cluster).summary.endswith("has no Service webs.")


@pytest.mark.parametrize(("objects", "is_mentioned"), [([cronjob()], False), ([], True)])
def test_a_policy_may_be_for_pods_that_do_not_run_now(view, objects, is_mentioned):
    policy = manifest("NetworkPolicy", "web", "networking.k8s.io/v1", spec={"podSelector": {"matchLabels": LABELS}})
    cluster = view(policy, pod("other", "10.0.0.1"), *objects)
    assert ("has no effect" in why(cluster.get("networkpolicies", "default/web"), cluster).summary) == is_mentioned
    assert any("has no effect" in reason.text for reason in overview(cluster, "default").reasons) == is_mentioned
