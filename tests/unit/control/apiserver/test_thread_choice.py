"""Expensive work leaves the event loop even if its input is small, and cheap work stays even if its input is large."""

import threading
from unittest import mock

import pytest

from knarr.concurrency import offload
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.admission import admission
from knarr.control.apiserver.auth import rbac
from knarr.control.apiserver.identity import User
from knarr.control.apiserver.objects.reader import Event
from knarr.control.apiserver.requests.request import Request
from knarr.control.apiserver.rest import watch
from knarr.control.apiserver.rest.json_cache import JsonCache
from knarr.control.apiserver.rest.negotiation import Form
from knarr.protos.k8s.core_v1_pb2 import ConfigMap
from knarr.protos.k8s.rbac_v1_pb2 import PolicyRule, Role


async def uses_a_thread(function, *args) -> bool:
    def run() -> bool:
        function(*args)
        return threading.current_thread() is not threading.main_thread()

    return await offload.compute(run)


@pytest.mark.parametrize(("count", "expected"), [(2, False), (30, True)])
async def test_a_short_rule_with_many_combinations_is_compared_in_a_thread(count, expected, monkeypatch):
    words = [str(number) for number in range(count)]
    rule = PolicyRule(verbs=words, apiGroups=words, resources=words, resourceNames=words)
    monkeypatch.setattr(rbac, "rules_for", lambda *_: [rule] * 20)
    request = Request("create", rbac.ROLES, "default", "role", User("someone", ()), Role(rules=[rule]))
    assert await uses_a_thread(admission._no_escalation, request, None) == expected


async def test_only_the_first_watcher_of_a_large_object_needs_a_thread(monkeypatch):
    monkeypatch.setattr(watch, "STORED", JsonCache())
    obj = ConfigMap(metadata={"uid": "watched-by-many", "resourceVersion": "1"}, data={"a": "x" * 100_000})
    offload.limit()
    with mock.patch.object(offload, "_in_thread", wraps=offload._in_thread) as in_thread:
        for _ in range(3):
            await watch.Renderer(by_name("configmaps"), Form(), "").render(Event("ADDED", 1, initial=obj))
    assert in_thread.call_count == 1
