"""Informers and leader election against a real API server, also across its restarts."""

import asyncio
import contextlib
import logging
from typing import Any

import pytest
from support.clocks import run_in_virtual_time

from knarr.control.api import meta
from knarr.control.api.codec import from_json
from knarr.control.client import Client, Informer, LeaderElector, errors
from knarr.control.client.election import LEASE_S
from knarr.protos.k8s import coordination_v1_pb2 as coordination
from knarr.protos.k8s import core_v1_pb2 as core


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


def config_map(name: str, **labels: str) -> core.ConfigMap:
    return from_json(
        {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name, "namespace": "default", "labels": labels}}
    )


class Recorder:
    """A handler that records its notifications."""

    def __init__(self) -> None:
        self.heard: list[tuple[str | None, str | None]] = []
        self._changed = asyncio.Event()

    def __call__(self, old: Any, new: Any) -> None:
        self.heard.append((old and old.metadata.name, new and new.metadata.name))
        self._changed.set()

    async def wait_for_events(self, count: int) -> list[tuple[str | None, str | None]]:
        async with asyncio.timeout(60):
            while len(self.heard) < count:
                self._changed.clear()
                await self._changed.wait()
        return self.heard


async def test_an_informer_tracks_changes_and_notifies_in_order(client: Client) -> None:
    await client.create(config_map("a", color="red"))
    informer = Informer(client, core.ConfigMap)
    recorder = Recorder()
    informer.add_handler(recorder)
    informer.add_index("color", lambda obj: [obj.metadata.labels.get("color", "")])
    task = asyncio.create_task(informer.run())
    await informer.synced()
    assert informer.get("default/a") is not None and len(informer.list()) == 1
    created = await client.create(config_map("b", color="red"))
    assert await recorder.wait_for_events(2) == [(None, "a"), (None, "b")]
    assert [obj.metadata.name for obj in informer.by_index("color", "red")] == ["a", "b"]
    created.metadata.labels["color"] = "blue"
    await client.update(created)
    await client.delete(core.ConfigMap, "a", namespace="default")
    assert (await recorder.wait_for_events(4))[2:] == [("b", "b"), ("a", None)]
    assert informer.by_index("color", "red") == []
    late = Recorder()
    informer.add_handler(late)
    assert late.heard == [(None, "b")]
    task.cancel()


async def test_an_informer_survives_a_server_restart_and_reports_only_differences(
    server: Any, make_server: Any, client: Client
) -> None:
    for name in ("a", "b"):
        await client.create(config_map(name))
    informer = Informer(client, core.ConfigMap)
    recorder = Recorder()
    informer.add_handler(recorder)
    task = asyncio.create_task(informer.run())
    await recorder.wait_for_events(2)
    await server.stop()
    other = make_server(server.store_url)
    await other.start()
    async with Client(other.address) as other_client:
        await other_client.delete(core.ConfigMap, "a", namespace="default")
        await other_client.create(config_map("c"))
    await other.stop()
    await server.start()
    assert sorted((await recorder.wait_for_events(4))[2:], key=str) == [("a", None), (None, "c")]
    task.cancel()


