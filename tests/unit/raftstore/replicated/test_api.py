"""raftos' public API: names, defaults, objects, callbacks."""

import asyncio
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import knarr.raftstore.replicated as raftos
from knarr.raftstore.replicated import registry

pytestmark = [pytest.mark.slow, pytest.mark.timeout(60)]


@pytest.fixture(autouse=True)
def configured(tmp_path: Path) -> Iterator[None]:
    raftos.configure({"log_path": str(tmp_path), "heartbeat_interval": 0.15})  # keeps leaders stable on a busy host
    yield
    raftos.configure(raftos.config.default_settings())


@pytest.fixture
async def node(addresses: Callable[[int], list[str]]) -> Any:
    """A cluster of three in this process, as in raftos' example; the address of the leader."""
    cluster = addresses(3)
    await raftos.register(*cluster, cluster=cluster)
    leading = [asyncio.create_task(raftos.wait_until_leader(name)) for name in cluster]
    await asyncio.wait(leading, return_when=asyncio.FIRST_COMPLETED)
    for task in leading:
        task.cancel()
    yield raftos.get_leader()
    await raftos.stop()


def test_all_public_names_of_raftos_exist() -> None:
    names = "Replicated ReplicatedDict ReplicatedList config configure register stop get_leader wait_until_leader"
    assert set(names.split()) <= set(raftos.__all__)
    assert raftos.serializers.JSONSerializer and raftos.serializers.MessagePackSerializer


def test_settings_are_raftos_settings() -> None:
    raftos.configure({"log_path": "/test_path/", "SECRET_KEY": b"key", "salt": b"salt"})
    assert (raftos.config.log_path, raftos.config.secret_key, raftos.config.salt) == ("/test_path/", b"key", b"salt")
    raftos.configure({"heartbeat_interval": 0.3})
    assert raftos.config.election_interval == (1.5, 4.5)


def test_an_unknown_setting_is_named_and_changes_nothing() -> None:
    before = raftos.config.log_path
    with pytest.raises(raftos.ReplicationError, match="hartbeat"):
        raftos.configure({"log_path": "elsewhere", "hartbeat_interval": 1})
    assert raftos.config.log_path == before


async def test_the_readme_replicates_data(node: str) -> None:
    counter = raftos.Replicated(name="counter")
    data = raftos.ReplicatedDict(name="data")
    await counter.set(42)
    await data.update({"id": 337, "data": {"amount": 20000, "created_at": "7/11/16 18:45"}})
    assert await counter.get() == 42
    assert await data["id"] == 337
    assert await raftos.ReplicatedDict(name="data")["data"] == {"amount": 20000, "created_at": "7/11/16 18:45"}


async def test_requests_go_to_the_leader_also_before_it_knows_that_it_may_lead(monkeypatch: pytest.MonkeyPatch) -> None:
    follower = SimpleNamespace(address="a:1", leader="b:1")
    elected = SimpleNamespace(address="b:1", leader=None)
    monkeypatch.setattr(registry, "_replicas", [follower, elected])
    assert await registry.active_replica() is elected
    follower.leader = "elsewhere:1"
    assert await registry.active_replica() is follower


async def test_dictionaries(node: str) -> None:
    data = raftos.ReplicatedDict(name="d")
    assert await data.get() == {}
    await data.update({"a": 1, "b": 2, "c": 3})
    await data.delete("a")
    assert await data.pop("b", None) == 2
    assert await data.pop("b", "gone") == "gone"
    with pytest.raises(KeyError):
        await data.delete("a")
    assert list(await data.keys()) == ["c"]
    assert list(await data.values()) == [3]
    assert list(await data.items()) == [("c", 3)]
    assert await data.length() == 1


async def test_lists(node: str) -> None:
    data = raftos.ReplicatedList(name="l")
    await asyncio.gather(*(data.append(n) for n in range(20)))
    await data.extend([20, 21])
    assert sorted(await data.get()) == list(range(22))
    assert (await data[-1], await data.length()) == (21, 22)


async def test_defaults_are_not_shared_and_results_are_copies(node: str) -> None:
    one = raftos.ReplicatedDict(name="one")
    two = raftos.ReplicatedDict(name="two")
    (await one.get())["a"] = 1
    assert await one.get() == await two.get() == {}
    assert await raftos.Replicated(name="r", default=7).get() == 7
    assert await raftos.Replicated(name="r").get() is None


async def test_the_wrong_kind_of_value_is_refused(node: str) -> None:
    await raftos.Replicated(name="x").set(5)
    with pytest.raises(TypeError, match="x is a int, append needs a list"):
        await raftos.ReplicatedList(name="x").append(1)
    with pytest.raises(TypeError):
        await raftos.Replicated(name="x").set(object())


async def test_callbacks_are_called_on_leadership_changes(addresses: Callable[[int], list[str]]) -> None:
    led = asyncio.Event()
    followed = asyncio.Event()

    async def on_leader() -> None:
        led.set()

    raftos.configure({"on_leader": on_leader, "on_follower": followed.set})
    cluster = addresses(2)
    await raftos.register(*cluster, cluster=cluster)
    await led.wait()
    await followed.wait()
    assert raftos.get_leader() in cluster
    await raftos.stop()
    assert raftos.get_leader() is None


async def test_a_failing_callback_is_reported_and_harms_nothing(addresses: Callable[[int], list[str]]) -> None:
    errors: asyncio.Queue[Any] = asyncio.Queue()
    asyncio.get_running_loop().set_exception_handler(lambda _, context: errors.put_nowait(context["exception"]))

    async def on_leader() -> None:
        raise ZeroDivisionError

    raftos.configure({"on_leader": on_leader})
    await raftos.register(*addresses(1), cluster=[])
    assert isinstance(await errors.get(), ZeroDivisionError)
    await raftos.Replicated(name="x").set(1)
    await raftos.stop()


async def test_waiting_for_a_leader_requires_an_address() -> None:
    with pytest.raises(ValueError):
        await raftos.wait_until_leader(None)  # type: ignore[arg-type]


async def test_a_node_with_a_different_key_cannot_participate(
    addresses: Callable[[int], list[str]], tmp_path: Path
) -> None:
    cluster = addresses(2)
    raftos.configure({"request_timeout": 1.0})
    await raftos.register(cluster[0], cluster=cluster)
    raftos.configure({"secret_key": b"another"})
    await raftos.register(cluster[1], cluster=cluster)
    with pytest.raises(raftos.OutcomeUnknown):
        await raftos.Replicated(name="x").set(1)
    await raftos.stop()
