"""A ReadWriteOncePod claim is used by one pod in the whole cluster."""

from dataclasses import replace

import pytest

from knarr.control.scheduler.cache import Cache, record_of
from knarr.control.scheduler.decision import decide
from knarr.control.scheduler.preemption import plan_preemption
from knarr.control.scheduler.storage import Storage

VOLUMES = [{"name": "data", "persistentVolumeClaim": {"claimName": "data"}}]


@pytest.fixture
def cache(node, pod):
    cache = Cache()
    for name in "ab":
        cache.set_node(node(name))
    cache.set_pod(pod("holder", on="b", volumes=VOLUMES, priority=5))
    cache.set_pod(pod("other", on="a"))
    return cache


def arguments(cache, pod):
    in_use = frozenset(cache.nodes_using("default/data"))
    storage = Storage(exclusive=frozenset(["default/data"]), exclusive_nodes=in_use)
    return pod, replace(record_of(pod), storage=storage), cache.nodes()


def test_no_node_takes_a_second_pod_until_the_first_has_finished(cache, pod):
    assert decide(*arguments(cache, pod(volumes=VOLUMES))).node is None
    finished = pod("holder", on="b", volumes=VOLUMES)
    finished.status.phase = "Succeeded"
    cache.set_pod(finished)
    assert decide(*arguments(cache, pod(volumes=VOLUMES))).node


def test_a_pod_that_is_being_bound_holds_the_claim(cache, pod):
    cache.remove_pod("default/holder")
    cache.assume(record_of(pod("next", volumes=VOLUMES), "a"))
    assert decide(*arguments(cache, pod(volumes=VOLUMES))).node is None
    cache.unassume("default/next")
    assert not cache.nodes_using("default/data")


def test_only_a_higher_priority_pod_preempts_the_holder(cache, pod):
    assert plan_preemption(*arguments(cache, pod(volumes=VOLUMES, priority=5))) is None
    plan = plan_preemption(*arguments(cache, pod(volumes=VOLUMES, priority=6)))
    assert (plan.node, [victim.key for victim in plan.victims]) == ("b", ["default/holder"])
