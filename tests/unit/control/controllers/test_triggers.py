"""Which changes make a controller sync an object immediately."""

import pytest
from support.memory_client import environment, fill
from support.watch_caches import make

from knarr.control.controllers.jobs.cronjob import CronJobController
from knarr.control.controllers.workloads.disruption import DisruptionController
from knarr.control.controllers.workloads.statefulset import StatefulSetController


async def queue_after(controller, changed):
    """Empty a controller's queue, deliver a changed object, and return the queue."""
    while len(controller.queue):
        controller.queue.done(await controller.queue.get())
    changed.metadata.resourceVersion = "2"
    fill(controller.env.informer(type(changed)), changed)
    return controller.queue


@pytest.mark.parametrize(
    ("spec", "is_immediate"),
    [
        ("schedule: 0 4 * * *", False),
        ("schedule: 0 3 * * *, timeZone: UTC", False),
        ("schedule: 0 3 * * *, concurrencyPolicy: Forbid", True),
        ("schedule: nonsense", True),
    ],
)
async def test_a_new_schedule_waits_for_its_next_run(spec, is_immediate):
    controller = CronJobController(environment(make("cronjobs", "a/nightly", "spec: {schedule: 0 3 * * *}")))
    queue = await queue_after(controller, make("cronjobs", "a/nightly", f"spec: {{{spec}}}"))
    assert len(queue) == is_immediate
    queue.flush_delayed()
    assert len(queue) == 1


@pytest.mark.parametrize(("before", "after"), [("shop", "debug"), ("debug", "shop")])
async def test_a_relabeled_pod_updates_the_budget_that_it_leaves_or_joins(before, after):
    budget = make("poddisruptionbudgets", "a/web", "spec: {selector: {matchLabels: {tier: shop}}}")
    controller = DisruptionController(environment(budget, make("pods", "a/web-1", "", labels={"tier": before})))
    queue = await queue_after(controller, make("pods", "a/web-1", "", labels={"tier": after}))
    assert len(queue) == 1


@pytest.mark.parametrize(
    ("plural", "key", "is_woken"),
    [
        ("persistentvolumeclaims", "a/data-my-db-0", True),
        ("persistentvolumeclaims", "a/data-other-0", False),
        ("pods", "a/my-db-0", True),
    ],
)
async def test_a_removal_wakes_the_stateful_set_that_needs_the_name(plural, key, is_woken):
    removed = make(plural, key, "")
    controller = StatefulSetController(environment(make("statefulsets", "a/my-db", ""), removed))
    while len(controller.queue):
        controller.queue.done(await controller.queue.get())
    controller.env.informer(type(removed))._replace({})
    assert len(controller.queue) == is_woken
