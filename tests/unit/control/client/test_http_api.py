"""Responses that kube-apiserver sends but knarr's apiserver does not, replayed through a fake transport."""

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import aclosing
from typing import Any

import pytest

from knarr.control.api.kinds import KNOWN, Kinds
from knarr.control.client import Client, errors
from knarr.control.client.http.cluster import RETRIES_MAX, HttpCluster
from knarr.control.client.http.messages import JSON, Call, Reply
from knarr.protos.k8s import core_v1_pb2 as core

NODES = {"kind": "NodeList", "apiVersion": "v1", "metadata": {"resourceVersion": "7"}, "items": []}
BUSY = {"kind": "Status", "apiVersion": "v1", "reason": "TooManyRequests", "code": 429, "message": "try again"}
STALE_CACHE = {
    "kind": "Status",
    "apiVersion": "v1",
    "reason": "Timeout",
    "code": 504,
    "message": "Timeout: Too large resource version: 820, current: 819",
    "details": {"causes": [{"reason": "ResourceVersionTooLarge"}], "retryAfterSeconds": 1},
}
ADDED = {"type": "ADDED", "object": {"kind": "Node", "apiVersion": "v1", "metadata": {"name": "n1"}}}


class FakeTransport:
    """Returns the next canned response to each request: a reply, or the events of a watch."""

    def __init__(self, responses: Sequence[Any]) -> None:
        self.responses = list(responses)
        self.calls = list[Call]()
        self.paused_s = 0.0

    async def request(self, call: Call, timeout_s: float | None) -> Reply:
        self.calls.append(call)
        return self.responses.pop(0)

    async def pause(self, time_s: float) -> None:
        self.paused_s += time_s

    def stream(self, call: Call, timeout_s: float | None) -> Any:
        return Body(self, call)


class Body:
    def __init__(self, carrier: FakeTransport, call: Call) -> None:
        self.carrier = carrier
        self.call = call

    async def chunks(self) -> AsyncIterator[bytes]:
        self.carrier.calls.append(self.call)
        for event in self.carrier.responses.pop(0):
            yield json.dumps(event).encode() + b"\n"

    def cancel(self) -> None:
        pass


def client_on(transport: FakeTransport) -> Client:
    client = Client("", service=HttpCluster(transport))  # type: ignore[arg-type]
    client._service.close = lambda: None
    return client


def busy(wait_s: str) -> Reply:
    return Reply(429, JSON, json.dumps(BUSY).encode(), retry_after=wait_s)


async def test_a_request_is_retried_according_to_retry_after() -> None:
    transport = FakeTransport([busy("1"), busy("2"), Reply(200, JSON, json.dumps(NODES).encode())])
    async with client_on(transport) as client:
        assert (await client.list(core.Node)).resource_version == "7"
        assert transport.paused_s == 3
        for retry_after, times in (("1", RETRIES_MAX + 1), ("", 1)):  # a blocked eviction has no Retry-After
            transport.responses = [busy(retry_after)] * times
            transport.calls = []
            with pytest.raises(errors.TooManyRequests):
                await client.list(core.Node)
            assert len(transport.calls) == times


async def test_a_watch_is_retried_until_the_cache_is_fresh_enough() -> None:
    stale = {"type": "ERROR", "object": STALE_CACHE}
    transport = FakeTransport([[stale], [stale], [ADDED, stale]])
    async with client_on(transport) as client, aclosing(client.watch(core.Node)) as events:
        assert (await anext(events)).object.metadata.name == "n1"
        with pytest.raises(errors.Timeout):  # after an event, the caller must resume from its last version
            await anext(events)


async def test_a_watch_without_a_version_does_not_need_a_new_etcd() -> None:
    """Kubernetes treats such a watch as a list if it has bookmarks, which etcd before 3.4.31 does not support."""
    transport = FakeTransport([[ADDED]] * 3)
    async with client_on(transport) as client:
        for options in ({}, {"resource_version": "7"}, {"send_initial_events": True}):
            assert [event.type async for event in client.watch(core.Node, **options)] == ["ADDED"]
    assert ["allowWatchBookmarks" in dict(call.query) for call in transport.calls] == [False, True, True]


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
    async with client_on(FakeTransport(replies)) as client:
        assert await client.learn("widget")
    assert KNOWN.by_kind("a.example/v1", "Widget").namespaced
