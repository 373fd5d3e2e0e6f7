"""The sandboxes that wait for their pods: how many, who gets them, and what becomes of them when nobody does."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from cri_runtime.network.errors import AddressesExhausted
from cri_runtime.pod import sandbox_pool
from cri_runtime.pod.sandbox_pool import POOL_SIZE_MAX, SandboxPool, kind_of
from protos.cri import runtime_pb2 as cri


def pod(pid: Any = cri.POD, **fields: Any) -> cri.PodSandboxConfig:
    config = cri.PodSandboxConfig(metadata=cri.PodSandboxMetadata(name="web"), **fields)
    config.linux.security_context.namespace_options.pid = pid
    return config


class Maker:
    """Makes sandboxes that are no more than objects, and remembers which are there."""

    def __init__(self) -> None:
        self.there: list[Any] = []
        self.go = asyncio.Event()
        self.go.set()
        self.ahead = SandboxPool(self.make, self.tear_down)

    async def make(self, kind: cri.PodSandboxConfig) -> Any:
        await self.go.wait()
        connection = SimpleNamespace(closed=False)
        sandbox = SimpleNamespace(kind=kind, connection=connection)
        sandbox.require_supervisor = lambda: sandbox
        self.there.append(sandbox)
        return sandbox

    async def tear_down(self, sandbox: Any) -> None:
        self.there.remove(sandbox)


async def test_the_next_pod_of_the_kind_gets_it_and_one_after_it_does_not() -> None:
    maker = Maker()
    maker.ahead.prepare(pod())
    maker.ahead.prepare(pod())
    assert await maker.ahead.take(pod(hostname="other")) is maker.there[0]
    assert await maker.ahead.take(pod()) is None
    assert len(maker.there) == 1


async def settle() -> None:
    """Let what is made ahead be made: it takes turns of the loop, and no time."""
    for _ in range(10 * POOL_SIZE_MAX):
        await asyncio.sleep(0)


async def come(maker: Maker, count: int) -> None:
    """So many pods at once; then all of them run, and what they make ahead is made."""
    for _ in range(count):
        await maker.ahead.take(pod())
    maker.there.clear()
    maker.ahead.prepare(pod())
    await settle()


async def test_as_many_wait_as_came_at_once_within_the_last_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sandbox_pool, "SURPLUS_S", 0.1)
    maker = Maker()
    await come(maker, 5)
    assert len(maker.there) == 5
    await maker.ahead.take(pod())
    maker.ahead.prepare(pod())
    await settle()
    assert len(maker.there) == 6  # one of them has its pod
    await asyncio.sleep(0.2)
    assert len(maker.there) == 2
    maker.ahead.prepare(pod())
    await settle()
    assert len(maker.there) == 2


async def test_there_is_a_bound() -> None:
    maker = Maker()
    await come(maker, POOL_SIZE_MAX + 1)
    assert len(maker.there) == POOL_SIZE_MAX


async def test_none_is_made_while_pods_come() -> None:
    maker = Maker()
    await come(maker, 3)
    maker.go.clear()
    maker.ahead.prepare(pod())
    await maker.ahead.take(pod())
    maker.ahead.prepare(pod())
    await settle()
    await maker.ahead.take(pod())
    maker.go.set()
    await settle()
    assert len(maker.there) == 4  # the one that was being made already


async def test_a_spare_sandbox_of_another_kind_is_discarded() -> None:
    maker = Maker()
    maker.ahead.prepare(pod(cri.POD))
    assert await maker.ahead.take(pod(cri.CONTAINER)) is None
    await maker.ahead.aclose()
    assert maker.there == []


async def test_a_request_that_is_cancelled_during_the_creation_leaves_nothing() -> None:
    maker = Maker()
    maker.go.clear()
    maker.ahead.prepare(pod())
    taking = asyncio.create_task(maker.ahead.take(pod()))
    await asyncio.sleep(0)
    taking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await taking
    maker.go.set()
    await maker.ahead.aclose()
    assert maker.there == []


async def test_one_whose_supervisor_died_is_not_given_away() -> None:
    maker = Maker()
    maker.ahead.prepare(pod())
    await settle()
    maker.there[0].connection.closed = True
    assert await maker.ahead.take(pod()) is None
    await maker.ahead.aclose()
    assert maker.there == []


async def test_a_spare_sandbox_whose_supervisor_died_is_removed_at_once() -> None:
    maker = Maker()
    await come(maker, 3)
    dead = maker.there[1]
    dead.connection.closed = True
    maker.ahead.discard_dead()
    await settle()
    assert dead not in maker.there and len(maker.there) == 2


async def test_a_failed_spare_sandbox_leaves_the_creation_to_the_next_pod() -> None:
    async def fail(kind: cri.PodSandboxConfig) -> Any:
        raise AddressesExhausted("all are taken")

    async def unmake(sandbox: Any) -> None:
        pytest.fail("there is nothing")

    ahead = SandboxPool(fail, unmake)
    ahead.prepare(pod())
    assert await ahead.take(pod()) is None
    await ahead.aclose()


def test_pods_with_something_of_their_own_have_no_kind() -> None:
    own_ids = pod()
    own_ids.linux.security_context.namespace_options.userns_options.mode = cri.POD
    assert kind_of(own_ids) is None
    assert kind_of(pod(annotations={"dev.knarr/network": "none"})) is None
    assert kind_of(pod(hostname="a")) == kind_of(pod(port_mappings=[cri.PortMapping(host_port=80)]))
