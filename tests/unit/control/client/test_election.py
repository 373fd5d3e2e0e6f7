"""Leader election: one candidate leads, and a leader that has lost its lease stops acting."""

import asyncio

import pytest
from support.waiting import until_async

from knarr.control.client import Client, LeaderElector, election, errors
from knarr.protos.k8s import core_v1_pb2 as core


@pytest.fixture
def store_kind() -> str:
    return "raftstore"


async def test_a_successor_takes_over_immediately_when_the_leader_stops(client: Client) -> None:
    leaders: asyncio.Queue[str] = asyncio.Queue()
    electors: dict[str, LeaderElector] = {}

    def run(identity: str) -> asyncio.Task[None]:
        async def lead() -> None:
            leaders.put_nowait(identity)
            await asyncio.Event().wait()

        elector = electors[identity] = LeaderElector(
            client, "test", identity, lease_s=600, renew_deadline_s=400, retry_s=300
        )
        return asyncio.create_task(elector.run(lead))

    first = run("one")
    assert await asyncio.wait_for(leaders.get(), 60) == "one"
    second = run("two")
    await until_async(lambda: electors["two"]._observed, "the second candidate to find the lease taken")
    first.cancel()
    assert await asyncio.wait_for(leaders.get(), 60) == "two"  # long before its next retry
    second.cancel()


async def test_a_leader_past_its_renew_deadline_cannot_write(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its own clock shows that the lease has expired before the server can report a new leader."""
    elector = LeaderElector(client, "test", "one")
    guarded = client.checked(elector.check)
    with pytest.raises(errors.Unavailable, match="no longer holds the lease test"):
        await guarded.get(core.Namespace, "default")

    async def lead() -> None:
        await guarded.create(core.ConfigMap(metadata={"name": "a", "namespace": "default"}))
        now = election._now()
        monkeypatch.setattr(election, "_now", lambda: now + election.RENEW_DEADLINE_S + 1)
        with pytest.raises(errors.Unavailable, match="must not act"):
            await guarded.create(core.ConfigMap(metadata={"name": "b", "namespace": "default"}))

    await elector.run(lead)
    assert [item.metadata.name for item in (await client.list(core.ConfigMap, "default")).items] == ["a"]


def test_the_identity_survives_a_restart_but_differs_between_hosts(monkeypatch: pytest.MonkeyPatch) -> None:
    identity = election.identity_of("127.0.0.1:1")
    assert identity == election.identity_of("127.0.0.1:1") != election.identity_of("127.0.0.1:2")
    monkeypatch.setattr("os.readlink", lambda _: "net:[1]")  # another network namespace
    assert election.identity_of("127.0.0.1:1") != identity
