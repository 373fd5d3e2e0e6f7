"""Offers the host's GPUs to pods, unless a device plugin or a DRA driver manages them.

``device_plugins.py`` allocates these GPUs like a plugin's devices. A GPU's device ID is its UUID, and its further
shares have IDs such as ``UUID::1``. NVIDIA's plugin also uses UUIDs, so it cannot allocate a GPU that a pod still has.
"""

import asyncio
import logging
import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import chain, zip_longest
from pathlib import Path

from knarr.containers.gpus import NVIDIA, HostGpus, find_gpus
from knarr.control.api.cluster.nodes import NVIDIA_PRESENT
from knarr.control.api.pods.resources import amounts
from knarr.control.kubelet.storage.records import read_record, write_record
from knarr.protos.deviceplugin import deviceplugin_pb2 as pb
from knarr.protos.k8s import core_v1_pb2 as core

log = logging.getLogger(__name__)

HANDOVER_S = 30.0
"""How long a plugin or driver may be absent, as during its update, before the node offers the GPUs itself."""
SEARCH_S = 30.0
"""The interval between searches for GPUs, as long as their driver lacks something."""


class GpuOffer:
    """The GPUs that this node offers by itself. Each counts ``shares`` times, and 0 means that it offers none."""

    def __init__(self, record: Path, shares: int, now: Callable[[], float] = time.monotonic) -> None:
        self._record = record
        self._shares = shares
        self._now = now
        self._host = HostGpus()
        self.resources: dict[str, bool] = read_record(record)
        """The resources of all GPUs that the node has ever had, and whether a plugin or driver manages each.

        They are stored, so that a restarted kubelet waits for that plugin, and withdraws the GPUs that are gone.
        """
        self._managed_at = {resource: now() for resource, is_managed in self.resources.items() if is_managed}

    async def search(self) -> None:
        """Find the host's GPUs."""
        found = await asyncio.to_thread(find_gpus) if self._shares else HostGpus()
        for problem in found.problems:
            if problem not in self._host.problems:
                log.warning("pods cannot have GPUs", extra={"cause": problem.cause, "remedy": problem.remedy})
        self._host = found
        self.resources = {gpu.resource: False for gpu in found.gpus} | self.resources

    async def run(self, changed: Callable[[], None]) -> None:
        """Search again until the driver lacks nothing, and call ``changed`` after each search."""
        while self._host.problems:
            await asyncio.sleep(SEARCH_S)
            await self.search()
            changed()

    def note_managers(self, managers: Iterable[str]) -> None:
        """Update ``resources``, given the resource names of the active plugins and the names of the active drivers."""
        for manager in managers:
            self._managed_at |= {resource: self._now() for resource in self.resources if manages(manager, resource)}
        for resource in self.resources:
            self.resources[resource] = self._now() - self._managed_at.get(resource, -math.inf) < HANDOVER_S
        with suppress(OSError):  # the node must report its status even if the disk is full
            if self.resources != read_record(self._record):
                write_record(self._record, self.resources)

    def ids(self, resource: str) -> list[str]:
        """Return the device IDs of all usable GPUs of a resource, even if a plugin manages them."""
        if any(problem.resource == resource for problem in self._host.problems):
            return []
        uuids = [gpu.uuid for gpu in self._host.gpus if gpu.resource == resource]
        return [f"{uuid}::{share}" if share else uuid for uuid in uuids for share in range(self._shares)]

    def counts(self) -> dict[str, tuple[int, int]]:
        """Return the total and healthy device counts that the node offers for each resource."""
        counts = {name: 0 if is_managed else len(self.ids(name)) for name, is_managed in self.resources.items()}
        return {name: (count, count) for name, count in counts.items()}

    def label_changes(self, node: core.Node) -> dict[str, str | None]:
        """Return the label that ``node`` lacks, or None for a label to remove.

        The label stays while a plugin manages the GPUs, because NVIDIA's plugin selects its nodes by it. It is removed
        only as the node withdraws its GPUs, so that a user can set it afterwards.
        """
        if any(gpu.resource == NVIDIA for gpu in self._host.gpus):
            return {} if NVIDIA_PRESENT in node.metadata.labels else {NVIDIA_PRESENT: "true"}
        was_offered = self.resources.get(NVIDIA) is False and amounts(node.status.capacity).get(NVIDIA)
        return {NVIDIA_PRESENT: None} if was_offered else {}

    def response(self, resource: str, ids: Iterable[str]) -> pb.ContainerAllocateResponse:
        """Return what a device plugin would add to a container that gets these devices."""
        uuids = set(map(_uuid_of, ids))
        names = [gpu.cdi_name for gpu in self._host.gpus if gpu.resource == resource and gpu.uuid in uuids]
        return pb.ContainerAllocateResponse(cdi_devices=[{"name": name} for name in names])


def manages(manager: str, resource: str) -> bool:
    """Return whether the plugin for the resource ``manager``, or the DRA driver of that name, manages these GPUs."""
    vendor = resource.partition("/")[0]
    return manager == f"gpu.{vendor}" or manager.startswith((resource, f"{vendor}/mig-"))


def spread(free: Iterable[str]) -> list[str]:
    """Order free device IDs so that a container gets different GPUs if possible, and the least shared ones first."""
    by_gpu = defaultdict(list)
    for device in free:
        by_gpu[_uuid_of(device)].append(device)
    rounds = zip_longest(*sorted(by_gpu.values(), key=len, reverse=True))
    return [device for device in chain.from_iterable(rounds) if device is not None]


def _uuid_of(device: str) -> str:
    return device.partition("::")[0]
