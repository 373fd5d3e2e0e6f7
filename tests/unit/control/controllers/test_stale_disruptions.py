"""A DisruptionTarget condition is reset if the deletion that it announces does not follow."""

import pytest
from support.memory_client import NOW, environment, fill

from knarr.control.api import errors
from knarr.control.controllers.cleanup.stale_disruptions import STALE_AFTER_S, StaleDisruptionController, stale_at
from knarr.protos.k8s.core_v1_pb2 import Pod


def target(status="True", reason="PreemptionByScheduler", phase="Running", **metadata):
    pod = Pod(metadata={"namespace": "a", "name": "web", "resourceVersion": "1"} | metadata, status={"phase": phase})
    condition = pod.status.conditions.add(type="DisruptionTarget", status=status, reason=reason)
    condition.lastTransitionTime.seconds = int(NOW)
    return pod


async def test_the_condition_is_reset_when_it_becomes_stale():
    env = environment(stored=[target()], now=NOW + STALE_AFTER_S - 1)
    controller = StaleDisruptionController(env)
    fill(controller.pods, target())

    async def condition_after_sync():
        assert len(controller.queue) == 1
        await controller.sync(await controller.queue.get())
        controller.queue.done("a/web")
        (condition,) = env.client.all(Pod)[0].status.conditions
        return condition.status, condition.reason

    assert await condition_after_sync() == ("True", "PreemptionByScheduler")
    env.now = lambda: NOW + STALE_AFTER_S
    controller.queue.flush_delayed()
    assert await condition_after_sync() == ("False", "")


@pytest.mark.parametrize(
    "change",
    [
        {"status": "False"},
        {"reason": "TerminationByKubelet"},
        {"phase": "Failed"},
        {"deletionTimestamp": {"seconds": 1}},
    ],
)
def test_an_accurate_condition_never_becomes_stale(change):
    assert stale_at(target(**change)) is None


async def test_an_outdated_cache_does_not_reset_the_condition_of_a_deleted_pod():
    deleted = target(resourceVersion="2", deletionTimestamp={"seconds": 1})
    env = environment(target(), stored=[deleted], now=NOW + STALE_AFTER_S)
    with pytest.raises(errors.Conflict):
        await StaleDisruptionController(env).sync("a/web")
