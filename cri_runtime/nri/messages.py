"""Converts pod and container records to NRI messages."""

import os
import stat
from pathlib import Path

from knarr.cri_runtime.pod.records import ContainerRecord, SandboxRecord
from knarr.protos.cri import nri_pb2 as nri
from knarr.protos.cri import runtime_pb2 as cri

STATES = {
    "created": nri.CONTAINER_STATE_CREATED,
    "running": nri.CONTAINER_STATE_RUNNING,
    "exited": nri.CONTAINER_STATE_STOPPED,
}
MODES = {cri.PROPAGATION_HOST_TO_CONTAINER: "rslave", cri.PROPAGATION_BIDIRECTIONAL: "rshared"}


def pod_of(record: SandboxRecord) -> nri.PodSandbox:
    """Convert a sandbox record to an NRI message."""
    config = record.message
    linux = nri.LinuxPodSandbox(
        pod_overhead=resources_of(config.linux.overhead),
        pod_resources=resources_of(config.linux.resources),
        cgroup_parent=config.linux.cgroup_parent,
    )
    return nri.PodSandbox(
        id=record.id,
        name=config.metadata.name,
        uid=config.metadata.uid,
        namespace=config.metadata.namespace,
        labels=config.labels,
        annotations=config.annotations,
        runtime_handler=record.runtime_handler,
        linux=linux,
        ips=record.ips,
    )


def container_of(record: ContainerRecord) -> nri.Container:
    """Convert a container record to an NRI message."""
    message = new_container(record.id, record.sandbox_id, record.message)
    status = record.status
    message.linux.resources.CopyFrom(resources_of(cri.LinuxContainerResources.FromString(record.resources)))
    message.linux.cgroups_path = record.cgroup
    message.state = STATES[status.state]
    message.pid = status.pid
    message.created_at = record.created_at
    message.started_at = status.started_at
    message.finished_at = status.finished_at
    message.exit_code = status.exit_code
    message.status_reason = status.reason
    message.status_message = status.message
    return message


def new_container(container_id: str, sandbox_id: str, config: cri.ContainerConfig) -> nri.Container:
    """Build the NRI message for a container that is about to be created."""
    resources = config.linux.resources
    linux = nri.LinuxContainer(resources=resources_of(resources), devices=filter(None, map(_device, config.devices)))
    if resources.oom_score_adj:
        linux.oom_score_adj.value = resources.oom_score_adj
    return nri.Container(
        id=container_id,
        pod_sandbox_id=sandbox_id,
        name=config.metadata.name,
        state=nri.CONTAINER_STATE_CREATED,
        labels=config.labels,
        annotations=config.annotations,
        args=[*config.command, *config.args],
        env=[f"{pair.key}={pair.value.decode(errors='replace')}" for pair in config.envs],
        mounts=map(_mount, config.mounts),
        linux=linux,
    )


def resources_of(limits: cri.LinuxContainerResources) -> nri.LinuxResources:
    """Convert CRI resource limits, in which 0 means unset, to an NRI message."""

    def optional_int(value: int) -> nri.OptionalInt | None:
        return nri.OptionalInt(value=value) if value else None

    return nri.LinuxResources(
        memory=nri.LinuxMemory(
            limit=optional_int(limits.memory_limit_in_bytes), swap=optional_int(limits.memory_swap_limit_in_bytes)
        ),
        cpu=nri.LinuxCPU(
            shares=optional_int(limits.cpu_shares),
            quota=optional_int(limits.cpu_quota),
            period=optional_int(limits.cpu_period),
            cpus=limits.cpuset_cpus,
            mems=limits.cpuset_mems,
        ),
        hugepage_limits=[nri.HugepageLimit(page_size=h.page_size, limit=h.limit) for h in limits.hugepage_limits],
        unified=limits.unified,
    )


def _mount(mount: cri.Mount) -> nri.Mount:
    options = ["rbind", MODES.get(mount.propagation, "rprivate"), "ro" if mount.readonly else "rw"]
    return nri.Mount(destination=mount.container_path, type="bind", source=mount.host_path, options=options)


def _device(device: cri.Device) -> nri.LinuxDevice | None:
    try:
        st = Path(device.host_path).stat()
    except OSError:
        return None
    kind = "b" if stat.S_ISBLK(st.st_mode) else "c"
    major, minor = os.major(st.st_rdev), os.minor(st.st_rdev)
    return nri.LinuxDevice(path=device.container_path, type=kind, major=major, minor=minor)
