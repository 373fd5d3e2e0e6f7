"""Translates records to CRI messages, and applies CRI's filters. This module is pure (it does no I/O)."""

from collections.abc import Iterable, Mapping
from contextlib import suppress

from knarr.cri_runtime.images.errors import InvalidReference
from knarr.cri_runtime.images.oci.reference import normalize
from knarr.cri_runtime.pod import signals
from knarr.cri_runtime.pod.records import ContainerRecord, SandboxRecord
from knarr.protos.cri import runtime_pb2 as cri

CONTAINER_STATES = {
    "created": cri.CONTAINER_CREATED,
    "running": cri.CONTAINER_RUNNING,
    "exited": cri.CONTAINER_EXITED,
}


def sandbox_state(record: SandboxRecord) -> cri.PodSandboxState:
    return cri.SANDBOX_READY if record.ready else cri.SANDBOX_NOTREADY


def sandbox_item(record: SandboxRecord) -> cri.PodSandbox:
    """Convert a sandbox record to an item for ListPodSandbox."""
    config = record.message
    return cri.PodSandbox(
        id=record.id,
        metadata=config.metadata,
        state=sandbox_state(record),
        created_at=record.created_at,
        labels=config.labels,
        annotations=config.annotations,
        runtime_handler=record.runtime_handler,
    )


def sandbox_status(record: SandboxRecord) -> cri.PodSandboxStatus:
    """Convert a sandbox record to a CRI status message."""
    config = record.message
    status = cri.PodSandboxStatus(
        id=record.id,
        metadata=config.metadata,
        state=sandbox_state(record),
        created_at=record.created_at,
        labels=config.labels,
        annotations=config.annotations,
        runtime_handler=record.runtime_handler,
    )
    ips = record.ips if record.ready else ()  # another pod may have a stopped pod's address by now
    status.network.ip = ips[0] if ips else ""
    for ip in ips[1:]:
        status.network.additional_ips.add(ip=ip)
    status.linux.namespaces.options.CopyFrom(config.linux.security_context.namespace_options)
    return status


def container_item(record: ContainerRecord) -> cri.Container:
    """Convert a container record to an item for ListContainers."""
    config = record.message
    return cri.Container(
        id=record.id,
        pod_sandbox_id=record.sandbox_id,
        metadata=config.metadata,
        image=config.image,
        image_ref=record.image_id,
        image_id=record.image_id,
        state=CONTAINER_STATES[record.status.state],
        created_at=record.created_at,
        labels=config.labels,
        annotations=config.annotations,
    )


def container_status(record: ContainerRecord) -> cri.ContainerStatus:
    """Convert a container record to a CRI status message."""
    config = record.message
    status = record.status
    message = cri.ContainerStatus(
        id=record.id,
        metadata=config.metadata,
        state=CONTAINER_STATES[status.state],
        created_at=record.created_at,
        started_at=status.started_at,
        finished_at=status.finished_at,
        exit_code=status.exit_code,
        image=with_full_name(config.image),
        image_ref=record.image_ref,
        image_id=record.image_id,
        reason=status.reason,
        message=status.message,
        labels=config.labels,
        annotations=config.annotations,
        mounts=config.mounts,
        log_path=record.log_path,
        stop_signal=signals.to_cri(record.stop_signal),  # type: ignore[arg-type]
    )
    message.resources.linux.ParseFromString(record.resources)
    message.user.linux.uid, message.user.linux.gid = record.uid, record.gid
    message.user.linux.supplemental_groups.extend(record.groups)
    return message


def with_full_name(image: cri.ImageSpec) -> cri.ImageSpec:
    """Return a copy of an ImageSpec in which the normalized user-specified name, if any, replaces the image ID."""
    result = cri.ImageSpec()
    result.CopyFrom(image)
    with suppress(InvalidReference):
        result.image = str(normalize(image.user_specified_image)) if image.user_specified_image else image.image
    return result


def matches_sandbox(item: cri.PodSandbox, item_filter: cri.PodSandboxFilter) -> bool:
    """True if the sandbox meets all conditions of the filter."""
    return (
        item.id.startswith(item_filter.id)
        and (not item_filter.HasField("state") or item_filter.state.state == item.state)
        and has_labels(item.labels, item_filter.label_selector)
    )


def matches_container(item: cri.Container, item_filter: cri.ContainerFilter) -> bool:
    """True if the container meets all conditions of the filter."""
    return (
        item.id.startswith(item_filter.id)
        and item.pod_sandbox_id.startswith(item_filter.pod_sandbox_id)
        and (not item_filter.HasField("state") or item_filter.state.state == item.state)
        and has_labels(item.labels, item_filter.label_selector)
    )


def has_labels(labels: Mapping[str, str], selector: Mapping[str, str]) -> bool:
    """True if ``labels`` has every pair of ``selector``."""
    return all(labels.get(key) == value for key, value in selector.items())


def statuses(records: Iterable[ContainerRecord]) -> list[cri.ContainerStatus]:
    return [container_status(record) for record in records]
