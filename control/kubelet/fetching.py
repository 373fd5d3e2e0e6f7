"""Reads the objects that a pod refers to from the API."""

from collections.abc import Iterable
from typing import Any

from knarr.concurrency.tasks import gather
from knarr.control.api.storage import claims
from knarr.control.client import Client, errors
from knarr.control.kubelet.authorizer_lag import when_authorized
from knarr.protos.k8s import core_v1_pb2 as core


async def fetch(client: Client, cls: type[Any], names: Iterable[str], namespace: str) -> dict[str, Any]:
    """Fetch objects by name concurrently. Missing objects map to None. Raises ApiError."""

    async def fetch_one(name: str) -> Any:
        try:
            return await when_authorized(lambda: client.get(cls, name, namespace=namespace))
        except errors.NotFound:
            return None

    ordered = sorted(set(names))
    objects = await gather([fetch_one(name) for name in ordered])
    return dict(zip(ordered, objects, strict=True))


async def fetch_claimed_volumes(client: Client, pod: core.Pod) -> dict[str, core.PersistentVolume | None]:
    """Fetch the PersistentVolume of each of a pod's claims. Unbound claims map to None. Raises ApiError."""
    claimed = await fetch(client, core.PersistentVolumeClaim, claims.used_by(pod), pod.metadata.namespace)
    usable = {name: claim for name, claim in claimed.items() if claim and not claims.ownership_error(pod, claim)}
    bound = {name: claim.spec.volumeName for name, claim in usable.items() if claims.is_bound(claim)}
    volumes = await fetch(client, core.PersistentVolume, bound.values(), "")
    return {name: volumes.get(bound.get(name, "")) for name in claimed}
