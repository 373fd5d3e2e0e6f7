"""Replica calculation from metrics. The numbers are from the Kubernetes page on horizontal pod autoscaling."""

from collections.abc import Callable
from fractions import Fraction
from typing import Any

import pytest

from knarr.control.api import meta
from knarr.control.controllers.autoscaling.autoscaler import decide
from knarr.control.controllers.autoscaling.behavior import History
from knarr.control.controllers.autoscaling.replica_calculator import MetricUnavailable, Proposal, propose
from knarr.protos.k8s.autoscaling_v1_pb2 import Scale
from knarr.protos.k8s.metrics_v1_pb2 import PodMetrics

Make = Callable[..., Any]
HALF_REQUESTED = {"type": "Utilization", "averageUtilization": 50}


@pytest.fixture
def autoscaler(make: Make) -> Make:
    """``autoscaler(("cpu", target), ..., minReplicas=1, maxReplicas=10)``."""

    def build(*metrics: tuple[str, dict[str, Any]], **spec: Any) -> Any:
        sources = [{"type": "Resource", "resource": {"name": name, "target": target}} for name, target in metrics]
        fields = {"minReplicas": 1, "maxReplicas": 10, "metrics": sources, **spec}
        return make({"apiVersion": "autoscaling/v2", "kind": "HorizontalPodAutoscaler", "spec": fields})

    return build


@pytest.fixture
def web(pod: Make, now: float) -> Make:
    """``web("a", started=1000, **pod)``: a pod that requests 200m and 100Mi, and started ``started`` seconds ago."""

    def build(name: str, started: int = 1000, **more: Any) -> Any:
        obj = pod(name, **more)
        obj.status.startTime.seconds = int(now) - started
        for resource, text in (("cpu", "200m"), ("memory", "100Mi")):
            obj.spec.containers[0].resources.requests[resource].string = text
        return obj

    return build


def using(now: float, **used: str) -> dict[str, PodMetrics]:
    """Each pod's usage, with the same value for CPU and memory."""
    usage = {}
    for name, text in used.items():
        usage[name] = metrics = PodMetrics()
        metrics.timestamp.seconds = int(now)
        metrics.window.duration = 5 * 10**9
        container = metrics.containers.add(name="c")
        container.usage["cpu"].string = container.usage["memory"].string = text
    return usage


def scale_of(replicas: int) -> Scale:
    return Scale(spec={"replicas": replicas}, status={"replicas": replicas, "selector": "app=web"})


def proposal_for(scaler: Any, pods: list[Any], usage: dict[str, PodMetrics], now: float) -> Proposal:
    return propose(scaler.spec, scaler.spec.metrics[0], len(pods), pods, usage, now)


@pytest.mark.parametrize(
    ("used", "replicas"), [("200m", 4), ("50m", 1), ("105m", 2), ("110m", 2), ("112m", 3), ("90m", 2)]
)
def test_replicas_follow_usage_beyond_a_tolerance(
    autoscaler: Make, web: Make, now: float, used: str, replicas: int
) -> None:
    pods = [web("a"), web("b")]
    usage = using(now, a=used, b=used)
    proposal = proposal_for(autoscaler(("cpu", HALF_REQUESTED)), pods, usage, now)
    assert proposal.replicas == replicas
    assert proposal.measured.resource.current.averageValue.string == used
    amount = {"type": "AverageValue", "averageValue": "100m"}
    assert proposal_for(autoscaler(("cpu", amount)), pods, usage, now).replicas == replicas


def test_each_direction_has_its_own_tolerance(autoscaler: Make, web: Make, now: float) -> None:
    eager = autoscaler(("cpu", HALF_REQUESTED), behavior={"scaleUp": {"tolerance": "0"}})
    assert proposal_for(eager, [web("a"), web("b")], using(now, a="102m", b="102m"), now).replicas == 3


