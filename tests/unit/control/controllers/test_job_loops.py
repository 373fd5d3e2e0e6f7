"""Jobs and CronJobs on a real API server; the test acts as the kubelet."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from functools import partial
from typing import Any

import pytest
from support.controller_pods import wait_for_events
from support.waiting import until_async

from knarr.control.api import meta
from knarr.control.client import Client, errors
from knarr.control.controllers.cleanup.garbage_collector import GarbageCollector
from knarr.control.controllers.controller import Environment
from knarr.control.controllers.jobs.cronjob import CronJobController
from knarr.control.controllers.jobs.job import JobController, OrphanedPodController
from knarr.control.controllers.jobs.tracking import TRACKING
from knarr.protos.k8s import batch_v1_pb2 as batch
from knarr.protos.k8s import core_v1_pb2 as core

pytestmark = pytest.mark.slow

Until = Callable[..., Any]
POD = {"restartPolicy": "Never", "containers": [{"name": "c", "image": "i"}]}


@pytest.fixture
async def clock(client: Client) -> AsyncIterator[list[float]]:
    """Run the controllers. Yields a list whose only item is the offset of their clock."""
    offset = [0.0]
    env = Environment(client)
    real = env.now
    env.now = lambda: real() + offset[0]
    instances = [JobController(env), OrphanedPodController(env), CronJobController(env), GarbageCollector(env)]
    tasks = [asyncio.create_task(env.run()), *(asyncio.create_task(controller.run()) for controller in instances)]
    try:
        yield offset
    finally:
        for task in tasks:
            task.cancel()
        for task in tasks:
            with contextlib.suppress(asyncio.CancelledError):
                await task


async def finish_pods(client: Client, phase: str, delete: bool = False) -> None:
    """Finish all pods and optionally delete them before a controller observes the change."""
    for pod in (await client.list(core.Pod, "default")).items:
        if not meta.pod_is_finished(pod):
            pod.status.phase = phase
            pod.metadata.resourceVersion = ""
            await client.update_status(pod)
            if delete:
                await client.delete(core.Pod, pod.metadata.name, "default")


async def test_a_job_counts_deleted_pods_and_leaves_none_behind(client: Client, clock: list[float], make: Any) -> None:
    spec = {"completions": 3, "parallelism": 2, "ttlSecondsAfterFinished": 60, "template": {"spec": POD}}
    metadata = {"name": "pi", "namespace": "default"}
    await client.create(make({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}))

    async def complete() -> batch.Job | None:
        await finish_pods(client, "Succeeded", delete=True)
        job = await client.get(batch.Job, "pi", "default")
        return job if meta.condition_is(job.status.conditions, "Complete") else None

    job = await until_async(complete, retry_on=errors.NotFound)
    assert (job.status.succeeded, job.status.failed, job.status.active) == (3, 0, 0)

    async def none_left(kind: type[Any] = core.Pod) -> bool:
        return not (await client.list(kind, "default")).items

    await until_async(none_left, retry_on=errors.NotFound)
    await wait_for_events(client, "SuccessfulCreate", "Completed")
    clock[0] = 61.0
    await client.patch(batch.Job, "pi", {"metadata": {"labels": {"look": "again"}}}, namespace="default")
    await until_async(lambda: none_left(batch.Job), retry_on=errors.NotFound)


async def test_a_job_with_a_manual_selector_adopts_and_counts_pods(
    client: Client, clock: list[float], make: Any
) -> None:
    labels = {"app": "old"}
    metadata = {"name": "before", "namespace": "default", "labels": labels}
    await client.create(make({"apiVersion": "v1", "kind": "Pod", "metadata": metadata, "spec": POD}))
    spec = {
        "manualSelector": True,
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": POD},
    }
    metadata = {"name": "pi", "namespace": "default"}
    await client.create(make({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}))

    async def adopted() -> bool:
        return bool((await client.get(core.Pod, "before", "default")).metadata.finalizers)

    async def complete() -> bool:
        return meta.condition_is((await client.get(batch.Job, "pi", "default")).status.conditions, "Complete")

    await until_async(adopted, retry_on=errors.NotFound)
    await finish_pods(client, "Succeeded")
    await until_async(complete, retry_on=errors.NotFound)
    assert [pod.metadata.name for pod in (await client.list(core.Pod, "default")).items] == ["before"]


async def test_a_pod_that_lost_its_owner_is_adopted_again(client: Client, clock: list[float], make: Any) -> None:
    spec = {"parallelism": 1, "template": {"spec": POD}}
    metadata = {"name": "pi", "namespace": "default"}
    await client.create(make({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}))

    async def pods(owned: bool = True) -> list[core.Pod]:
        listed = (await client.list(core.Pod, "default")).items
        return [pod for pod in listed if bool(pod.metadata.ownerReferences) == owned]

    (before,) = await until_async(pods, retry_on=errors.NotFound)

    async def counts_ready(count: int) -> bool:
        return bool((await client.get(batch.Job, "pi", "default")).status.ready == count)

    for is_ready in (True, False, True, False, True):
        name = before.metadata.name
        await client.patch(core.Pod, name, {"metadata": {"ownerReferences": None}}, namespace="default")
        (after,) = await until_async(pods, retry_on=errors.NotFound)
        assert after.metadata.uid == before.metadata.uid
        # Once the Job's status shows this later change, the controller has acted on the adoption.
        status = {"phase": "Running", "conditions": [{"type": "Ready", "status": str(is_ready)}]}
        await client.patch(core.Pod, name, {"status": status}, namespace="default", subresource="status")
        await until_async(partial(counts_ready, int(is_ready)))
    (after,) = await pods()
    assert (after.metadata.uid, list(after.metadata.finalizers)) == (before.metadata.uid, [TRACKING])
    assert not meta.is_deleting(after)
    await client.patch(core.Pod, after.metadata.name, {"metadata": {"labels": None}}, namespace="default")
    (released,) = await until_async(lambda: pods(owned=False), retry_on=errors.NotFound)
    assert released.metadata.uid == before.metadata.uid


async def test_pods_are_deleted_with_their_job(client: Client, clock: list[float], make: Any) -> None:
    for name, propagation in (("a", "Background"), ("b", "Foreground")):
        spec = {"template": {"spec": POD}}
        metadata = {"name": name, "namespace": "default"}
        await client.create(make({"apiVersion": "batch/v1", "kind": "Job", "metadata": metadata, "spec": spec}))

        async def pods(number: int) -> bool:
            return len((await client.list(core.Pod, "default")).items) == number

        await until_async(lambda: pods(1), retry_on=errors.NotFound)
        await client.delete(batch.Job, name, "default", propagation=propagation)
        await until_async(lambda: pods(0), retry_on=errors.NotFound)


async def test_a_cron_job_creates_a_job_on_schedule(client: Client, clock: list[float], make: Any) -> None:
    half_an_hour_away = (int(time.time()) // 60 + 30) % 60
    spec = {"schedule": f"{half_an_hour_away} * * * *", "jobTemplate": {"spec": {"template": {"spec": POD}}}}
    metadata = {"name": "tick", "namespace": "default"}
    await client.create(make({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": spec}))
    clock[0] = 3600.0
    await client.patch(batch.CronJob, "tick", {"metadata": {"labels": {"look": "again"}}}, namespace="default")

    async def ran() -> bool:
        await finish_pods(client, "Succeeded")
        status = (await client.get(batch.CronJob, "tick", "default")).status
        return status.HasField("lastScheduleTime") and status.HasField("lastSuccessfulTime") and not status.active

    await until_async(ran, retry_on=errors.NotFound)
    (job,) = (await client.list(batch.Job, "default")).items
    assert job.metadata.name.startswith("tick-") and job.spec.completions == 1


async def test_a_cron_job_reports_a_job_that_a_user_deleted_but_not_one_that_it_replaced(
    client: Client, clock: list[float], make: Any
) -> None:
    schedule = f"{(int(time.time()) // 60 + 30) % 60} * * * *"
    spec = {"schedule": schedule, "concurrencyPolicy": "Replace", "jobTemplate": {"spec": {"template": {"spec": POD}}}}
    metadata = {"name": "tick", "namespace": "default"}
    await client.create(make({"apiVersion": "batch/v1", "kind": "CronJob", "metadata": metadata, "spec": spec}))

    async def next_job(previous: str) -> str:
        async def replaced() -> str:
            names = [job.name for job in (await client.get(batch.CronJob, "tick", "default")).status.active]
            return names[0] if len(names) == 1 and previous not in names else ""

        clock[0] += 3600.0
        await client.patch(batch.CronJob, "tick", {"metadata": {"labels": {"after": previous}}}, namespace="default")
        return str(await until_async(replaced, retry_on=errors.NotFound))

    async def missing() -> list[str]:
        events = (await client.list(core.Event, "default")).items
        return [event.message for event in events if event.reason in ("MissingJob", "UnexpectedJob")]

    name = await next_job(await next_job("none"))
    await client.delete(batch.Job, name, "default", propagation="Background")
    assert await until_async(missing, retry_on=errors.NotFound) == [f"Active job went missing: {name}"]
    assert not (await client.get(batch.CronJob, "tick", "default")).status.active
