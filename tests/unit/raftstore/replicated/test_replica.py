"""Nodes that replicate, fail over, catch up and restart."""

import asyncio
from typing import Any
from unittest import mock

import pytest
from support.waiting import until_async

from knarr.raftstore.errors import StorageError
from knarr.raftstore.raft.message import MsgSnap
from knarr.raftstore.raft.types import Snapshot
from knarr.raftstore.replicated import replica as module
from knarr.raftstore.replicated.config import Configuration
from knarr.raftstore.replicated.errors import Misconfigured, NotALeaderException, NotRegistered, OutcomeUnknown
from knarr.raftstore.replicated.replica import Replica
from knarr.raftstore.replicated.state_machine import Command, encode

pytestmark = pytest.mark.timeout(60)


def put(value: Any) -> Command:
    return Command("set", "x", value)


async def a_follower(cluster: Any) -> Replica:
    leader = await cluster.leader()
    return next(node for node in cluster.nodes.values() if node is not leader)


async def test_every_node_reads_what_the_leader_wrote(cluster: Any) -> None:
    await (await cluster.leader()).write(put(42))
    assert [await node.read("x") for node in cluster.nodes.values()] == [42, 42, 42]


async def test_a_follower_refuses_to_write_and_names_the_leader(cluster: Any) -> None:
    leader = await cluster.leader()
    follower = await a_follower(cluster)
    await follower._known_leader()
    with pytest.raises(NotALeaderException, match=leader.address):
        await follower.write(put(1))


async def test_a_follower_forwards_if_forwarding_is_on(addresses: Any, settings: Configuration, cluster: Any) -> None:
    follower = await a_follower(cluster)
    follower._forwards = True
    assert await follower.write(put("forwarded")) is None
    assert await (await cluster.leader()).read("x") == "forwarded"


async def test_concurrent_appends_all_happen(cluster: Any) -> None:
    leader = await cluster.leader()
    await asyncio.gather(*(leader.write(Command("append", "l", n, [])) for n in range(200)))
    assert sorted(await leader.read("l")) == list(range(200))


async def test_values_survive_the_leader_and_a_stopped_node_catches_up(cluster: Any) -> None:
    first = await cluster.leader()
    await first.write(put("before"))
    await cluster.stop(first.address)
    second = await cluster.leader()
    assert await second.read("x") == "before"
    await second.write(put("meanwhile"))
    await cluster.start(first.address)
    assert await cluster.nodes[first.address].read("x") == "meanwhile"


async def test_values_survive_a_restart_of_all(cluster: Any) -> None:
    await (await cluster.leader()).write(put({"a": [1, None, "ü"]}))
    for name in cluster.names:
        await cluster.stop(name)
    await cluster.start()
    assert await (await cluster.leader()).read("x") == {"a": [1, None, "ü"]}


async def test_a_node_that_is_far_behind_gets_a_snapshot(cluster: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "CHECKPOINT_BYTES", 10_000)
    monkeypatch.setattr(module, "RETAINED_ENTRIES", 5)
    follower = await a_follower(cluster)
    away = follower.address
    await cluster.stop(away)
    known = follower._core.log.last_index
    leader = await cluster.leader()
    for n in range(50):
        await leader.write(put([n, "x" * 1000]))
    others = [cluster.nodes[name] for name in cluster.names if name != away]
    # Every possible leader must have compacted the entries that the node lacks.
    await until_async(lambda: all(node._core.log.first_index > known + 1 for node in others))
    await cluster.start(away)
    assert await cluster.nodes[away].read("x") == [49, "x" * 1000]
    # A read may be served as soon as the snapshot is installed, before the log on disk has been reset.
    await until_async(lambda: cluster.nodes[away]._files._generation == 1)
    await cluster.stop(away)
    await cluster.start(away)
    assert await cluster.nodes[away].read("x") == [49, "x" * 1000]
    await (await cluster.leader()).write(put("after"))
    assert await cluster.nodes[away].read("x") == "after"


async def test_two_nodes_are_sent_a_snapshot_in_one_turn(cluster: Any) -> None:
    leader = await cluster.leader()
    await leader.write(put("before"))
    snapshot = leader._make_snapshot()
    others = [node.id for node in cluster.nodes.values() if node is not leader]
    messages = [MsgSnap(id, leader.id, leader._core.term, snapshot) for id in others]
    with mock.patch.object(leader._peers, "send", wraps=leader._peers.send) as send:
        leader.send(messages)
    assert [call.args for call in send.mock_calls] == [(message, snapshot.values) for message in messages]
    await leader.write(put("after"))


async def test_a_snapshot_arrives_while_another_is_installed(addresses: Any, settings: Configuration) -> None:
    address, absent = addresses(2)
    node = Replica(address, [absent], settings)
    await node.start()
    arriving = []
    for index in (10, 20):
        node.state_machine.apply(encode(0, put(index), settings.serializer))
        arriving.append((Snapshot(index, 9, node._conf_state()), node.state_machine.save()))
    async with node._checkpoint_lock:  # the first has to wait
        for snapshot, values in arriving:
            node._receive(MsgSnap(node.id, 1, 9, snapshot), values)
            await until_async(lambda: node._core._ready_in_flight)
    await until_async(lambda: node._applied == (20, 9))
    assert node.state_machine.get("x") == 20
    node.stop()
    await node.stopped()


async def test_without_a_majority_nothing_is_acknowledged(cluster: Any) -> None:
    leader = await cluster.leader()
    for name in cluster.names:
        if name != leader.address:
            await cluster.stop(name)
    leader._timeout_s = 0.2
    with pytest.raises((OutcomeUnknown, NotALeaderException)):
        await leader.write(put("alone"))
    with pytest.raises(OutcomeUnknown):
        await leader.read("x")


async def test_a_single_node_leads_immediately(addresses: Any, settings: Configuration) -> None:
    node = Replica(*addresses(1), [], settings)
    await node.start()
    await node.write(put(1))
    assert await node.read("x") == 1
    node.stop()
    await node.stopped()
    with pytest.raises(NotRegistered):
        await node.read("x")


async def test_the_same_node_does_not_run_twice(cluster: Any, settings: Configuration) -> None:
    with pytest.raises(StorageError, match="already running") as refusal:
        await Replica(cluster.names[0], cluster.names, settings).start()
    assert refusal.value.__cause__ is not refusal.value  # code that follows the causes would never finish


async def test_another_cluster_is_refused(addresses: Any, settings: Configuration) -> None:
    one, two = addresses(2)
    node = Replica(one, [], settings)
    await node.start()
    node.stop()
    await node.stopped()
    with pytest.raises(StorageError, match="another cluster"):
        await Replica(one, [two], settings).start()


async def test_a_port_in_use_is_an_error(cluster: Any, settings: Configuration, tmp_path: Any) -> None:
    settings.configure({"log_path": str(tmp_path / "other")})
    with pytest.raises(OSError, match="in use"):
        await Replica(cluster.names[0], cluster.names, settings).start()


@pytest.mark.parametrize("address", ["127.0.0.1", ":80", "host:", "host:0", "host:99999", "host:http"])
def test_an_invalid_address_is_refused(address: str, settings: Configuration) -> None:
    with pytest.raises(Misconfigured, match="host:port"):
        Replica(address, [], settings)
