"""Common controller behavior, the node controller and the scheduler, on a real API server."""

import asyncio
import contextlib
from typing import Any

import pytest
from support.controller_pods import write_status
from support.waiting import until_async

from knarr.control.api import meta
from knarr.control.client import Client, errors
from knarr.control.client.events import EventRecorder
from knarr.control.controllers.controller import Controller, Environment
from knarr.control.scheduler.scheduler import Scheduler
from knarr.protos.k8s import core_v1_pb2 as core

pytestmark = pytest.mark.slow


async def test_a_malformed_object_does_not_block_other_keys() -> None:
    reached = asyncio.Event()

    class RejectingController(Controller):
        workers = 1

        async def sync(self, key: str) -> None:
            if key == "odd":
                raise ValueError("not a number")
            if key == "ending":
                raise errors.Forbidden("", errors.Details(causes=(errors.Cause("NamespaceTerminating", ""),)))
            reached.set()

    async with Client("127.0.0.1:1") as unused_client:
        picky = RejectingController(Environment(unused_client))
        picky.queue.add("odd")
        picky.queue.add("ending")
        picky.queue.add("good")
        working = asyncio.create_task(picky.run())
        waiting = asyncio.create_task(reached.wait())
        await asyncio.wait([working, waiting], return_when=asyncio.FIRST_COMPLETED)
        for task in (working, waiting):
            task.cancel()
        await asyncio.gather(working, waiting, return_exceptions=True)
        assert reached.is_set() and picky.queue.failures("odd") >= 1  # it may have been retried
        assert picky.queue.failures("ending") == 0  # its namespace is being deleted


@pytest.mark.parametrize("node_grace_s", [1.0])
async def test_pods_are_removed_from_unreachable_and_missing_nodes(
    client: Client, controllers: Environment, pod: Any
) -> None:
    node = await client.create(core.Node(metadata={"name": "n1"}))
    meta.set_condition(node.status.conditions, "Ready", "True")
    await write_status(client, node)
    toleration = {
        "key": "node.kubernetes.io/unreachable",
        "operator": "Exists",
        "effect": "NoExecute",
        "tolerationSeconds": 1,
    }
    for name, node_name in (("here", "n1"), ("nowhere", "n9")):
        fresh = pod(name, on=node_name, tolerations=[toleration])
        for field in ("uid", "creationTimestamp"):
            fresh.metadata.ClearField(field)
        await client.create(fresh)

    async def evicted() -> bool:
        current = await client.get(core.Node, "n1")
        here = await client.get(core.Pod, "here", "default")
        names = {p.metadata.name for p in (await client.list(core.Pod, "default")).items}
        unknown = meta.condition_is(current.status.conditions, "Ready", "Unknown")
        return unknown and len(current.spec.taints) == 2 and meta.is_deleting(here) and "nowhere" not in names

    await until_async(evicted, retry_on=errors.NotFound)


async def test_scheduler_reports_why_a_pod_is_pending_and_binds_it_once_it_fits(client: Client, pod: Any) -> None:
    scheduler = asyncio.create_task(Scheduler(client).run())
    try:
        fresh = pod("p1", on="", ready=False, phase="Pending")
        for field in ("uid", "creationTimestamp"):
            fresh.metadata.ClearField(field)
        fresh.spec.containers[0].resources.requests["cpu"].string = "2"
        await client.create(fresh)

        async def has_event(text: str) -> bool:
            events = (await client.list(core.Event, "default")).items
            return any(e.reason == "FailedScheduling" and e.message == text for e in events)

        await until_async(lambda: has_event("no nodes available to schedule pods"), retry_on=errors.NotFound)
        node = await client.create(core.Node(metadata={"name": "n1"}))
        for name, amount in (("cpu", "1"), ("memory", "1Gi"), ("pods", "10")):
            node.status.allocatable[name].string = amount
        meta.set_condition(node.status.conditions, "Ready", "True")
        await write_status(client, node)
        await until_async(lambda: has_event("0/1 nodes are available: 1 Insufficient cpu."), retry_on=errors.NotFound)
        condition = meta.find_condition((await client.get(core.Pod, "p1", "default")).status.conditions, "PodScheduled")
        assert condition is not None and condition.reason == "Unschedulable"
        node.status.allocatable["cpu"].string = "2"
        await write_status(client, node)

        async def scheduled() -> bool:
            return (await client.get(core.Pod, "p1", "default")).spec.nodeName == "n1"

        await until_async(scheduled, retry_on=errors.NotFound)
    finally:
        scheduler.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await scheduler


async def test_equal_events_are_counted(client: Client, rc: Any) -> None:
    recorder = EventRecorder(client, "test", host="n1")
    sending = asyncio.create_task(recorder.run())
    for _ in range(3):
        recorder.warning(rc, "Testing", "again", "spec.template")

    async def counted() -> bool:
        events = (await client.list(core.Event, "default")).items
        return [(e.count, e.reason, e.source.host) for e in events] == [(3, "Testing", "n1")]

    try:
        await until_async(counted, retry_on=errors.NotFound)
    finally:
        sending.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await sending


async def test_rejected_pods_are_retried_without_a_status_update_each_time(
    client: Client, controllers: Environment, rc: Any
) -> None:
    """A status update wakes the controller, which would then retry without backoff."""
    rc.metadata.ClearField("uid")
    rc.spec.template.spec.priorityClassName = "missing"
    await client.create(rc)

    async def after(tries: int) -> Any:
        events = (await client.list(core.Event, "default")).items
        stored = await client.get(core.ReplicationController, "web", namespace="default")
        is_late = sum(event.count for event in events if event.reason == "FailedCreate") >= tries
        return is_late and stored.status.conditions and stored.status.conditions[0].message

    assert await until_async(lambda: after(1), retry_on=errors.NotFound) == await until_async(
        lambda: after(6), retry_on=errors.NotFound
    )


@pytest.mark.parametrize("node_grace_s", [1.0])
async def test_the_out_of_service_taint_force_deletes_the_pods_of_a_dead_node(
    client: Client, controllers: Environment
) -> None:
    await client.create(core.Node(metadata={"name": "dead"}))
    for name in ("before", "after"):
        spec = {"nodeName": "dead", "containers": [{"name": "c", "image": "i"}]}
        await client.create(core.Pod(metadata={"name": name, "namespace": "default"}, spec=spec))
    await client.delete(core.Pod, "before", "default")
    assert meta.is_deleting(await client.get(core.Pod, "before", "default"))
    taint = {"key": "node.kubernetes.io/out-of-service", "value": "nodeshutdown", "effect": "NoExecute"}
    await client.patch(core.Node, "dead", {"spec": {"taints": [taint]}})

    async def freed() -> bool:
        return not (await client.list(core.Pod, "default")).items

    await until_async(freed, retry_on=errors.NotFound)
