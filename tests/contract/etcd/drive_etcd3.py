"""Exercises a store with PyPI's ``etcd3``: ``python drive_etcd3.py PORT``.

With a user, password and CA, it checks that user's permissions. It runs in a separate process because its generated
code for etcd's protocol differs from ours and is older than the library.
"""

import io
import queue
import sys
from typing import Any

import etcd3


def kv(client: Any) -> None:
    client.put("/a", "1")
    value, meta = client.get("/a")
    assert (value, meta.key, meta.version) == (b"1", b"/a", 1)
    client.put("/b", "2")
    assert client.put_if_not_exists("/c", "3") and not client.put_if_not_exists("/c", "4")
    assert [value for value, _ in client.get_prefix("/", sort_order="descend")] == [b"3", b"2", b"1"]
    assert [meta.key for _, meta in client.get_range("/a", "/c")] == [b"/a", b"/b"]
    assert client.replace("/a", "1", "one") and not client.replace("/a", "1", "two")
    assert client.delete("/a") and not client.delete("/a")
    assert client.delete_prefix("/").deleted == 2
    assert list(client.get_all()) == []


def transactions(client: Any) -> None:
    of = client.transactions
    client.put("t", "old")
    succeeded, responses = client.transaction(
        compare=[of.value("t") == "old", of.version("t") > 0, of.create("missing") == 0],
        success=[of.put("t", "new"), of.get("t"), of.txn([], [of.delete("u")], [])],
        failure=[of.get("t")],
    )
    assert succeeded and responses[1][0][0] == b"new"
    succeeded, responses = client.transaction(compare=[of.mod("t") < 1], success=[], failure=[of.get("t")])
    assert not succeeded and responses[0][0][0] == b"new"


def watches(client: Any) -> None:
    received: queue.Queue[Any] = queue.Queue()
    one = client.add_watch_callback("w/1", lambda response: [received.put(event) for event in response.events])
    events, cancel = client.watch_prefix("w/", prev_kv=True)
    first, _ = client.transaction(compare=[], success=[client.transactions.put("w/1", "a")], failure=[])
    client.put("w/2", "b")
    client.delete("w/1")
    seen = [next(events) for _ in range(3)]
    assert first and [type(event).__name__ for event in seen] == ["PutEvent", "PutEvent", "DeleteEvent"]
    assert [(event.key, event.value) for event in seen[:2]] == [(b"w/1", b"a"), (b"w/2", b"b")]
    assert seen[2].prev_value == b"a"
    assert [received.get(timeout=30).key for _ in range(2)] == [b"w/1", b"w/1"]
    cancel()
    client.cancel_watch(one)
    again, stop = client.watch("w/2", start_revision=seen[0].mod_revision)
    assert next(again).value == b"b"
    stop()


def leases_and_locks(client: Any) -> None:
    lease = client.lease(600)
    client.put("leased", "1", lease)
    assert lease.keys == [b"leased"] and 0 < lease.remaining_ttl <= lease.granted_ttl == 600
    assert lease.refresh()[0].TTL == 600
    lease.revoke()
    assert client.get("leased") == (None, None)
    # Waiting for a held lock does not work with current versions of tenacity, so these two take turns.
    one, other = client.lock("lock", ttl=60), client.lock("lock", ttl=60)
    assert one.acquire() and one.is_acquired() and not other.is_acquired()
    assert one.refresh()[0].TTL == 60 and not other.release()
    assert one.release() and other.acquire() and not one.is_acquired() and other.release()


def cluster(client: Any) -> None:
    (member,) = client.members
    assert member.name == "default" and member.client_urls
    status = client.status()
    assert status.leader.id == member.id and status.version.startswith("3.") and status.raft_index > 0
    assert list(client.list_alarms()) == []
    client.create_alarm()
    assert len(list(client.list_alarms())) == 1 and client.disarm_alarm()
    assert client.hash() >= 0
    client.defragment()
    copy = io.BytesIO()
    client.snapshot(copy)
    assert len(copy.getvalue()) > 1000


def compaction(client: Any) -> None:
    for value in "123":
        revision = client.put("c", value).header.revision
    client.compact(revision, physical=True)
    events, cancel = client.watch("c", start_revision=revision - 1)
    try:
        next(events)
    except etcd3.exceptions.RevisionCompactedError as err:
        assert err.compacted_revision == revision
    else:
        raise AssertionError("a watch of compacted history went on")
    cancel()


def permissions(client: Any) -> None:
    """Check the permissions of a user whose role has the keys ``mine/``."""
    client.put("mine/a", "1")
    assert client.get("mine/a")[0] == b"1"
    for attempt in (lambda: client.put("other", "1"), lambda: client.get("other")):
        try:
            attempt()
        except Exception as err:
            assert "permission denied" in str(err)
        else:
            raise AssertionError("it was permitted")


def main() -> None:
    port, *credentials = sys.argv[1:]
    # gRPC sends no call credentials over a plaintext connection, and this client passes its token that way.
    user = dict(zip(("user", "password", "ca_cert"), credentials, strict=False))
    client = etcd3.client(host="127.0.0.1", port=int(port), timeout=30, **user)
    parts = [permissions] if user else [kv, transactions, watches, leases_and_locks, cluster, compaction]
    for part in parts:
        part(client)
        print(part.__name__, flush=True)
    client.close()


if __name__ == "__main__":
    main()
