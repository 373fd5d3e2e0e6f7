"""The pool of spare sandboxes: its size, which pods get them, and the cleanup of unused ones."""

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from knarr.cri_runtime.network.errors import AddressesExhausted
from knarr.cri_runtime.pod import sandbox_pool
from knarr.cri_runtime.pod.sandbox_pool import POOL_SIZE_MAX, SandboxPool, kind_of
from knarr.protos.cri import runtime_pb2 as cri


def pod(pid: Any = cri.POD, **fields: Any) -> cri.PodSandboxConfig:
    config = cri.PodSandboxConfig(metadata=cri.PodSandboxMetadata(name="web"), **fields)
    config.linux.security_context.namespace_options.pid = pid
    return config


class FakeFactory:
    """Creates fake sandboxes and tracks those that exist."""

    def __init__(self) -> None:
        self.sandboxes: list[Any] = []
        self.go = asyncio.Event()
        self.go.set()
        self.pool = SandboxPool(self.make, self.tear_down)

    async def make(self, kind: cri.PodSandboxConfig) -> Any:
        await self.go.wait()
        connection = SimpleNamespace(closed=False)
        sandbox = SimpleNamespace(kind=kind, connection=connection)
        sandbox.require_supervisor = lambda: sandbox
        self.sandboxes.append(sandbox)
        return sandbox

    async def tear_down(self, sandbox: Any) -> None:
        self.sandboxes.remove(sandbox)


async def test_only_the_next_pod_of_the_same_kind_gets_the_spare_sandbox() -> None:
    factory = FakeFactory()
    factory.pool.prepare(pod())
    factory.pool.prepare(pod())
    assert await factory.pool.take(pod(hostname="other")) is factory.sandboxes[0]
    assert await factory.pool.take(pod()) is None
    assert len(factory.sandboxes) == 1


async def settle() -> None:
    """Let the pool fill, which takes event loop iterations but no time."""
    for _ in range(10 * POOL_SIZE_MAX):
        await asyncio.sleep(0)


async def start_pods(factory: FakeFactory, count: int) -> None:
    """Start ``count`` pods at once, then let the pool refill."""
    for _ in range(count):
        await factory.pool.take(pod())
    factory.sandboxes.clear()
    factory.pool.prepare(pod())
    await settle()


async def test_the_pool_size_follows_the_largest_burst_of_the_last_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    started = loop.time()
    monkeypatch.setattr(loop, "time", lambda: started)
    factory = FakeFactory()
    await start_pods(factory, 5)
    assert len(factory.sandboxes) == 5
    monkeypatch.setattr(loop, "time", lambda: started + sandbox_pool.SURPLUS_S - 1)
    await factory.pool.take(pod())
    factory.pool.prepare(pod())
    await settle()
    assert len(factory.sandboxes) == 6  # one of them belongs to a pod
    monkeypatch.setattr(loop, "time", lambda: started + sandbox_pool.SURPLUS_S + 1)
    await settle()
    assert len(factory.sandboxes) == 2
    factory.pool.prepare(pod())
    await settle()
    assert len(factory.sandboxes) == 2


async def test_the_pool_size_is_bounded() -> None:
    factory = FakeFactory()
    await start_pods(factory, POOL_SIZE_MAX + 1)
    assert len(factory.sandboxes) == POOL_SIZE_MAX


async def test_the_pool_is_not_refilled_while_pods_arrive() -> None:
    factory = FakeFactory()
    await start_pods(factory, 3)
    factory.go.clear()
    factory.pool.prepare(pod())
    await factory.pool.take(pod())
    factory.pool.prepare(pod())
    await settle()
    await factory.pool.take(pod())
    factory.go.set()
    await settle()
    assert len(factory.sandboxes) == 4  # the one whose creation had already started


async def test_a_spare_sandbox_of_another_kind_is_discarded() -> None:
    factory = FakeFactory()
    factory.pool.prepare(pod(cri.POD))
    assert await factory.pool.take(pod(cri.CONTAINER)) is None
    await factory.pool.aclose()
    assert factory.sandboxes == []


async def test_a_request_that_is_cancelled_during_the_creation_leaves_nothing() -> None:
    factory = FakeFactory()
    factory.go.clear()
    factory.pool.prepare(pod())
    taking = asyncio.create_task(factory.pool.take(pod()))
    await asyncio.sleep(0)
    taking.cancel()
    with pytest.raises(asyncio.CancelledError):
        await taking
    factory.go.set()
    await factory.pool.aclose()
    assert factory.sandboxes == []


async def test_a_spare_sandbox_whose_supervisor_died_is_not_used() -> None:
    factory = FakeFactory()
    factory.pool.prepare(pod())
    await settle()
    factory.sandboxes[0].connection.closed = True
    assert await factory.pool.take(pod()) is None
    await factory.pool.aclose()
    assert factory.sandboxes == []


async def test_a_spare_sandbox_whose_supervisor_died_is_removed_at_once() -> None:
    factory = FakeFactory()
    await start_pods(factory, 3)
    dead = factory.sandboxes[1]
    dead.connection.closed = True
    factory.pool.discard_dead()
    await settle()
    assert dead not in factory.sandboxes and len(factory.sandboxes) == 2


async def test_a_failed_spare_sandbox_leaves_the_creation_to_the_next_pod() -> None:
    async def fail(kind: cri.PodSandboxConfig) -> Any:
        raise AddressesExhausted("all are taken")

    async def unmake(sandbox: Any) -> None:
        pytest.fail("there is nothing")

    pool = SandboxPool(fail, unmake)
    pool.prepare(pod())
    assert await pool.take(pod()) is None
    await pool.aclose()


def test_pods_with_special_namespaces_have_no_kind() -> None:
    own_ids = pod()
    own_ids.linux.security_context.namespace_options.userns_options.mode = cri.POD
    assert kind_of(own_ids) is None
    assert kind_of(pod(annotations={"dev.knarr/network": "none"})) is None
    assert kind_of(pod(hostname="a")) == kind_of(pod(port_mappings=[cri.PortMapping(host_port=80)]))
