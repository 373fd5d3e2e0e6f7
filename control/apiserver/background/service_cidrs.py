"""Maintain the ServiceCIDRs, and repair IPAddress objects that are inconsistent with the Services.

The ServiceCIDR named ``kubernetes`` reflects ``--service-cluster-ip-range``. Users can add further ranges, whose
deletion is delayed while their addresses are in use.
"""

import asyncio
import contextlib
import hashlib
import logging
from collections.abc import Awaitable

from knarr.concurrency.offload import compute
from knarr.control.api import errors, meta
from knarr.control.api.formats import times
from knarr.control.api.kinds import by_name
from knarr.control.apiserver.objects.clusterips import (
    ADDRESSES,
    FINALIZER,
    NAME,
    RANGES,
    SERVICES,
    addresses_of,
    find_duplicates,
    in_use,
)
from knarr.control.apiserver.objects.registry import DeleteOptions, Registry
from knarr.control.apiserver.objects.service_allocator import ALLOCATOR_NAME, MANAGER
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.networking_v1_pb2 import ServiceCIDR

log = logging.getLogger(__name__)

EVENTS = by_name("events")
REPAIR_S = 60.0
"""The number of seconds between repair passes."""
TERMINATING_S = 2.0
"""The number of seconds between checks while a ServiceCIDR is waiting to be deleted."""


async def run_ranges(registry: Registry) -> None:
    """Keep the ServiceCIDRs and IPAddresses up to date until canceled."""
    ranges = registry.feed.cache(RANGES)
    await registry.feed.ready.wait()
    await _log_api_errors(_replace_range(registry))
    while True:
        changes = ranges.changes
        await _log_api_errors(_sync_ranges(registry))
        await _log_api_errors(repair(registry))
        is_terminating = any(meta.is_deleting(entry.obj) for entry in ranges.items(RANGES.registry_prefix))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(TERMINATING_S if is_terminating else REPAIR_S):
                await ranges.changed(changes)


async def _log_api_errors(work: Awaitable[object]) -> None:
    try:
        await work
    except errors.AlreadyExists, errors.Conflict, errors.NotFound:
        log.debug("another apiserver has already made the change")
    except errors.ApiError as err:
        log.warning("cannot update the objects of cluster IPs yet", extra={"cause": err.message})


async def _replace_range(registry: Registry) -> None:
    """At startup, delete the default ServiceCIDR if it differs from ``--service-cluster-ip-range``."""
    current = registry.feed.cache(RANGES).get(RANGES.registry_prefix + NAME)
    if current is not None and [*current.spec.cidrs] != [str(registry.allocator.network)]:
        await registry.delete(RANGES, "", NAME)
        await registry.feed.reach(await registry.revision(), 5.0)


async def _sync_ranges(registry: Registry) -> None:
    ranges = [entry.obj for entry in registry.feed.cache(RANGES).items(RANGES.registry_prefix)]
    if all(range_.metadata.name != NAME for range_ in ranges):
        cidr = str(registry.allocator.network)
        ranges.append(await registry.create(ServiceCIDR(metadata={"name": NAME}, spec={"cidrs": [cidr]})))
    for range_ in ranges:
        if meta.is_deleting(range_):
            await _finalize(registry, range_)
        elif meta.find_condition(range_.status.conditions, "Ready") is None:  # stored by an earlier release
            await _set_ready(registry, range_, "True", "InUse", "services get addresses of this range")


async def _finalize(registry: Registry, deleted: ServiceCIDR) -> None:
    """Remove a terminating ServiceCIDR's finalizer once no allocated address depends on its range."""
    if remaining := in_use(deleted, registry.feed):
        message = (
            f"still has the addresses of services: {', '.join(remaining[:3])}{' ...' if len(remaining) > 3 else ''}"
        )
        await _set_ready(registry, deleted, "False", "Terminating", message)
        return
    released = meta.copy_of(deleted)
    if FINALIZER in released.metadata.finalizers:
        released.metadata.finalizers.remove(FINALIZER)
        await registry.update(released)


async def _set_ready(registry: Registry, range_: ServiceCIDR, status: str, reason: str, message: str) -> None:
    changed = meta.copy_of(range_)
    if meta.set_condition(changed.status.conditions, "Ready", status, reason, message):
        await registry.update(changed, "status")


async def repair(registry: Registry) -> None:
    """Create missing IPAddresses, delete orphaned IPAddresses, and report duplicate IPs and node ports."""
    services = [entry.obj for entry in registry.feed.cache(SERVICES).items(SERVICES.registry_prefix)]
    existing = {entry.obj.metadata.name: entry.obj for entry in registry.feed.cache(ADDRESSES).items("")}
    desired = await compute(
        lambda: {address.metadata.name: address for service in services for address in addresses_of(service)}
    )
    duplicates = await compute(lambda: list(find_duplicates(services)))
    for name, old in existing.items():
        if name not in desired and old.metadata.labels.get(MANAGER) == ALLOCATOR_NAME:
            await _log_api_errors(registry.delete(ADDRESSES, "", name, DeleteOptions(uid=old.metadata.uid)))
    for name, new in desired.items():
        if name not in existing:
            await _log_api_errors(registry.create(new))
    for service, reason, message in duplicates:
        await _log_api_errors(registry.create(_event(service, reason, message)))


def _event(service: core.Service, reason: str, message: str) -> core.Event:
    """Build a warning event for a Service. The name is derived from the message, which prevents duplicate events."""
    reference = {name: getattr(service.metadata, name) for name in ("namespace", "name", "uid")}
    name = f"{service.metadata.name}.{hashlib.sha256((service.metadata.uid + message).encode()).hexdigest()[:16]}"
    now = times.now()
    return core.Event(
        metadata={"name": name, "namespace": service.metadata.namespace},
        involvedObject={"kind": "Service", "apiVersion": "v1", **reference},
        reason=reason,
        message=message,
        type="Warning",
        source={"component": "apiserver"},
        firstTimestamp=now,
        lastTimestamp=now,
        count=1,
    )
