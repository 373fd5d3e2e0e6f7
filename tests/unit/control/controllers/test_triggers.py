"""Which changes make a controller sync an object immediately."""

import pytest
from support.memory_client import environment, fill
from support.watch_caches import make

from knarr.control.controllers.jobs.cronjob import CronJobController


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
