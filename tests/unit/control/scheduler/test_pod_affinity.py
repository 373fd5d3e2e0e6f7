"""Inter-pod affinity, anti-affinity and topology spread constraints."""

from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.formats.selectors import NOTHING
from knarr.control.scheduler.cache import Cache, NodeInfo, PodRecord, record_of
from knarr.control.scheduler.decision import with_cluster_state
from knarr.control.scheduler.topology_spread import Constraint
from knarr.protos.k8s import core_v1_pb2 as core

HOST = "kubernetes.io/hostname"
ZONE = "topology.kubernetes.io/zone"
NODES = [{HOST: "a1", ZONE: "a"}, {HOST: "a2", ZONE: "a"}, {HOST: "b1", ZONE: "b"}]
A1, A2, B1 = NODES
NAMESPACES = {"default": {"team": "blue"}, "other": {"team": "red"}}


def pod(app: str, namespace: str = "default", spread: Sequence[Any] = (), **affinity: Any) -> core.Pod:
    obj: core.Pod = from_json(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {"name": app, "namespace": namespace, "labels": {"app": app}},
            "spec": {"containers": [], "affinity": affinity, "topologySpreadConstraints": list(spread)},
        }
    )
    return obj


def term(app: str, key: str = HOST, **more: Any) -> dict[str, Any]:
    return {"topologyKey": key, "labelSelector": {"matchLabels": {"app": app}}, **more}


def required(*terms: Any) -> dict[str, Any]:
    return {"requiredDuringSchedulingIgnoredDuringExecution": list(terms)}


def constraints_for(incoming: core.Pod, *placed: tuple[core.Pod, dict[str, str]]) -> PodRecord:
    cache = Cache()
    for labels in (*NODES, *(labels for _, labels in placed)):
        cache.set_node(core.Node(metadata={"name": labels[HOST], "labels": labels}))
    for number, (other, labels) in enumerate(placed):
        cache.assume(replace(record_of(other, labels[HOST]), key=str(number)))
    return with_cluster_state(incoming, record_of(incoming), cache, lambda name: NAMESPACES[name])


def refusal(record: PodRecord, labels: dict[str, str]) -> str:
    if record.spread is not None:
        return record.spread.refusal(NodeInfo("", labels=labels), {})
    return record.affinity.refusal(labels, {})


def fitting(record: PodRecord) -> list[str]:
    return [labels[HOST] for labels in NODES if not refusal(record, labels)]


def test_affinity_requires_all_terms_to_be_met() -> None:
    web = pod("web", podAffinity=required(term("store", ZONE)))
    assert fitting(constraints_for(web, (pod("store"), A1))) == ["a1", "a2"]
    assert refusal(constraints_for(web), A1) == "node(s) didn't match pod affinity rules"
    both = pod("web", podAffinity=required(term("store"), term("cache")))
    assert (
        fitting(constraints_for(both, (pod("store"), A1), (pod("cache"), A1))) == []
    )  # no single pod matches both terms


def test_the_first_pod_of_a_self_affine_group_may_go_anywhere() -> None:
    web = pod("web", podAffinity=required(term("web")))
    assert fitting(constraints_for(web)) == ["a1", "a2", "b1"]
    assert fitting(constraints_for(web, (web, B1))) == ["b1"]


def test_anti_affinity_holds_both_ways() -> None:
    store = pod("store", podAntiAffinity=required(term("store"), term("noisy", ZONE)))
    neighbors = constraints_for(store, (store, A2), (pod("noisy"), B1))
    assert fitting(neighbors) == ["a1"]
    assert refusal(neighbors, A2) == "node(s) didn't match pod anti-affinity rules"
    repelled = constraints_for(pod("noisy"), (store, A2))
    assert fitting(repelled) == ["b1"]
    assert refusal(repelled, A1) == "node(s) didn't satisfy existing pods anti-affinity rules"


@pytest.mark.parametrize(
    ("more", "free"),
    [
        ({}, ["a1", "a2", "b1"]),
        ({"namespaces": ["other"]}, ["a2", "b1"]),
        ({"namespaceSelector": {}}, ["a2", "b1"]),
        ({"namespaceSelector": {"matchLabels": {"team": "red"}}}, ["a2", "b1"]),
        ({"namespaceSelector": {"matchLabels": {"team": "blue"}}}, ["a1", "a2", "b1"]),
    ],
)
def test_a_term_applies_to_its_own_namespace_unless_it_names_others(more: Any, free: list[str]) -> None:
    alone = pod("web", podAntiAffinity=required(term("web", **more)))
    assert fitting(constraints_for(alone, (pod("web", "other"), A1))) == free


def test_preferred_terms_contribute_to_the_score() -> None:
    near = {"weight": 50, "podAffinityTerm": term("store", ZONE)}
    far = {"weight": 20, "podAffinityTerm": term("web")}
    preferred = "preferredDuringSchedulingIgnoredDuringExecution"
    web = pod("web", podAffinity={preferred: [near]}, podAntiAffinity={preferred: [far]})
    neighbors = constraints_for(web, (pod("store"), A1), (web, A1))
    assert [neighbors.affinity.points(labels) for labels in NODES] == [10, 50, 0]  # both web pods repel each other


def spread(key: str, skew: int = 1, when: str = "DoNotSchedule", **more: Any) -> dict[str, Any]:
    selector = {"matchLabels": {"app": "web"}}
    return {"topologyKey": key, "maxSkew": skew, "whenUnsatisfiable": when, "labelSelector": selector, **more}


