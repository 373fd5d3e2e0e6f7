"""The scores of each plugin. The expected values follow from the formulas of kube-scheduler 1.37."""

import pytest

from knarr.control.api.formats.selectors import from_labels
from knarr.control.api.pods.resources import scoring_requests
from knarr.control.scheduler.topology_spread import HOSTNAME, default_selector
from knarr.protos.k8s import apps_v1_pb2 as apps
from knarr.protos.k8s import core_v1_pb2 as core

ZONE = "topology.kubernetes.io/zone"
WEB = {"matchLabels": {"app": "web"}}


def scores(decision, plugin):
    return [verdict.scores[plugin] for verdict in decision.verdicts]


@pytest.fixture
def nodes(node):
    """Two nodes in zone a, one in zone b, and one without a zone."""
    zonal = [node(name, labels={HOSTNAME: name, ZONE: name[0]}) for name in ("a1", "a2", "b1")]
    return [*zonal, node("none", labels={HOSTNAME: "none"})]


def test_free_resources_are_rounded_down(node, pod, place):
    assert scores(place(pod(cpu="1", memory="1Gi"), [node("a", "3", "3Gi")]), "NodeResourcesFit") == [66]


def test_init_containers_and_overhead_count_toward_the_score(pod):
    init = [{"name": "first", "resources": {"requests": {"cpu": "2"}}}, {"name": "side", "restartPolicy": "Always"}]
    assert scoring_requests(pod(initContainers=init, overhead={"cpu": "1"})) == (3000, 400 << 20)


def test_the_balance_score_rates_the_change_that_the_pod_makes(node, pod, place):
    cluster = [node("a"), node("b")], (pod("x", memory="4Gi", on="a"),)
    assert scores(place(pod(cpu="2"), *cluster), "NodeResourcesBalancedAllocation") == [87, 62]
    assert scores(place(pod(), *cluster), "NodeResourcesBalancedAllocation") == [0, 0]


def test_a_node_without_the_topology_key_has_the_worst_spread_score(nodes, pod, place):
    constraint = {"topologyKey": ZONE, "maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": WEB}
    running = [pod(name, app="web", on=name) for name in ("a1", "a2", "b1")]
    decision = place(pod(topologySpreadConstraints=[constraint]), nodes, running)
    assert scores(decision, "PodTopologySpread") == [33, 33, 100, 0]


def test_pods_are_spread_over_hosts_and_zones_by_default(nodes, pod, place):
    decision = place(pod(app="web"), nodes[:3], [pod("x", app="web", on="a1")], from_labels({"app": "web"}))
    assert scores(decision, "PodTopologySpread") == [66, 88, 100]


@pytest.mark.parametrize(("kind", "expected"), [("ReplicaSet", "app=web,hash=1"), ("DaemonSet", "app=web")])
def test_the_default_selector_combines_services_and_the_controller(pod, kind, expected):
    web = pod(app="web")
    web.metadata.ownerReferences.add(apiVersion="apps/v1", kind=kind, name="web", controller=True)
    services = [core.Service(spec={"selector": labels}) for labels in ({"app": "web"}, {"app": "db"}, {})]
    owner = apps.ReplicaSet(spec={"selector": {"matchLabels": {"hash": "1"}}})
    assert str(default_selector(web, services, lambda plural, key: owner)) == expected


def test_the_terms_of_running_pods_attract_and_repel_a_new_pod(nodes, pod, place):
    term = {"topologyKey": HOSTNAME, "labelSelector": WEB}
    preferred = {"preferredDuringSchedulingIgnoredDuringExecution": [{"weight": 2, "podAffinityTerm": term}]}
    running = [
        pod("likes", on="a1", affinity={"podAffinity": preferred}),
        pod("dislikes", on="a2", affinity={"podAntiAffinity": preferred}),
        pod("needs", on="b1", affinity={"podAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [term]}}),
    ]
    assert scores(place(pod(app="web"), nodes, running), "InterPodAffinity") == [100, 0, 75, 50]


def test_a_node_that_has_the_image_is_preferred(nodes, pod, place):
    nodes[1].status.images.add(names=["i:latest"], sizeBytes=500 << 20)
    assert scores(place(pod(), nodes[:2]), "ImageLocality") == [0, 23]
    with_volume = pod()
    with_volume.spec.volumes.add(name="model").volumeSource.image.reference = "absent"
    assert scores(place(with_volume, nodes[:2]), "ImageLocality") == [0, 11]
