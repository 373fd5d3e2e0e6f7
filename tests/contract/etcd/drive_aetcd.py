"""Exercises a store with PyPI's ``aetcd``: ``python drive_aetcd.py PORT``.

With a user and password, it checks that user's permissions. It runs in a separate process because its generated code
for etcd's protocol differs from ours.
"""

import asyncio
import io
import sys
from typing import Any

import aetcd


async def kv(client: Any) -> None:
    await client.put(b"/a", b"1")
    record = await client.get(b"/a")
    assert (record.value, record.key, record.version) == (b"1", b"/a", 1)
    await client.put(b"/b", b"2")
    response = await client.get_prefix(b"/", sort_order="descend")
    assert [pair.value for pair in response] == [b"2", b"1"]
    assert [pair.key for pair in await client.get_range(b"/a", b"/b")] == [b"/a"]
    assert await client.replace(b"/a", b"1", b"one") and not await client.replace(b"/a", b"1", b"two")
    assert (await client.delete(b"/a", prev_kv=True)).prev_kv.value == b"one"
    assert await client.get(b"/a") is None
    assert (await client.delete_prefix(b"/")).deleted == 1
    assert list(await client.get_all()) == []


async def transactions(client: Any) -> None:
    of = client.transactions
    await client.put(b"t", b"old")
    succeeded, responses = await client.transaction(
        compare=[of.value(b"t") == b"old", of.version(b"t") > 0],
        success=[of.put(b"t", b"new"), of.get(b"t"), of.delete(b"u")],
        failure=[],
    )
    assert succeeded and responses[1][0][0] == b"new"
    succeeded, responses = await client.transaction(compare=[of.mod(b"t") < 1], success=[], failure=[of.get(b"t")])
    assert not succeeded and responses[0][0][0] == b"new"


async def watches(client: Any) -> None:
    watch = await client.watch_prefix(b"w/", prev_kv=True)
    deleted = await client.watch(b"w/1", kind=aetcd.rtypes.EventKind.DELETE)
    await client.put(b"w/1", b"a")
    await client.put(b"w/2", b"b")
    await client.delete(b"w/1")
    seen = []
    async for event in watch:
        seen.append(event)
        if len(seen) == 3:
            break
    assert [(event.kind, event.kv.key) for event in seen] == [("PUT", b"w/1"), ("PUT", b"w/2"), ("DELETE", b"w/1")]
    assert seen[2].prev_kv.value == b"a"
    async for event in deleted:
        assert event.kind == "DELETE"
        break
    await watch.cancel()
    await deleted.cancel()


async def leases_and_locks(client: Any) -> None:
    lease = await client.lease(600)
    await client.put(b"leased", b"1", lease=lease)
    assert await lease.keys() == [b"leased"] and 0 < await lease.remaining_ttl() <= 600
    assert (await lease.refresh()).TTL == 600
    await lease.revoke()
    assert await client.get(b"leased") is None
    holder = client.lock(b"lock", ttl=60)
    waiter = client.lock(b"lock", ttl=60)
    assert await holder.acquire() and await holder.is_acquired()
    waiting = asyncio.create_task(waiter.acquire(timeout=60))
    await holder.release()
    assert await waiting and await waiter.release()


async def cluster(client: Any) -> None:
    (member,) = [member async for member in client.members()]
    assert member.name == "default" and list(member.client_urls)
    status = await client.status()
    assert status.leader.id == member.id and status.version.startswith("3.") and status.raft_index > 0
    assert [alarm async for alarm in client.list_alarms()] == []
    await client.defragment()
    copy = io.BytesIO()
    await client.snapshot(copy)
    assert len(copy.getvalue()) > 1000


async def compaction(client: Any) -> None:
    for value in (b"1", b"2", b"3"):
        revision = (await client.put(b"c", value)).header.revision
    await client.compact(revision, physical=True)
    watch = await client.watch(b"c", start_revision=revision - 1)
    try:
        async for _ in watch:
            raise AssertionError("a watch of compacted history went on")
    except aetcd.exceptions.RevisionCompactedError as err:
        assert err.compacted_revision == revision


async def permissions(client: Any) -> None:
    """Check the permissions of a user whose role has the keys ``mine/``."""
    await client.put(b"mine/a", b"1")
    assert (await client.get(b"mine/a")).value == b"1"
    for attempt in (client.put(b"other", b"1"), client.get(b"other")):
        try:
            await attempt
        except Exception as err:
            assert "permission denied" in str(err)
        else:
            raise AssertionError("it was permitted")


async def main() -> None:
    port, *credentials = sys.argv[1:]
    user = dict(zip(("username", "password"), credentials, strict=False))
    parts = [permissions] if user else [kv, transactions, watches, leases_and_locks, cluster, compaction]
    async with aetcd.Client(host="127.0.0.1", port=int(port), timeout=30, **user) as client:
        for part in parts:
            await part(client)
            print(part.__name__, flush=True)


if __name__ == "__main__":
    asyncio.run(main())
