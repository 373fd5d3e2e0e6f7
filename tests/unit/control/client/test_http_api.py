"""Kubernetes' own API server answers in ways that ours does not. The answers here have its form."""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from typing import Any

import pytest

from control.api.kinds import KNOWN, Kinds
from control.client import Client, errors
from control.client.http.cluster import RETRIES_MAX, HttpCluster
from control.client.http.messages import JSON, Call, Reply
from protos.k8s import core_v1_pb2 as core

NODES = {"kind": "NodeList", "apiVersion": "v1", "metadata": {"resourceVersion": "7"}, "items": []}
BUSY = {"kind": "Status", "apiVersion": "v1", "reason": "TooManyRequests", "code": 429, "message": "try again"}
NOT_FRESH = {
    "kind": "Status",
    "apiVersion": "v1",
    "reason": "Timeout",
    "code": 504,
    "message": "Timeout: Too large resource version: 820, current: 819",
    "details": {"causes": [{"reason": "ResourceVersionTooLarge"}], "retryAfterSeconds": 1},
}
ADDED = {"type": "ADDED", "object": {"kind": "Node", "apiVersion": "v1", "metadata": {"name": "n1"}}}


class Carrier:
    """Gives the next answer to each request: a reply, or the events of a watch."""

    def __init__(self, answers: Sequence[Any]) -> None:
        self.answers, self.calls, self.paused_s = list(answers), list[Call](), 0.0

    async def ask(self, call: Call, timeout_s: float | None) -> Reply:
        self.calls.append(call)
        return self.answers.pop(0)

    async def pause(self, time_s: float) -> None:
        self.paused_s += time_s

    def stream(self, call: Call, timeout_s: float | None) -> Any:
        return Body(self, call)


class Body:
    def __init__(self, carrier: Carrier, call: Call) -> None:
        self.carrier, self.call = carrier, call

    async def chunks(self) -> AsyncIterator[bytes]:
        self.carrier.calls.append(self.call)
        for event in self.carrier.answers.pop(0):
            yield json.dumps(event).encode() + b"\n"

    def cancel(self) -> None:
        pass


def client_on(carrier: Carrier) -> Client:
    client = Client("", service=HttpCluster(carrier))  # type: ignore[arg-type]
    client._service.close = lambda: None
    return client


def busy(wait_s: str) -> Reply:
    return Reply(429, JSON, json.dumps(BUSY).encode(), retry_after=wait_s)


async def test_a_request_is_repeated_when_the_server_asks_for_it() -> None:
    carrier = Carrier([busy("1"), busy("2"), Reply(200, JSON, json.dumps(NODES).encode())])
    async with client_on(carrier) as client:
        assert (await client.list(core.Node)).resource_version == "7"
        assert carrier.paused_s == 3
        for retry_after, times in (("1", RETRIES_MAX + 1), ("", 1)):  # a budget that forbids an eviction names no time
            carrier.answers, carrier.calls = [busy(retry_after)] * times, []
            with pytest.raises(errors.TooManyRequests):
                await client.list(core.Node)
            assert len(carrier.calls) == times


async def test_a_watch_begins_again_until_the_cache_is_fresh_enough() -> None:
    stale = {"type": "ERROR", "object": NOT_FRESH}
    carrier = Carrier([[stale], [stale], [ADDED, stale]])
    async with client_on(carrier) as client, aclosing(client.watch(core.Node)) as events:
        assert (await anext(events)).object.metadata.name == "n1"
        with pytest.raises(errors.Timeout):  # the events go on only from a version, which the caller knows
            await anext(events)


async def test_a_watch_without_a_version_does_not_need_a_new_etcd() -> None:
    """Kubernetes takes one with bookmarks for a list, which etcd before 3.4.31 does not support."""
    carrier = Carrier([[ADDED]] * 3)
    async with client_on(carrier) as client:
        for options in ({}, {"resource_version": "7"}, {"send_initial_events": True}):
            assert [event.type async for event in client.watch(core.Node, **options)] == ["ADDED"]
    assert ["allowWatchBookmarks" in dict(call.query) for call in carrier.calls] == [False, True, True]


async def test_a_user_who_may_not_list_crds_learns_custom_kinds_from_discovery(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in vars(Kinds()).items():
        monkeypatch.setattr(KNOWN, name, value)
    monkeypatch.setattr(KNOWN, "ask", pytest.fail)  # each lookup would list the CRDs again
    forbidden = {"kind": "Status", "apiVersion": "v1", "reason": "Forbidden", "code": 403, "message": "no"}
    resource = {"resource": "widgets", "responseKind": {"kind": "Widget"}, "scope": "Namespaced"}
    groups = {"items": [{"metadata": {"name": "a.example"}, "versions": [{"version": "v1", "resources": [resource]}]}]}
    replies = [
        Reply(code, JSON, json.dumps(body).encode()) for code, body in ((403, forbidden), (200, {}), (200, groups))
    ]
    async with client_on(Carrier(replies)) as client:
        assert await client.learn("widget")
    assert KNOWN.by_kind("a.example/v1", "Widget").namespaced
