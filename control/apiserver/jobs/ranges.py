"""Keep the ranges of cluster IPs, and repair what earlier releases and accidents have left.

The range of this server's flag is the ServiceCIDR ``kubernetes``. Users add others, which stay until nobody has an
address of theirs. Each round of repairs creates missing IPAddresses, deletes those without a service, and reports
addresses and ports that several services have.
"""

import asyncio
import contextlib
import hashlib
import logging
from typing import Any

from control.api import errors, meta, times
from control.api.kinds import by_name
from control.apiserver.objects.addresses import MANAGER, OURS
from control.apiserver.objects.clusterips import (
    ADDRESSES,
    FINALIZER,
    NAME,
    RANGES,
    SERVICES,
    addresses_of,
    doubles,
    in_use,
)
from control.apiserver.objects.registry import DeleteOptions, Registry
from knarr.offload import compute
from protos.k8s import core_v1_pb2 as core
from protos.k8s.networking_v1_pb2 import ServiceCIDR

log = logging.getLogger(__name__)

EVENTS = by_name("events")
REPAIR_S = 60.0
"""Time between two rounds of repairs, seconds."""
ENDING_S = 2.0
"""The same while a deleted range waits for the last services with its addresses."""


async def run_ranges(registry: Registry) -> None:
    """Keep the objects up to date until cancelled."""
    ranges = registry.feed.cache(RANGES)
    await registry.feed.ready.wait()
    await _unless_refused(_replace_range(registry))
    while True:
        changes = ranges.changes
        await _unless_refused(_keep_ranges(registry))
        await _unless_refused(repair(registry))
        is_ending = any(meta.is_deleting(entry.obj) for entry in ranges.items(RANGES.registry_prefix))
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(ENDING_S if is_ending else REPAIR_S):
                await ranges.changed(changes)


async def _unless_refused(work: Any) -> None:
    try:
        await work
    except (errors.AlreadyExists, errors.Conflict, errors.NotFound):
        log.debug("another apiserver was faster")
    except errors.ApiError as err:
        log.warning("cannot update the objects of cluster IPs yet", extra={"cause": err.message})


async def _replace_range(registry: Registry) -> None:
    """Delete the range ``kubernetes`` if it is not that of the flag. Only a start does so: the last one counts."""
    known = registry.feed.cache(RANGES).get(RANGES.registry_prefix + NAME)
    if known is not None and [*known.spec.cidrs] != [str(registry.allocator.network)]:
        await registry.delete(RANGES, "", NAME)
        await registry.feed.reach(await registry.revision(), 5.0)


async def _keep_ranges(registry: Registry) -> None:
    known = [entry.obj for entry in registry.feed.cache(RANGES).items(RANGES.registry_prefix)]
    if all(each.metadata.name != NAME for each in known):
        cidr = str(registry.allocator.network)
        known.append(await registry.create(ServiceCIDR(metadata={"name": NAME}, spec={"cidrs": [cidr]})))
    for each in known:
        if meta.is_deleting(each):
            await _end(registry, each)
        elif meta.find_condition(each.status.conditions, "Ready") is None:  # stored by an earlier release
            await _tell(registry, each, "True", "InUse", "services get addresses of this range")


async def _end(registry: Registry, deleted: ServiceCIDR) -> None:
    """Let a deleted range go once no address depends on it."""
    if left := in_use(deleted, registry.feed):
        message = f"still has the addresses of services: {', '.join(left[:3])}{' ...' if len(left) > 3 else ''}"
        await _tell(registry, deleted, "False", "Terminating", message)
        return
    released = meta.copy_of(deleted)
    if FINALIZER in released.metadata.finalizers:
        released.metadata.finalizers.remove(FINALIZER)
        await registry.update(released)


async def _tell(registry: Registry, range_: ServiceCIDR, status: str, reason: str, message: str) -> None:
    changed = meta.copy_of(range_)
    if meta.set_condition(changed.status.conditions, "Ready", status, reason, message):
        await registry.update(changed, "status")


async def repair(registry: Registry) -> None:
    """One round of repairs."""
    services = [entry.obj for entry in registry.feed.cache(SERVICES).items(SERVICES.registry_prefix)]
    known = {entry.obj.metadata.name: entry.obj for entry in registry.feed.cache(ADDRESSES).items("")}
    wanted = await compute(lambda: {each.metadata.name: each for service in services for each in addresses_of(service)})
    duplicates = await compute(lambda: list(doubles(services)))
    for name, old in known.items():
        if name not in wanted and old.metadata.labels.get(MANAGER) == OURS:
            await _unless_refused(registry.delete(ADDRESSES, "", name, DeleteOptions(uid=old.metadata.uid)))
    for name, new in wanted.items():
        if name not in known:
            await _unless_refused(registry.create(new))
    for service, reason, message in duplicates:
        await _unless_refused(registry.create(_event(service, reason, message)))


def _event(service: core.Service, reason: str, message: str) -> core.Event:
    """An event whose name follows from its text, so that there is one, whatever server finds the fault how often."""
    about = {name: getattr(service.metadata, name) for name in ("namespace", "name", "uid")}
    name = f"{service.metadata.name}.{hashlib.sha256((service.metadata.uid + message).encode()).hexdigest()[:16]}"
    now = times.now()
    return core.Event(
        metadata={"name": name, "namespace": service.metadata.namespace},
        involvedObject={"kind": "Service", "apiVersion": "v1", **about},
        reason=reason,
        message=message,
        type="Warning",
        source={"component": "apiserver"},
        firstTimestamp=now,
        lastTimestamp=now,
        count=1,
    )
