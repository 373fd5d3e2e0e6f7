"""The DRA manager: calls drivers to prepare and unprepare the devices that pods claim.

Crash-only: a record in the pod's directory lists its claims, and is written before the driver is called, so a restarted
kubelet releases what its predecessor prepared. Source: Kubernetes' page "Dynamic Resource Allocation".
"""

import asyncio
import logging
from collections import defaultdict
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import grpc

from knarr.control.api.pods import devices
from knarr.control.client import Client, errors
from knarr.control.kubelet.decisions.env import ConfigError
from knarr.control.kubelet.storage.csi.mounter import DriverError
from knarr.control.kubelet.storage.csi.plugins import Plugins
from knarr.control.kubelet.storage.records import read_record, write_record
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.rpc.serving import open_channel
lazy from knarr.protos.dra import dra_pb2 as dra
lazy from knarr.protos.dra.dra_pb2_grpc import DRAPluginStub
lazy from knarr.protos.k8s.resource_v1_pb2 import ResourceClaim

log = logging.getLogger(__name__)

RECORD = "claims.json"
CALL_S = 45.0


class Devices:
    """Calls DRA drivers to prepare and release the devices of pods. ``pods`` contains the per-pod directories."""

    def __init__(self, client: Client, plugins: Plugins, pods: Path) -> None:
        self._client = client
        self._plugins = plugins
        self._pods = pods
        self._lock = asyncio.Lock()  # pods may share claims
        self._ready: dict[str, Mapping[str, Any]] = {}
        """The prepared claims of each pod, by pod UID.

        This cache is kept only in memory, because devices must be prepared again after a reboot.
        """

    async def of(self, pod: core.Pod, spec: core.Container) -> list[str]:
        """Prepare a container's claimed devices, and return their CDI IDs. Raises ConfigError."""
        if not spec.resources.claims:
            return []
        async with self._lock:
            known = await self._ensure_prepared(pod)
        return cdi_ids(spec, known)

    def active_drivers(self) -> set[str]:
        """Return the names of the drivers that are registered, or whose devices a pod still has. Raises OSError."""
        claims = (claim for path in self._pods.glob(f"*/{RECORD}") for claim in read_record(path).values())
        return {*self._plugins.device_drivers, *(driver for claim in claims for driver in claim["drivers"])}

    async def _ensure_prepared(self, pod: core.Pod) -> Mapping[str, Any]:
        """Prepare the pod's resource claims if that has not been done yet, and return the results by claim name."""
        if (known := self._ready.get(pod.metadata.uid)) is not None:
            return known
        record = self._pods / pod.metadata.uid / RECORD
        claims = {name: await self._claim(pod, claim_name) for name, claim_name in devices.claim_names(pod).items()}
        by_claim: dict[str, Any] = {
            name: {"namespace": claim.metadata.namespace, "name": claim.metadata.name, "uid": claim.metadata.uid}
            | {"drivers": sorted({result.driver for result in claim.status.allocation.devices.results}), "devices": []}
            for name, claim in claims.items()
        }
        write_record(record, by_claim)
        try:
            for driver, names in _by_driver(by_claim).items():
                for name, prepared in (await self._prepare(driver, {name: by_claim[name] for name in names})).items():
                    by_claim[name]["devices"] += prepared
        except DriverError as err:
            raise ConfigError(str(err)) from err
        self._ready[pod.metadata.uid] = by_claim
        return by_claim

    async def _claim(self, pod: core.Pod, name: str) -> ResourceClaim:
        try:
            claim = await self._client.get(ResourceClaim, name, pod.metadata.namespace)
        except errors.NotFound as err:
            raise ConfigError(f'resourceclaim "{name}" not found') from err
        if not claim.status.HasField("allocation") or not devices.is_reserved(claim, pod):
            raise ConfigError(f'resourceclaim "{name}" has no devices for this pod: only the scheduler allocates them')
        return claim

    async def _prepare(self, driver: str, claims: Mapping[str, Mapping[str, str]]) -> dict[str, list[dict[str, Any]]]:
        """Call a driver's NodePrepareResources, and return the devices of each claim. Raises DriverError."""
        async with open_channel(f"unix://{self._endpoint(driver)}") as channel:
            request = dra.NodePrepareResourcesRequest(claims=[_message(claim) for claim in claims.values()])
            try:
                response = await DRAPluginStub(channel).NodePrepareResources(request, timeout=CALL_S)
            except grpc.aio.AioRpcError as err:
                raise DriverError(f"device driver {driver}: {err.details()}") from err
        by_claim = {}
        for name, claim in claims.items():
            if claim["uid"] not in response.claims or response.claims[claim["uid"]].error:
                cause = response.claims[claim["uid"]].error or "it returned no result for the claim"
                raise DriverError(f'device driver {driver} cannot prepare resourceclaim "{claim["name"]}": {cause}')
            prepared = response.claims[claim["uid"]].devices
            by_claim[name] = [
                {"requests": [*device.request_names], "ids": [*device.cdi_device_ids]} for device in prepared
            ]
        return by_claim

    def _endpoint(self, driver: str) -> str:
        if driver not in self._plugins.device_drivers:
            raise DriverError(f"device driver {driver} is not registered on this node")
        return self._plugins.device_drivers[driver]

    async def release(self, uid: str) -> None:
        """Release a stopped pod's resource claims, except for claims that another pod uses. Raises DriverError."""
        record = self._pods / uid / RECORD
        if not record.exists():
            return
        async with self._lock:
            others = [read_record(path) for path in self._pods.glob(f"*/{RECORD}") if path != record]
            used = {claim["uid"] for other in others for claim in other.values()}
            claims = read_record(record)
            unused = {name: claim for name, claim in claims.items() if claim["uid"] not in used}
            for driver, names in _by_driver(unused).items():
                await self._unprepare(driver, [unused[name] for name in names])
            record.unlink()
            self._ready.pop(uid, None)

    async def _unprepare(self, driver: str, claims: list[Mapping[str, str]]) -> None:
        async with open_channel(f"unix://{self._endpoint(driver)}") as channel:
            request = dra.NodeUnprepareResourcesRequest(claims=[_message(claim) for claim in claims])
            try:
                response = await DRAPluginStub(channel).NodeUnprepareResources(request, timeout=CALL_S)
            except grpc.aio.AioRpcError as err:
                raise DriverError(f"device driver {driver}: {err.details()}") from err
        if failed := [result.error for result in response.claims.values() if result.error]:
            raise DriverError(f"device driver {driver} cannot release devices: {'; '.join(failed)}")


def cdi_ids(spec: core.Container, claims: Mapping[str, Any]) -> list[str]:
    """Return the CDI IDs of the devices that a container uses, given the pod's prepared claims by name."""
    ids: dict[str, None] = {}
    for reference in spec.resources.claims:
        for device in claims.get(reference.name, {}).get("devices", ()):
            requests = {name.partition("/")[0] for name in device["requests"]}
            if not reference.request or not requests or reference.request in requests:
                ids.update(dict.fromkeys(device["ids"]))
    return [*ids]


def _by_driver(claims: Mapping[str, Mapping[str, Any]]) -> dict[str, list[str]]:
    by_driver = defaultdict(list)
    for name, claim in claims.items():
        for driver in claim["drivers"]:
            by_driver[driver].append(name)
    return by_driver


def _message(claim: Mapping[str, str]) -> dra.Claim:
    return dra.Claim(namespace=claim["namespace"], uid=claim["uid"], name=claim["name"])