def test_pods_without_metrics_count_against_a_change(autoscaler: Make, web: Make, now: float) -> None:
    scaler = autoscaler(("cpu", HALF_REQUESTED))
    busy = [web("a"), web("b")]
    unmeasured = [web("c"), web("d")]
    assert (
        proposal_for(scaler, [*busy, *unmeasured], using(now, a="300m", b="300m"), now).replicas == 6
    )  # as if idle: 1.5 * 4
    assert (
        proposal_for(scaler, [*busy, *unmeasured], using(now, a="150m", b="150m"), now).replicas == 4
    )  # would reverse the direction
    assert (
        proposal_for(scaler, [*busy, *unmeasured], using(now, a="10m", b="10m"), now).replicas == 4
    )  # as if at its request


def test_cpu_usage_of_starting_pods_is_ignored(autoscaler: Make, web: Make, now: float) -> None:
    usage = using(now, a="150m", b="900m")
    for starting in (
        web("b", phase="Pending"),
        web("b", started=60, ready=False),
        web("b", started=60, ready_for=2),  # measured while it was not ready yet
        web("b", started=1000, ready=False, ready_for=990),  # never became ready
    ):
        pods = [web("a"), starting]
        assert proposal_for(autoscaler(("cpu", HALF_REQUESTED)), pods, usage, now).replicas == 2
    pods = [web("a"), web("b", started=60, ready_for=30)]
    assert proposal_for(autoscaler(("cpu", HALF_REQUESTED)), pods, usage, now).replicas == 11


def test_memory_counts_from_the_start(autoscaler: Make, web: Make, now: float) -> None:
    usage = using(now, a="100Mi", b="100Mi")
    pods = [web("a"), web("b", started=60, ready=False), web("c", deleting=True), web("d", phase="Failed")]
    proposal = propose(autoscaler().spec, autoscaler(("memory", HALF_REQUESTED)).spec.metrics[0], 2, pods, usage, now)
    assert (proposal.replicas, proposal.measured.resource.current.averageUtilization) == (4, 100)


def test_an_unavailable_metric_reports_the_reason(autoscaler: Make, web: Make, pod: Make, now: float) -> None:
    scaler = autoscaler(("cpu", HALF_REQUESTED))
    with pytest.raises(MetricUnavailable, match="no ready pod has reported its cpu usage"):
        proposal_for(scaler, [web("a")], {}, now)
    with pytest.raises(MetricUnavailable, match="missing request for cpu in container c of Pod a"):
        proposal_for(scaler, [pod("a")], using(now, a="1"), now)
    length = {"metric": {"name": "length"}, "target": {"type": "AverageValue", "averageValue": "10"}}
    waiting = autoscaler(metrics=[{"type": "Pods", "pods": length}])
    with pytest.raises(MetricUnavailable, match="no ready pod has reported its length usage") as caught:
        proposal_for(waiting, [web("a")], using(now, a="1"), now)
    assert caught.value.reason == "FailedGetPodsMetric"
    other = {"name": "cpu", "container": "other", "target": HALF_REQUESTED}
    with pytest.raises(MetricUnavailable, match="Pod a has no container other") as caught:
        proposal_for(
            autoscaler(metrics=[{"type": "ContainerResource", "containerResource": other}]), [web("a")], {}, now
        )
    assert caught.value.reason == "FailedGetContainerResourceMetric"


def test_a_container_resource_metric_counts_only_that_container(autoscaler: Make, web: Make, now: float) -> None:
    source = {"name": "cpu", "container": "c", "target": HALF_REQUESTED}
    scaler = autoscaler(metrics=[{"type": "ContainerResource", "containerResource": source}])
    usage = using(now, a="200m")
    usage["a"].containers.add(name="proxy").usage["cpu"].string = "2"
    proposal = proposal_for(scaler, [web("a")], usage, now)
    assert (proposal.replicas, proposal.metric) == (2, "cpu container resource utilization (percentage of request)")
    assert proposal.measured.containerResource.current.averageUtilization == 100


AVERAGE = {"type": "AverageValue", "averageValue": "10"}
TOTAL = {"type": "Value", "value": "10"}


