"""The control plane's loops count as stuck if they are at fault themselves, but not while a server stalls."""

import asyncio
from collections.abc import AsyncIterator, Coroutine
from types import SimpleNamespace
from typing import Any

import pytest
from support.clocks import run_in_virtual_time

from knarr.concurrency import progress
from knarr.concurrency.tasks import race
from knarr.control.apiserver.store import feed
from knarr.control.client import LeaderElector, errors
from knarr.control.client.calls import Calls
from knarr.control.controllers.controller import Controller, Environment
from knarr.processes import watchdog
from knarr.protos.etcd import rpc_pb2


@pytest.fixture(autouse=True)
def idle_host(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(progress, "_open", {})
    monkeypatch.setattr(watchdog, "_has_busy_thread", lambda: False)
    for module in (watchdog, feed):
        monkeypatch.setattr(module, "until_tick", lambda period_s: period_s)


def stuck_loop(work: Coroutine[Any, Any, None]) -> str:
    """Return the name of the loop that gets stuck within ten minutes, or an empty string."""
    return run_in_virtual_time(race(work, watchdog.until_stuck(), asyncio.sleep(600, ""))).partition(" made no")[0]


async def forever(*_: object, **__: object) -> None:
    await asyncio.Event().wait()


async def silent_watch(*_: object, **__: object) -> AsyncIterator[None]:
    yield await forever()


def test_an_elector_that_keeps_trying_is_healthy() -> None:
    stalled_server = SimpleNamespace(get=forever, watch=silent_watch)
    assert not stuck_loop(LeaderElector(stalled_server, "test", "one").run(forever))


@pytest.mark.parametrize("stuck", ["", "leader election"])
def test_a_leader_is_healthy_only_while_it_renews_its_lease(stuck: str) -> None:
    async def get(*_: object, **__: object) -> None:
        raise errors.NotFound("no lease")

    async def write(lease: object) -> object:
        return lease

    async def lead() -> None:
        with progress.waiting():  # what the controllers wait for says nothing about the elector
            await forever()

    elector = LeaderElector(SimpleNamespace(get=get, create=write, update=write, watch=silent_watch), "test", "one")
    if stuck:
        elector._renew_until_lost = forever
    assert stuck_loop(elector.run(lead)) == stuck


@pytest.mark.parametrize(("key", "stuck"), [("done", ""), ("call", ""), ("deadlock", "the test controller")])
def test_a_worker_is_stuck_unless_it_waits_for_work_or_for_the_server(key: str, stuck: str) -> None:
    client = SimpleNamespace(_check=None, server="", _timeout_s=None, _metadata=())

    class Example(Controller):
        name = "test"

        async def sync(self, key: str) -> None:
            if key != "done":
                await (Calls._call(client, forever, None) if key == "call" else forever())

    async def run() -> None:
        controller = Example(Environment(client))
        controller.queue.add(key)
        await controller.run()

    assert stuck_loop(run()) == stuck


@pytest.mark.parametrize(
    ("store", "stuck"), [("idle", ""), ("stalled", ""), ("other keys", ""), ("new objects", "the watch of the store")]
)
def test_a_silent_watch_is_stuck_only_if_the_store_has_newer_objects(store: str, stuck: str) -> None:
    async def read(*_: object, min_mod_revision: int = 0, **__: object) -> rpc_pb2.RangeResponse:
        if not caches.ready.is_set() or store == "idle":
            return rpc_pb2.RangeResponse(header={"revision": 1})
        if store == "stalled":
            await forever()
        is_found = store == "new objects" and min_mod_revision == 2
        return rpc_pb2.RangeResponse(header={"revision": 2}, kvs=[{"mod_revision": 2}] if is_found else [])

    caches = feed.Feed(SimpleNamespace(range=read, watch=silent_watch))
    assert stuck_loop(caches.run()) == stuck
