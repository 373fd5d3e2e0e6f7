"""The reports of a pod's supervisor on its containers, at once or as the last report that it left on disk."""

import time
from typing import Any

from cri_runtime.cgroups.removal import remove_cgroup
from cri_runtime.pod import lifecycle
from cri_runtime.pod.events import Kind
from cri_runtime.pod.world import Container, Sandbox, World
from cri_runtime.shim.report import read as read_report
from cri_runtime.shim.report import write_last


def on_event(world: World, sandbox: Sandbox, event: dict[str, Any]) -> None:
    """Handle an event of the sandbox's supervisor."""
    if event["event"] == "exec_exited":
        future = sandbox.execs.get(event["exec"])
        if future is not None and not future.done():
            future.set_result(event["exit_code"])
        return
    container = world.containers.get(event["container"])
    if container is not None:
        apply(world, container, event["status"])


def apply(world: World, container: Container, report: dict[str, Any]) -> None:
    """Update the container's record, and announce its start and its end if they are new.

    The end of a short program can be reported before the answer to the request that started it.
    """
    before = container.record.status.state
    container.set(lifecycle.observed(container.record, report))
    after = container.record.status.state
    if before == "created" != after and not report.get("error"):
        world.events.publish(container.record.id, container.record.sandbox_id, Kind.STARTED)
        world.hooks.started(container.record)
    if before != "exited" == after:
        world.events.publish(container.record.id, container.record.sandbox_id, Kind.STOPPED)
        world.hooks.stopped(container.record)


async def lose(world: World, sandbox_id: str) -> None:
    """Update the containers of an ended pod from the last reports that the supervisor wrote. Without a report, and
    without a supervisor, a container counts as killed with an unknown exit code."""
    for container in world.containers_of(sandbox_id):
        record = container.record
        if record.status.state == "exited":
            continue
        report = read_report(str(world.container_home(record.id)))
        if report and report["state"] == "exited":
            apply(world, container, report)
        elif world.sandboxes[sandbox_id].supervisor is None:
            await _lose(world, container, report)


async def _lose(world: World, container: Container, report: dict[str, Any] | None) -> None:
    record = lifecycle.observed(container.record, report) if report else container.record
    await remove_cgroup(world.cgroups, record.cgroup)
    if record.status.state != "running":
        return
    lost = lifecycle.lost(record, time.time_ns())
    write_last(str(world.container_home(record.id)), lifecycle.report_of(lost))
    container.set(lost)
    world.events.publish(record.id, record.sandbox_id, Kind.STOPPED)
    world.hooks.stopped(lost)
