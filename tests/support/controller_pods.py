"""Pod helpers for controller tests: list pods, and report their status as a kubelet would."""

from collections.abc import Callable
from typing import Any

from knarr.control.api import meta
from knarr.control.client import Client
from knarr.protos.k8s import core_v1_pb2 as core
from support.waiting import until_async

Until = Callable[..., Any]


async def pods(client: Client) -> list[core.Pod]:
    page = await client.list(core.Pod, "default")
    return [pod for pod in page.items if not meta.is_deleting(pod)]


async def exactly(client: Client, number: int) -> list[core.Pod] | None:
    current = await pods(client)
    return current if len(current) == number else None


async def write_status(client: Client, obj: Any) -> Any:
    """Write the status, regardless of concurrent changes to the object by controllers."""
    obj.metadata.resourceVersion = ""
    return await client.update_status(obj)


async def mark_running(client: Client, pod: core.Pod, ip: str) -> None:
    pod.status.phase = "Running"
    pod.status.podIP = ip
    meta.set_condition(pod.status.conditions, "Ready", "True")
    await write_status(client, pod)


async def no_pods(client: Client) -> bool:
    return not await pods(client)


async def wait_for_events(client: Client, *reasons: str) -> None:
    """Wait for an event with each of these reasons. Controllers send their events in the background."""

    async def are_recorded() -> bool:
        return set(reasons) <= {event.reason for event in (await client.list(core.Event, "default")).items}

    await until_async(are_recorded, f"events with the reasons {reasons}")