@pytest.mark.parametrize(
    ("type_", "target", "amounts", "replicas", "shown"),
    [
        ("Pods", AVERAGE, {"a": 30, "b": 10}, 4, "20"),
        ("Pods", AVERAGE, {"a": 40}, 4, "40"),  # the pod without a value counts as idle
        ("Pods", AVERAGE, {"a": 10, "b": 11}, 2, "10500m"),
        ("Object", TOTAL, {"web": 20}, 2, "20"),  # twice the target, with one ready pod
        ("Object", AVERAGE, {"web": 45}, 5, "22500m"),
        ("External", TOTAL, {"": 31}, 4, "31"),
        ("External", AVERAGE, {"": 21}, 2, "10500m"),
        ("External", AVERAGE, {"": 0}, 0, "0"),
    ],
)
def test_replicas_follow_custom_and_external_metrics(
    autoscaler: Make, web: Make, now: float, type_: str, target: Any, amounts: Any, replicas: int, shown: str
) -> None:
    source = {"metric": {"name": "length"}, "target": target}
    if type_ == "Object":
        source["describedObject"] = {"kind": "Service", "name": "web", "apiVersion": "v1"}
    scaler = autoscaler(metrics=[{"type": type_, type_.lower(): source}])
    pods = [web("a", phase="Running"), web("b", phase="Running", ready=type_ == "Pods")]
    measured = {name: Fraction(value) for name, value in amounts.items()}
    proposal = propose(scaler.spec, scaler.spec.metrics[0], 2, pods, {}, now, measured)
    assert proposal.replicas == replicas
    current = getattr(proposal.measured, type_.lower()).current
    assert (current.averageValue if target is AVERAGE else current.value).string == shown


def test_each_metric_gets_its_own_values(autoscaler: Make, web: Make, now: float) -> None:
    queues = [{"metric": {"name": name}, "target": AVERAGE} for name in ("mails", "orders")]
    scaler = autoscaler(metrics=[{"type": "External", "external": queue} for queue in queues])
    values = {0: MetricUnavailable("FailedGetExternalMetric", "no such queue"), 1: {"": Fraction(30)}}
    decision = decide(scaler, scale_of(1), [web("a")], {}, History(), now, values)
    assert (decision.replicas, decision.reason) == (3, "external metric orders above target")
    assert [str(error) for error in decision.metric_errors] == ["no such queue"]


def conditions(status: Any) -> dict[str, str]:
    return {condition.type: condition.reason for condition in status.conditions}


def test_the_metric_with_the_highest_proposal_wins(autoscaler: Make, web: Make, now: float) -> None:
    scaler = autoscaler(("cpu", HALF_REQUESTED), ("memory", HALF_REQUESTED))
    usage = using(now, a="150m")
    usage["a"].containers[0].usage["memory"].string = "140Mi"
    history = History()
    decision = decide(scaler, scale_of(1), [web("a")], usage, history, now)
    assert (
        decision.replicas == 3 and decision.reason == "memory resource utilization (percentage of request) above target"
    )
    assert history.proposals == [(now, 3)]
    assert conditions(decision.status) == {
        "AbleToScale": "ReadyForNewScale",
        "ScalingActive": "ValidMetricFound",
        "ScalingLimited": "DesiredWithinRange",
    }


def test_an_unavailable_metric_blocks_only_scale_down(autoscaler: Make, web: Make, pod: Make, now: float) -> None:
    scaler = autoscaler(("cpu", HALF_REQUESTED), ("memory", HALF_REQUESTED))
    pods = [web("a"), web("b")]
    scale = scale_of(2)
    for item in pods:
        del item.spec.containers[0].resources.requests["memory"]
    assert decide(scaler, scale, pods, using(now, a="200m", b="200m"), History(), now).replicas == 4
    decision = decide(scaler, scale, pods, using(now, a="10m", b="10m"), History(), now)
    assert (decision.replicas, len(decision.metric_errors)) == (2, 1)
    active = meta.find_condition(decision.status.conditions, "ScalingActive")
    assert active is not None and (active.status, active.reason) == ("False", "FailedGetResourceMetric")


