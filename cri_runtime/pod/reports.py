"""Applies a supervisor's status reports to its containers, as live events or from the last report on disk."""

import time
from typing import Any

from knarr.cri_runtime.cgroups.emulated import EmulatedCgroups
from knarr.cri_runtime.cgroups.removal import remove_cgroup
from knarr.cri_runtime.pod import lifecycle
from knarr.cri_runtime.pod.events import Kind
from knarr.cri_runtime.pod.state import Container, RuntimeState, Sandbox
from knarr.cri_runtime.shim.status_file import read as read_report
from knarr.cri_runtime.shim.status_file import write_last


def on_event(runtime: RuntimeState, sandbox: Sandbox, event: dict[str, Any]) -> None:
    """Handle an event of the sandbox's supervisor."""
    if event["event"] == "exec_exited":
        future = sandbox.execs.get(event["exec"])
        if future is not None and not future.done():
            future.set_result(event["exit_code"])
        return
    container = runtime.containers.get(event["container"])
    if container is not None:
        apply(runtime, container, event["status"])
        if event["event"] == "changed":  # an interception has begun or ended, and CRI has no other event for that
            runtime.events.publish(container.record.id, container.record.sandbox_id, Kind.STARTED)


def apply(runtime: RuntimeState, container: Container, report: dict[str, Any]) -> None:
    """Update the container's record, and announce its start and its exit if they are new.

    The exit of a short-lived program can be reported before the response to the request that started it.
    """
    before = container.record.status.state
    container.set(lifecycle.apply_report(container.record, report))
    after = container.record.status.state
    if before == "created" != after and not report.get("error"):
        runtime.events.publish(container.record.id, container.record.sandbox_id, Kind.STARTED)
        runtime.hooks.started(container.record)
        if isinstance(runtime.cgroups, EmulatedCgroups):
            runtime.cgroups.on_start(container.record.id)
    if before != "exited" == after:
        runtime.events.publish(container.record.id, container.record.sandbox_id, Kind.STOPPED)
        runtime.hooks.stopped(container.record)


async def finalize_containers(runtime: RuntimeState, sandbox_id: str) -> None:
    """Record the final status of each container in a stopped pod.

    If the pod's supervisor died without reporting a container's exit, the container counts as killed with an unknown
    exit code.
    """
    for container in runtime.containers_of(sandbox_id):
        record = container.record
        if record.status.state == "exited":
            continue
        report = read_report(str(runtime.container_home(record.id)))
        if report and report["state"] == "exited":
            apply(runtime, container, report)
        elif runtime.sandboxes[sandbox_id].supervisor is None:
            await _mark_lost(runtime, container, report)


async def _mark_lost(runtime: RuntimeState, container: Container, report: dict[str, Any] | None) -> None:
    record = lifecycle.apply_report(container.record, report) if report else container.record
    await remove_cgroup(runtime.cgroups, record.cgroup)
    if record.status.state != "running":
        return
    lost = lifecycle.mark_lost(record, time.time_ns())
    write_last(str(runtime.container_home(record.id)), lifecycle.report_of(lost))
    container.set(lost)
    runtime.events.publish(record.id, record.sandbox_id, Kind.STOPPED)
    runtime.hooks.stopped(lost)
