"""Pods that stand for components of the host: their status, and their logs."""

import asyncio
import time
from datetime import UTC, datetime

import pytest
from support.memory_client import MemoryClient

from knarr.containers.component_records import ComponentRecord
from knarr.control.api import meta
from knarr.control.api.defaults import set_defaults
from knarr.control.api.validation import validate
from knarr.control.kubelet import componentpods
from knarr.control.kubelet.decisions.components import Run, component_of, static_pod, with_status
from knarr.control.kubelet.decisions.cri_inputs import Node
from knarr.control.kubelet.logs.component_log import read_component_log, to_entries
from knarr.control.kubelet.logs.reader import Position, Query
from knarr.protos.k8s import core_v1_pb2 as core

RECORD = ComponentRecord("store", ["python", "-m", "store"], "127.0.0.1:1", "/pid", "/log", "etcd", "node")


def test_only_a_pod_in_kube_system_can_stand_for_a_component_and_so_read_its_log():
    pod = static_pod(RECORD)
    set_defaults(pod)
    assert not validate(pod)
    assert (pod.metadata.name, component_of(pod)) == ("etcd-node", "store")
    pod.metadata.namespace = "default"
    assert component_of(pod) == ""


def test_the_status_follows_the_processes_and_counts_each_new_one_once():
    pod = static_pod(RECORD)
    seen = []
    for run in (None, Run("a", 5), Run("a", 6, True), None, Run("b", 9, True), Run("b", 9, True), Run("c", 9, True)):
        pod = with_status(pod, run, "10.0.0.1")
        (container,) = pod.status.containerStatuses
        seen.append((meta.pod_is_ready(pod), container.restartCount, container.state.running.startedAt.seconds))
        assert with_status(pod, run, "10.0.0.1") == pod  # or the kubelet would write forever
    assert seen == [(False, 0, 0), (False, 0, 5), (True, 0, 5), (False, 0, 0), (True, 1, 9), (True, 1, 9), (True, 2, 9)]


@pytest.fixture
def two_hours_east(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "EET-2")
        time.tzset()
        yield
    time.tzset()


def test_each_line_gets_the_time_that_it_or_its_predecessor_states(two_hours_east):
    lines = [b"no time", b"I1231 23:00:00.000007 1 a.go:1] old", b"2027-01-01T09:00:00.123Z INFO new", b"  traceback"]
    assert [entry.stamp for entry in to_entries(lines, datetime(2027, 1, 2, tzinfo=UTC))] == [
        "2027-01-02T00:00:00.000000000Z",
        "2026-12-31T21:00:00.000007000Z",
        *["2027-01-01T09:00:00.123000000Z"] * 2,
    ]


async def test_a_followed_log_has_whole_lines_also_after_a_rotation(tmp_path):
    log = tmp_path / "log"
    log.write_bytes(b"one\ntwo\nthr")
    chunks = read_component_log(log, Query(follow=True, tail_lines=1), Position())
    async with asyncio.timeout(60):
        assert await anext(chunks) == b"two\n"
        with log.open("ab") as file:
            file.write(b"ee\n")
        assert await anext(chunks) == b"three\n"
        log.write_bytes(b"new\n")
        assert await anext(chunks) == b"new\n"
    await chunks.aclose()


async def test_a_write_that_failed_is_retried_as_soon_as_the_pod_changes(monkeypatch):
    monkeypatch.setattr(componentpods, "RETRY_S", 3600)
    client = MemoryClient()  # the mirror pod cannot be created until the node exists
    pods = componentpods.ComponentPods(client, Node("node"), [RECORD], list)
    attempts = asyncio.Queue()
    sync = pods._sync

    async def recorded_sync():
        attempts.put_nowait(is_complete := await sync())
        return is_complete

    monkeypatch.setattr(pods, "_sync", recorded_sync)
    task = asyncio.create_task(pods.run())
    try:
        assert not await attempts.get()
        await client.create(core.Node(metadata={"name": "node"}))
        pods.wake()
        assert await asyncio.wait_for(attempts.get(), 30)
        assert [pod.metadata.name for pod in client.all(core.Pod)] == ["etcd-node"]
    finally:
        task.cancel()
        await asyncio.wait([task])
