"""Object history: who wrote what and when, the state at a point in time, and retention."""

import asyncio
import json
from typing import Any

import aiohttp
import pytest
from support.waiting import until_async

from knarr.control.api import errors
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.objects import reader
from knarr.control.apiserver.store.compaction import KEY, Retention, run_compaction
from knarr.control.apiserver.store.journal import Clock, Entry, Journal, Mark, trace_of
from knarr.control.client import Client
from knarr.control.insight.changes import changes
from knarr.ctl.insight import undo
from knarr.ctl.lib.errors import CtlError
from knarr.protos.k8s.core_v1_pb2 import ConfigMap
from knarr.protos.knarr import cluster_pb2 as cluster
from knarr.protos.knarr import insight_pb2 as pb
from knarr.raftstore.client import Client as Etcd


def config(name: str = "past", **data: str) -> ConfigMap:
    return ConfigMap(metadata={"name": name, "namespace": "default"}, data=data)


REF = pb.ObjectRef(api_version="v1", kind="ConfigMap", namespace="default", name="past")


async def test_history_lists_the_versions_of_a_deleted_object(client: Client) -> None:
    name = "deleted-twice"
    ref = pb.ObjectRef(api_version="v1", kind="ConfigMap", namespace="default", name=name)
    first = await client.create(config(name, a="1"))
    await client.patch(ConfigMap, name, {"data": {"a": "2", "b": "x"}}, namespace="default")
    await client.delete(ConfigMap, name, namespace="default")
    recreated = await client.create(config(name, a="3"))
    await client.delete(ConfigMap, name, namespace="default")
    response = await client._stub.History(pb.HistoryRequest(object=ref, with_objects=True))
    summaries = [(version.verb, list(version.changes)) for version in response.versions]
    assert summaries == [
        ("delete", ["deleted"]),
        ("create", ["created"]),
        ("delete", ["deleted"]),
        ("update", ["data.a: 1 → 2", "data.b: x"]),
        ("create", ["created"]),
    ]
    assert {version.user for version in response.versions} == {"system:local"}
    assert all(version.time and version.commit_seconds > 0 for version in response.versions)
    assert [v.resource_version for v in response.versions if v.verb == "create"] == [
        recreated.metadata.resourceVersion,
        first.metadata.resourceVersion,
    ]
    objects = [ConfigMap.FromString(version.content.value) for version in response.versions]
    assert [obj.data["a"] for obj in objects] == ["3", "3", "2", "2", "1"]
    with pytest.raises(errors.NotFound, match="not found"):
        await client._call(
            client._stub.History, pb.HistoryRequest(object=pb.ObjectRef(kind="cm", name="none", namespace="default"))
        )


async def test_a_list_at_an_exact_version_returns_past_state(client: Client) -> None:
    first = await client.create(config(a="1"))
    await client.delete(ConfigMap, "past", namespace="default")
    type_ = cluster.TypeRef(api_version="v1", kind="ConfigMap")
    version = first.metadata.resourceVersion

    async def names(**options: str) -> list[str]:
        page = await client._call(client._stub.List, cluster.ListRequest(type=type_, namespace="default", **options))
        return [name for item in page.items if (name := ConfigMap.FromString(item.value).metadata.name) == "past"]

    assert await names(resource_version=version, resource_version_match="Exact") == ["past"]
    assert await names(resource_version=version) == []
    with pytest.raises(errors.BadRequest, match="future"):
        await names(resource_version="99999999", resource_version_match="Exact")
    with pytest.raises(errors.BadRequest, match="needs a resourceVersion"):
        await names(resource_version_match="Exact")


