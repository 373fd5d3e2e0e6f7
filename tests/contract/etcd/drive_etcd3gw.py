"""Exercises a store with PyPI's ``etcd3gw`` (JSON over HTTP/1): ``python drive_etcd3gw.py PORT``."""

import sys
from typing import Any

import etcd3gw


def kv(client: Any) -> None:
    assert client.put("/a", "1") and client.put("/b", "2")
    assert client.create("/c", "3") and not client.create("/c", "4")
    value, meta = client.get("/a", metadata=True)[0]
    assert (value, meta["key"], meta["version"]) == (b"1", b"/a", "1")
    assert [value for value, _ in client.get_prefix("/", sort_order="descend", sort_target="key")] == [b"3", b"2", b"1"]
    assert client.replace("/a", "1", "one") and not client.replace("/a", "1", "two")
    assert client.delete("/a") and not client.delete("/a")
    assert client.delete_prefix("/") and client.get_all() == []
    assert client.put("large", "x" * 1_000_000) and len(client.get("large")[0]) == 1_000_000


def watches(client: Any) -> None:
    events, cancel = client.watch_prefix("w/", prev_kv=True)
    client.put("w/1", "a")
    client.delete("w/1")
    put = next(events)
    deletion = next(events)
    assert (put["kv"]["key"], put["kv"]["value"]) == (b"w/1", b"a")
    assert deletion["type"] == "DELETE" and deletion["prev_kv"]["value"] == "YQ=="
    cancel()


def leases_and_locks(client: Any) -> None:
    lease = client.lease(600)
    client.put("leased", "1", lease)
    assert lease.keys() == [b"leased"] and 0 < lease.ttl() <= 600 == lease.refresh()
    assert lease.revoke() and client.get("leased") == [] and lease.refresh() == -1
    one, other = client.lock("lock", ttl=60), client.lock("lock", ttl=60)
    assert one.acquire() and one.is_acquired() and not other.acquire()
    assert one.release() and other.acquire() and not one.is_acquired() and other.release()


def cluster(client: Any) -> None:
    (member,) = client.members()
    status = client.status()
    assert member["name"] == "default" and member["clientURLs"] and member["ID"] == status["leader"]
    try:
        client.post(client.get_url("/lease/revoke"), json={"ID": 99})
    except etcd3gw.exceptions.Etcd3Exception as err:
        assert "requested lease not found" in err.detail_text
    else:
        raise AssertionError("an unknown lease was revoked")


def main() -> None:
    client = etcd3gw.client(host="127.0.0.1", port=int(sys.argv[1]), timeout=30)
    for part in (kv, watches, leases_and_locks, cluster):
        part(client)
        print(part.__name__, flush=True)


if __name__ == "__main__":
    main()