async def test_an_informer_lists_again_if_its_version_has_expired(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def expired(*_: Any, **__: Any) -> Any:
        raise errors.Expired("too old resource version")
        yield

    monkeypatch.setattr(client, "watch", expired)
    await client.create(config_map("missed"))
    informer = Informer(client, core.ConfigMap)
    informer.resource_version = "1"
    task = asyncio.create_task(informer.run())
    await informer.synced()
    task.cancel()
    assert informer.get("default/missed") is not None


async def test_one_leads_and_another_takes_over_when_it_stops(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(
        "knarr.control.client.election.RENEW_AT", 0.001
    )  # frequent renewals of a lease that cannot expire
    order: list[str] = []
    elected = asyncio.Event()

    def elector(identity: str) -> LeaderElector:
        return LeaderElector(client, "test", identity, lease_s=600, renew_deadline_s=400, retry_s=0.3)

    async def lead(identity: str) -> None:
        order.append(identity)
        elected.set()
        await asyncio.Event().wait()

    first, second = elector("one"), elector("two")
    one = asyncio.create_task(first.run(lambda: lead("one")))
    async with asyncio.timeout(60):
        await elected.wait()
    elected.clear()
    two = asyncio.create_task(second.run(lambda: lead("two")))
    lease = await client.get(coordination.Lease, "test", namespace="kube-system")
    assert lease.spec.holderIdentity == "one" and first.is_leader and not second.is_leader
    one.cancel()
    async with asyncio.timeout(60):
        await elected.wait()
    assert order == ["one", "two"] and second.is_leader
    stolen = await client.get(coordination.Lease, "test", namespace="kube-system")
    stolen.metadata.resourceVersion = ""
    stolen.spec.holderIdentity = "thief"
    stolen.spec.leaseDurationSeconds = 1
    await client.update(stolen)
    elected.clear()
    async with asyncio.timeout(60):
        await elected.wait()
    assert order == ["one", "two", "two"]
    two.cancel()


class DegradingServer:
    """An apiserver that grants a lease once, then fails slowly, and finally stops responding."""

    asked = 0

    async def get(self, *_: Any, **__: Any) -> Any:
        self.asked += 1
        if self.asked == 1:
            raise errors.NotFound("no lease")
        if self.asked > 3:
            await asyncio.Event().wait()
        await asyncio.sleep(2.9)
        raise errors.Unavailable("late")

    async def create(self, lease: Any) -> Any:
        return lease

    update = get


def test_a_leader_that_cannot_renew_steps_down_before_its_lease_expires() -> None:
    async def leadership_duration_s() -> float:
        loop = asyncio.get_running_loop()
        times = []
        stopped = asyncio.Event()

        async def lead() -> None:
            times.append(loop.time())
            try:
                await asyncio.Event().wait()
            finally:
                times.append(loop.time())
                stopped.set()

        campaign = asyncio.create_task(LeaderElector(DegradingServer(), "test", "one").run(lead))  # type: ignore[arg-type]
        await stopped.wait()
        campaign.cancel()
        await asyncio.gather(campaign, return_exceptions=True)
        return times[1] - times[0]

    assert run_in_virtual_time(leadership_duration_s()) < LEASE_S


class CountingServer:
    """An apiserver with one lease."""

    def __init__(self) -> None:
        self.asked: list[str] = []

    async def get(self, *_: Any, **__: Any) -> Any:
        self.asked.append("get")
        raise errors.NotFound("no lease")

    async def create(self, lease: Any) -> Any:
        self.asked.append("create")
        return lease

    async def update(self, lease: Any) -> Any:
        self.asked.append("update")
        return lease


def test_a_leader_renews_its_lease_with_one_request_each_five_seconds() -> None:
    async def requests_in_a_minute() -> list[str]:
        server = CountingServer()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(59):
                await LeaderElector(server, "test", "one").run(asyncio.Event().wait)  # type: ignore[arg-type]
        return server.asked

    requests = run_in_virtual_time(requests_in_a_minute())
    assert requests[:2] == ["get", "create"]
    assert requests.count("update") == 11 and requests.count("get") == 2  # the second one is for the release


class SlowServer(CountingServer):
    """An overloaded apiserver: each update takes several seconds."""

    async def update(self, lease: Any) -> Any:
        await asyncio.sleep(4.5)
        return await super().update(lease)


def test_a_leader_keeps_its_lease_while_the_server_is_slow() -> None:
    async def count_terms() -> int:
        times = 0

        async def lead() -> None:
            nonlocal times
            times += 1
            await asyncio.Event().wait()

        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(600):
                await LeaderElector(SlowServer(), "test", "one").run(lead)  # type: ignore[arg-type]
        return times

    assert run_in_virtual_time(count_terms()) == 1


class UnreachableServer:
    """An unreachable apiserver."""

    asked = 0

    async def watch(self, *_: Any, **__: Any) -> Any:
        self.asked += 1
        raise errors.Unavailable("down")
        yield


def test_an_informer_backs_off_while_the_server_is_down() -> None:
    async def requests_in_a_minute() -> int:
        down = UnreachableServer()
        informer = Informer(down, core.ConfigMap)  # type: ignore[arg-type]
        informer.resource_version = "1"
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(60):
                await informer.run()
        return down.asked

    assert run_in_virtual_time(requests_in_a_minute()) < 60


async def test_an_unreachable_server_is_reported_with_its_address() -> None:
    async with Client("127.0.0.1:1", timeout_s=5) as client:
        with pytest.raises(errors.Unavailable, match=r"the apiserver at 127.0.0.1:1 cannot be reached"):
            await client.get(core.Pod, "x", namespace="default")


def test_conditions_keep_their_transition_time_while_the_status_stays() -> None:
    pod = core.Pod()
    assert meta.set_condition(pod.status.conditions, "Ready", "True", "A")
    pod.status.conditions[0].lastTransitionTime.seconds = 1
    assert meta.set_condition(pod.status.conditions, "Ready", "True", "B")
    assert pod.status.conditions[0].lastTransitionTime.seconds == 1
    assert not meta.set_condition(pod.status.conditions, "Ready", "True", "B")
    assert meta.set_condition(pod.status.conditions, "Ready", "False")
    assert pod.status.conditions[0].lastTransitionTime.seconds > 1 and not meta.pod_is_ready(pod)


async def test_a_persistent_permission_error_is_logged_once(caplog: pytest.LogCaptureFixture) -> None:
    retried = asyncio.Event()

    class Refusing:
        tries = 0

        async def list(self, *_: Any, **__: Any) -> Any:
            self.tries += 1
            if self.tries == 4:
                retried.set()
            raise errors.Forbidden("nodes may not list them")

    informer: Informer[core.Secret] = Informer(Refusing(), core.Secret)  # type: ignore[arg-type]
    task = asyncio.create_task(informer.run())
    async with asyncio.timeout(60):
        await retried.wait()
    task.cancel()
    causes = [vars(record).get("cause") for record in caplog.records if record.levelno >= logging.INFO]
    assert causes == ["nodes may not list them"]