@pytest.mark.parametrize("store_kind", ["raftstore"])
async def test_a_continue_token_expires_even_if_its_revision_is_retained(
    client: Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in "abc":
        await client.create(ConfigMap(metadata={"name": name, "namespace": "default"}))
    page = await client.list(ConfigMap, namespace="default", limit=1)
    assert (await client.list(ConfigMap, namespace="default", continue_token=page.continue_token)).items
    monkeypatch.setattr(reader, "TOKEN_S", 0.0)
    async with asyncio.timeout(60):
        with pytest.raises(errors.Expired, match="too old for a consistent list") as caught:
            while True:
                await client.list(ConfigMap, namespace="default", limit=1, continue_token=page.continue_token)
                await client.delete(ConfigMap, "c", namespace="default")
                await client.create(ConfigMap(metadata={"name": "c", "namespace": "default"}))
                await asyncio.sleep(0.2)
    rest = await client.list(ConfigMap, namespace="default", continue_token=caught.value.continue_token)
    assert {item.metadata.name for item in rest.items} >= {"b", "c"}


@pytest.mark.slow
async def test_a_time_before_the_creation_of_the_cluster_does_not_blame_a_compaction(
    new_store: Any, make_server: Any
) -> None:
    await new_store.wipe()  # waits until it responds
    server = make_server(new_store.url)
    await server.start()
    async with Client(server.address) as client:
        with pytest.raises(errors.Expired, match="the cluster did not exist at that time"):
            await client.moment(pb.MomentRequest(seconds_ago=3600))
    await server.stop()


@pytest.mark.parametrize("store_kind", ["raftstore"])
async def test_a_compacted_version_is_reported_with_the_oldest_available_one(store: Any, client: Client) -> None:
    first = int((await client.create(config(a="1"))).metadata.resourceVersion)
    await client.patch(ConfigMap, "past", {"data": {"a": "2"}}, namespace="default")
    last = int(
        (await client.patch(ConfigMap, "past", {"data": {"a": "3"}}, namespace="default")).metadata.resourceVersion
    )
    async with Etcd([store.url]) as etcd:
        await etcd.compact(last)
    with pytest.raises(errors.Expired, match=f"the oldest available version is {last}"):
        await client.moment(pb.MomentRequest(resource_version=str(first)))
    response = await client.history(pb.HistoryRequest(object=REF))
    assert [list(version.changes) for version in response.versions] == [["the oldest available version"]]
    assert response.is_cut and response.oldest_resource_version == str(last)


@pytest.mark.parametrize("store_kind", ["raftstore"])
async def test_undo_preserves_concurrent_changes(client: Client) -> None:
    await client.create(config(a="1", b="1"))
    await client.patch(ConfigMap, "past", {"data": {"a": "2"}}, namespace="default")
    last = (await client.history(pb.HistoryRequest(object=REF, limit=1))).versions[0].resource_version
    plan = await undo._plan(client, REF, {last})
    assert changes(plan.current, plan.desired) == ["data.a: 2 → 1"]
    await client.patch(ConfigMap, "past", {"data": {"b": "3"}}, namespace="default")
    await undo._execute(client, REF, plan)
    assert dict((await client.get(ConfigMap, "past", "default")).data) == {"a": "1", "b": "3"}
    await client.patch(ConfigMap, "past", {"data": {"a": "4"}}, namespace="default")
    with pytest.raises(CtlError, match=r"a later change to data.a would be lost"):
        await undo._plan(client, REF, {last})


async def test_history_is_served_over_http(store: Any, make_server: Any, free_port: int) -> None:
    server = make_server(store.url, rest_listen=f"127.0.0.1:{free_port}")
    await server.start()
    trace = "0af7651916cd43dd8448eb211c80319c"
    headers = {"traceparent": f"00-{trace}-b7ad6b7169203331-01", "User-Agent": "page/1"}
    async with aiohttp.ClientSession(f"http://127.0.0.1:{free_port}", headers=headers) as session:

        async def get(path: str) -> Any:
            async with session.get(path) as response:
                return response.status, await response.json()

        path = "/api/v1/namespaces/default/configmaps"
        body = {"metadata": {"name": "h"}, "data": {"a": "1"}}
        async with session.post(path, json=body) as response:
            assert response.status == 201
        status, document = await get("/knarr/v1/history?kind=cm&namespace=default&name=h&withObjects=1")
        assert status == 200
        [version] = document["versions"]
        assert (version["program"], version["traceId"], version["content"]["data"]) == ("page", trace, {"a": "1"})
        status, document = await get("/knarr/v1/changes?withComponents=1&namespace=default&limit=1")
        assert [entry["object"]["name"] for entry in document["versions"]] == ["h"]
        assert (await get("/knarr/v1/moment"))[1]["resourceVersion"].isdigit()
        assert (await get("/knarr/v1/history?kind=cm&nam=c"))[0] == 400
        assert (await get("/knarr/v1/nothing"))[0] == 404
    await server.stop()


# -- the journal ------------------------------------------------------------------------------------------------------


class FakeClock:
    """A fake clock, with a wall-clock time and a monotonic time."""

    def __init__(self) -> None:
        self.shown = 1e9
        self.passed = 0.0

    def go(self, seconds: float, jump: float = 0.0) -> None:
        self.shown, self.passed = self.shown + seconds + jump, self.passed + seconds

    def clock(self) -> Clock:
        return Clock(lambda: self.shown, lambda: self.passed)


@pytest.mark.parametrize("store_kind", ["raftstore"])
async def test_times_map_to_revisions_after_a_restart_and_a_clock_jump(store: Any) -> None:
    clock = FakeClock()
    async with Etcd([store.url]) as etcd:

        async def write() -> int:
            return (await etcd.put(b"/registry/x", b"")).header.revision

        journal = Journal(etcd, clock.clock())
        first = await write()
        await journal.flush()
        clock.go(600, jump=-7200)  # the wall clock is set back by two hours
        second = await write()
        await journal.flush()
        clock.passed = 0.0  # the host reboots
        clock.go(60)
        journal = Journal(etcd, clock.clock())
        await journal.load()
        clock.go(60)
        await write()
        assert await journal.ago(100) == second
        assert first <= await journal.ago(700) < second
        assert await journal.ago(1000) == 0
        assert await journal.at(clock.shown - 60) == second
        assert journal.horizon(600) == await journal.ago(700)
        assert journal.horizon(6000) == 0


@pytest.mark.parametrize("store_kind", ["raftstore"])
async def test_several_api_servers_write_one_journal(store: Any) -> None:
    pods = by_name("pods")
    async with Etcd([store.url]) as etcd:
        one, other = Journal(etcd), Journal(etcd)
        revisions = []
        for number in range(4):
            revisions.append((await etcd.put(b"/registry/x", b"")).header.revision)
            (one, other)[number % 2].note(pods, f"/registry/pods/default/{number}", revisions[-1], "create", 0.1)
        await other.flush()
        await one.flush()
        for journal in (one, other):
            entries = await journal.of(revisions)
            assert [entries[revision].key[-1] for revision in revisions] == ["0", "1", "2", "3"]
            assert [entry.revision for entry in await journal.latest(2, 0, lambda entry: True)] == revisions[:1:-1]


def test_trace_ids() -> None:
    assert trace_of("00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01") == "0af7651916cd43dd8448eb211c80319c"
    for invalid in ("", "x", "00-0AF7651916cd43dd8448eb211c80319c-b7-01", f"00-{'0' * 32}-b7-01"):
        assert trace_of(invalid) == ""


async def test_compaction_respects_the_retention_settings(store: Any) -> None:
    async with Etcd([store.url]) as etcd:
        journal = Journal(etcd)
        first = (await etcd.put(b"/registry/x", b"1")).header.revision
        await journal.flush()
        for _ in range(20):
            await etcd.put(b"/registry/x", b"2")
        await journal.flush()
        age_limited = asyncio.create_task(run_compaction(etcd, 0.02, journal, Retention(3600)))

        async def has_finished_rounds() -> bool:
            return any(kv.version >= 5 for kv in (await etcd.range(KEY)).kvs)  # each round writes the key

        await until_async(has_finished_rounds)
        assert (await etcd.range(b"/registry/x", revision=first)).kvs[0].value == b"1"
        age_limited.cancel()
        size_limited = asyncio.create_task(run_compaction(etcd, 0.02, journal, Retention(3600, bytes_max=1)))
        async with asyncio.timeout(30):
            while (oldest := journal.oldest) and oldest.revision <= first:
                await journal.flush()
                await asyncio.sleep(0.02)
        size_limited.cancel()
        await asyncio.gather(age_limited, size_limited, return_exceptions=True)
        assert json.loads((await etcd.range(b"/registry/x")).kvs[0].value) == 2


def test_journal_entries_round_trip_through_json() -> None:
    entry = Entry(7, 1.5, "/registry/pods/a/b", "create", "u", "p", "", 0.1, 0.05)
    assert Entry(*json.loads(json.dumps(entry))) == entry
    assert Mark(1, 2.0, 3.0).revision == 1