def test_topology_spread_keeps_the_skew() -> None:
    """The example from the Kubernetes documentation: with three pods in two zones, the fourth goes to the emptier."""
    web = pod("web", spread=[spread(ZONE)])
    neighbors = constraints_for(web, (web, A1), (web, A2), (web, B1))
    assert fitting(neighbors) == ["b1"]
    assert refusal(neighbors, A1) == "node(s) didn't match pod topology spread constraints"
    assert fitting(
        constraints_for(pod("web", spread=[spread(ZONE), spread(HOST)]), (web, A1), (web, A2), (web, B1))
    ) == ["b1"]
    assert refusal(neighbors, {HOST: "c1"}).endswith("(missing required label)")
    assert fitting(constraints_for(pod("web", spread=[spread(ZONE, 2)]), (web, A1), (web, A2), (web, B1))) == [
        "a1",
        "a2",
        "b1",
    ]


def test_spread_counts_only_matching_pods_and_respects_min_domains() -> None:
    web = pod("web", spread=[spread(ZONE)])
    assert len(fitting(constraints_for(web, (pod("web", "other"), A1), (pod("store"), A1)))) == 3
    many = pod("web", spread=[spread(ZONE, minDomains=3)])
    assert fitting(constraints_for(many, (web, A1), (web, B1))) == []


def test_schedule_anyway_spread_only_affects_the_score() -> None:
    web = pod("web", spread=[spread(ZONE, when="ScheduleAnyway")])
    neighbors = constraints_for(web, (web, A1), (web, A2), (web, B1))
    assert fitting(neighbors) == ["a1", "a2", "b1"]
    nodes = [NodeInfo(labels[HOST], labels=labels) for labels in NODES]
    assert [round(penalty) for penalty in neighbors.spread.penalties(nodes)] == [3, 3, 1]


@pytest.mark.parametrize(
    ("policies", "selector", "taints", "on", "expected"),
    [
        ({}, {"disk": "ssd"}, (), ["a1"], "a"),  # zone b is not a domain
        ({"nodeAffinityPolicy": "Ignore"}, {"disk": "ssd"}, (), ["a1"], "b"),
        ({}, {}, ("x=y:NoSchedule",), ["a1"], "b"),
        ({"nodeTaintsPolicy": "Honor"}, {}, ("x=y:NoSchedule",), ["a1"], "a"),
        ({"nodeTaintsPolicy": "Honor"}, {}, ("x=y:PreferNoSchedule",), ["a1"], "b"),
        ({"nodeTaintsPolicy": "Honor"}, {}, ("tolerated=y:NoExecute",), ["a1"], "b"),
        ({"nodeTaintsPolicy": "Honor", "minDomains": 2}, {}, ("x=y:NoSchedule",), ["a1"], ""),
        ({}, {"pool": "main"}, (), ["a2"], "ab"),  # the pod on the excluded node does not count
        ({"nodeAffinityPolicy": "Ignore"}, {"pool": "main"}, (), ["a2"], "b"),
        ({"labelSelector": {}}, {}, (), ["a1"], "ab"),
        ({"matchLabelKeys": ["revision"]}, {}, (), ["a1"], "ab"),
    ],
)
def test_spread_counts_only_eligible_nodes(
    node: Any, policies: Any, selector: Any, taints: Any, on: list[str], expected: str
) -> None:
    cache = Cache()
    cache.set_node(node("a1", labels=A1 | {"disk": "ssd", "pool": "main"}))
    cache.set_node(node("a2", labels=A2 | {"disk": "ssd"}))
    cache.set_node(node("b1", labels=B1 | {"pool": "main"}, taints=taints))
    for name in on:
        other = pod("web")
        other.metadata.name = other.spec.nodeName = name
        cache.set_pod(other)
    web = pod("web", spread=[spread(ZONE, **policies)])
    web.metadata.labels["revision"] = "2"
    web.spec.nodeSelector.update(selector)
    web.spec.tolerations.add(key="tolerated", operator="Exists")
    neighbors = with_cluster_state(web, record_of(web), cache, lambda name: {})
    domains = sorted(cache.domains.of(neighbors.spread.hard[0], web))
    assert "".join(zone for zone in domains if not refusal(neighbors, {ZONE: zone})) == expected


def test_pods_without_constraints_do_not_depend_on_others() -> None:
    assert constraints_for(pod("web"), (pod("store"), A1)) == record_of(pod("web"))


def test_a_match_on_a_node_without_the_topology_key_does_not_hold_back_a_self_affine_pod() -> None:
    web = pod("web", podAffinity=required(term("web", ZONE)))
    assert fitting(constraints_for(web, (web, {HOST: "c1"}))) == ["a1", "a2", "b1"]


def test_cached_domains_follow_the_nodes(node: Any) -> None:
    cache = Cache()
    arguments = Constraint(ZONE, 1, NOTHING, honors_taints=True), pod("web")
    for labels, taints, zones in ((A1, (), "a"), (B1, (), "b"), (B1, ("x:NoSchedule",), ""), (B1, (), "b")):
        cache.set_node(node("n", labels=labels, taints=taints))
        assert "".join(cache.domains.of(*arguments)) == zones
    cache.remove_node("n")
    assert not cache.domains.of(*arguments)
