"""The changes in the cluster after which the scheduler tries a pending pod again."""

import pytest

from knarr.control.api import meta
from knarr.control.scheduler.cache import record_of
from knarr.control.scheduler.scheduler import Scheduler
from knarr.protos.k8s import core_v1_pb2 as core

PLUGINS = {"NodeResourcesFit", "NodeVolumeLimits", "InterPodAffinity", "PodTopologySpread"}
INTER_POD = {"InterPodAffinity", "PodTopologySpread"}


@pytest.fixture
def scheduler():
    """A scheduler with a pending pod for each plugin, which is named after the plugin that rejected it."""
    scheduler = Scheduler(None, now=lambda: 0)
    for plugin in PLUGINS:
        scheduler.queue.add(plugin, 0, 0)
        scheduler.queue.rest(scheduler.queue.pop(0).key, [plugin], 0)
    return scheduler


def retried(scheduler):
    return {entry.key for entry in iter(lambda: scheduler.queue.pop(0), None)}


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        ({"metadata": {"labels": {"app": "db"}}}, INTER_POD),
        ({"metadata": {"deletionTimestamp": {"seconds": 1}}}, INTER_POD),
        ({"spec": {"resources": {"requests": {"cpu": {"string": "1"}}}}}, {"NodeResourcesFit"}),
        ({"status": {"phase": "Succeeded"}}, PLUGINS),
        ({"status": {"phase": "Running", "startTime": {"seconds": 1}}}, set()),
    ],
)
def test_a_change_to_a_running_pod_retries_the_pods_that_it_can_help(scheduler, pod, change, expected):
    old = pod(on="a", resources={"requests": {"cpu": "2"}})
    scheduler.cache.set_pod(old)
    new = meta.copy_of(old)
    new.MergeFrom(core.Pod(**change))
    scheduler._pod_changed(old, new)
    assert retried(scheduler) == expected


def test_a_pod_that_is_deleted_during_its_binding_frees_its_node(scheduler, pod):
    scheduler.cache.assume(record_of(pod(), "a"))
    scheduler._pod_changed(pod(), None)
    assert retried(scheduler) == PLUGINS


def test_new_labels_of_a_namespace_can_satisfy_affinity(scheduler):
    scheduler.namespaces._notify(core.Namespace(), core.Namespace(metadata={"labels": {"team": "red"}}))
    assert retried(scheduler) == {"InterPodAffinity"}


def test_a_pod_gets_the_node_that_an_earlier_leader_nominated(scheduler, node, pod):
    scheduler.cache.set_node(node("large", cpu="64"))
    scheduler.cache.set_node(node("small"))
    waiting = pod(cpu="3")
    waiting.status.nominatedNodeName = "small"
    scheduler._pod_changed(None, waiting)
    assert scheduler._decide(waiting, record_of(waiting), ()).node == "small"


def test_a_late_event_from_before_the_binding_does_not_schedule_a_pod_again(scheduler, pod):
    scheduler.cache.assume(record_of(pod(), "a"))
    scheduler._pod_changed(pod(), pod())
    assert retried(scheduler) == set()
