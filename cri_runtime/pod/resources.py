"""Updates the resources of existing containers and pods, on request of clients and plugins."""

import logging
from dataclasses import replace
from pathlib import Path

from knarr.cri_runtime.cgroups.base import CgroupError
from knarr.cri_runtime.pod import lifecycle, spec
from knarr.cri_runtime.pod.errors import InvalidConfig, ResourcesRefused
from knarr.cri_runtime.pod.records import ContainerRecord
from knarr.cri_runtime.pod.spec_file import read_spec, write_spec
from knarr.cri_runtime.pod.state import Container, RuntimeState
from knarr.cri_runtime.pod.validate import validate_resources
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)


async def update_resources(
    runtime: RuntimeState, name: str, change: cri.LinuxContainerResources, notify_plugins: bool = True
) -> None:
    """Update a container's resource limits, either completely or not at all. Fields that are zero stay unchanged.

    Raises NotFound, WrongState, InvalidConfig, ResourcesRefused, PluginRefused.
    """
    validate_resources(change, "linux")
    container = runtime.container(name)
    async with container.lock:
        record = runtime.container(container.record.id).record  # it may have been removed
        if record.status.state == "exited":
            lifecycle.require_running(record)
        if notify_plugins:
            await runtime.hooks.update_container(record, change)
        old = cri.LinuxContainerResources.FromString(record.resources)
        merged = spec.merged_resources(old, change)
        try:
            # Apply all limits again, since some cgroup files depend on two fields, such as memory and swap.
            runtime.cgroups.apply(record.cgroup, spec.limits_of(merged))
        except CgroupError as err:
            raise ResourcesRefused(f'container "{record.id[:13]}": {err}') from err
        await _join_new_cgroups(runtime, container)
        if change.oom_score_adj:
            await _set_oom_score(runtime, record, change.oom_score_adj)
        container.set(replace(container.record, resources=merged.SerializeToString()))
        await runtime.records.save(container.record)
    runtime.hooks.updated(container.record)


def limit_pod(runtime: RuntimeState, name: str, resources: cri.LinuxContainerResources) -> None:
    """Limit the cgroup parent of a sandbox. Raises NotFound, WrongState, InvalidConfig, ResourcesRefused."""
    record = runtime.sandbox(name).record
    lifecycle.require_ready(record)
    parent = record.message.linux.cgroup_parent.strip("/")
    if not parent:  # the default parent is shared with other pods
        raise InvalidConfig("pod_sandbox_id", "the sandbox has no cgroup parent of its own")
    if not runtime.containers_of(record.id):  # an empty parent may be removed at any time
        raise InvalidConfig("pod_sandbox_id", "the sandbox has no container")
    try:
        runtime.cgroups.apply(f"/{parent}", replace(spec.limits_of(resources), is_pod=True))
    except CgroupError as err:
        raise ResourcesRefused(f'pod sandbox "{record.id[:13]}": {err}') from err


async def _join_new_cgroups(runtime: RuntimeState, container: Container) -> None:
    """Add newly created cgroup v1 paths to the container's spec, so that future processes join these cgroups."""
    record = container.record
    home = runtime.container_home(record.id)
    document = read_spec(home)
    tasks = list(runtime.cgroups.join(record.cgroup).tasks)
    if document is None or document["cgroup"]["tasks"] == tasks:
        return
    document["cgroup"]["tasks"] = tasks
    write_spec(home, document)
    if record.status.state == "created":
        await runtime.sandbox(record.sandbox_id).require_supervisor().request("forget", container=record.id)


async def _set_oom_score(runtime: RuntimeState, record: ContainerRecord, adjustment: int) -> None:
    """Set the oom_score_adj of a container's main process. If the kernel rejects the value, log a warning."""
    if record.status.state == "created":
        home = runtime.container_home(record.id)
        if (document := read_spec(home)) is not None:
            document["oom_score_adj"] = adjustment
            write_spec(home, document)
        supervisor = runtime.sandbox(record.sandbox_id).require_supervisor()
        await supervisor.request("forget", container=record.id)  # discard the process that has the old value
        return
    try:
        Path(f"/proc/{record.status.pid}/oom_score_adj").write_text(str(adjustment))
    except OSError as err:
        log.warning("cannot change oom_score_adj", extra={"container": record.id[:13], "cause": str(err)})
