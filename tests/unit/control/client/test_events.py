"""Events survive a short outage of the API server, and the shutdown of their component."""

import asyncio

import pytest
from support.clocks import run_in_virtual_time

from knarr.concurrency.tasks import background
from knarr.control.api import errors
from knarr.control.client.events import EventRecorder
from knarr.protos.k8s import core_v1_pb2 as core


class Server:
    """Stores events after 0.1 s, and replies after 0.2 s. The first requests fail with ``failures``."""

    def __init__(self, failures=()):
        self.failures = list(failures)
        self.events = {}

    async def create(self, event):
        await asyncio.sleep(0.1)
        if self.failures:
            raise self.failures.pop()("it failed")
        if self.events.setdefault(event.metadata.name, event) is not event:
            raise errors.AlreadyExists("it exists")
        await asyncio.sleep(0.1)
        return event

    async def patch(self, kind, name, patch, **options):
        self.events[name].count = patch["count"]
        return self.events[name]


def stored_after(server, seconds):
    async def record():
        recorder = EventRecorder(server, "test")
        for name in ("first", "second", "first"):
            recorder.normal(core.Pod(metadata={"name": name}), "Started", "it has started")
        async with background(recorder.run()):
            await asyncio.sleep(seconds)

    run_in_virtual_time(record())
    return [(event.involvedObject.name, event.count) for event in server.events.values()]


@pytest.mark.parametrize("seconds", [0.05, 0.15])
def test_an_event_that_is_on_its_way_at_the_shutdown_is_stored_once(seconds):
    assert stored_after(Server(), seconds) == [("first", 2), ("second", 1)]


@pytest.mark.parametrize("error", [errors.Unavailable, errors.Timeout, errors.TooManyRequests])
def test_events_wait_for_the_server(error):
    assert stored_after(Server([error] * 5), 300) == [("first", 2), ("second", 1)]


@pytest.mark.parametrize("failures", [[errors.Forbidden], [errors.Unavailable] * 12])
def test_an_event_that_cannot_be_stored_does_not_hold_up_the_others(failures):
    assert stored_after(Server(failures), 300) == [("second", 1), ("first", 1)]