@pytest.mark.parametrize(("replicas", "expected"), [(0, 0), (1, 3), (3, 3), (12, 10)])
def test_bounds_hold_without_any_metric(autoscaler: Make, now: float, replicas: int, expected: int) -> None:
    scaler = autoscaler(("cpu", HALF_REQUESTED), minReplicas=3)
    assert decide(scaler, Scale(spec={"replicas": replicas}), [], {}, History(), now).replicas == expected


def test_utilization_refers_to_the_pod_level_request(autoscaler: Make, web: Make, now: float) -> None:
    pods = [web("a")]
    scaler = autoscaler(("cpu", HALF_REQUESTED))
    assert proposal_for(scaler, pods, using(now, a="600m"), now).replicas == 6
    pods[0].spec.resources.requests["cpu"].string = "400m"
    assert proposal_for(scaler, pods, using(now, a="600m"), now).replicas == 3


def test_a_utilization_is_rounded_down_to_a_whole_percentage(autoscaler: Make, web: Make, now: float) -> None:
    amount = {"type": "AverageValue", "averageValue": "100m"}
    for target, replicas in ((HALF_REQUESTED, 1), (amount, 2)):
        assert proposal_for(autoscaler(("cpu", target)), [web("a")], using(now, a="111m"), now).replicas == replicas


def test_if_all_pods_are_measured_the_current_replicas_do_not_matter(autoscaler: Make, web: Make, now: float) -> None:
    spec = autoscaler(("memory", HALF_REQUESTED)).spec
    proposal = propose(spec, spec.metrics[0], 7, [web("a")], using(now, a="100Mi"), now)
    assert (proposal.replicas, proposal.measured.resource.current.averageValue.string) == (2, "100Mi")


def test_an_external_metric_is_averaged_over_the_existing_replicas(autoscaler: Make, now: float) -> None:
    source = {"metric": {"name": "orders"}, "target": {"type": "AverageValue", "averageValue": "5"}}
    scaler = autoscaler(metrics=[{"type": "External", "external": source}])
    scale = scale_of(3)
    scale.spec.replicas = 5
    status = decide(scaler, scale, [], {}, History(), now, {0: {"": Fraction(10)}}).status
    assert (status.currentReplicas, status.currentMetrics[0].external.current.averageValue.string) == (5, "3334m")


def test_a_target_without_a_selector_is_not_scaled(autoscaler: Make, web: Make, now: float) -> None:
    scaler = autoscaler(("cpu", HALF_REQUESTED))
    scaler.status.currentMetrics.add(type="Resource")
    decision = decide(scaler, Scale(spec={"replicas": 1}), [web("a")], using(now, a="900m"), History(), now)
    assert decision.replicas == 1 and not decision.status.currentMetrics
    assert meta.find_condition(decision.status.conditions, "ScalingActive").reason == "InvalidSelector"


@pytest.mark.parametrize("target", [{"type": "AverageValue", "averageValue": "5"}, {"type": "Value", "value": "5"}])
@pytest.mark.parametrize(
    ("replicas", "was_idle", "minimum", "orders", "expected"),
    [
        (1, False, 0, 0, 0),
        (1, False, 0, 1, 1),  # although its pod is not ready yet
        (0, True, 0, 0, 0),
        (0, True, 0, 5, 1),
        (0, True, 0, 11, 3),
        (0, True, 2, 0, 2),
        (0, False, 0, 11, 0),  # a user has stopped the workload
    ],
)
def test_scaling_to_and_from_zero(autoscaler, now, target, replicas, was_idle, minimum, orders, expected) -> None:
    metric = {"type": "External", "external": {"metric": {"name": "orders"}, "target": target}}
    scaler = autoscaler(metrics=[metric], minReplicas=minimum)
    scaler.status.conditions.add(type="ScaledToZero", status=str(was_idle))
    assert decide(scaler, scale_of(replicas), [], {}, History(), now, {0: {"": Fraction(orders)}}).replicas == expected
