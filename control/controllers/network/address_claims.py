"""Reserve load balancer addresses, so that an address is never assigned twice even if two leaders overlap.

A reservation (a "claim") is an IPAddress object named after the address, which works because object names are unique.
The object refers to its Service, and the API server deletes it together with that Service.
"""

import logging
import time

from knarr.control.api import meta
from knarr.control.api.formats import times
from knarr.control.client import Client, errors
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.networking_v1_pb2 import IPAddress

log = logging.getLogger(__name__)

MANAGED_BY_LABEL = "ipaddress.kubernetes.io/managed-by"
CONTROLLER_NAME = "load-balancer-controller"
GRACE_S = 60.0
"""The seconds for which an address stays reserved for a Service before it must appear in the Service's status."""


class AddressClaims:
    """Reserves load balancer addresses by creating IPAddress objects."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._held: dict[str, str] = {}

    async def take(self, service: core.Service, address: str) -> bool:
        """Reserve ``address`` for a Service. Return False if it is already taken. Raises ApiError."""
        if self._held.get(service.metadata.uid) == address:
            return True
        parent = {"resource": "services", "namespace": service.metadata.namespace, "name": service.metadata.name}
        claim = IPAddress(
            metadata={"name": address, "labels": {MANAGED_BY_LABEL: CONTROLLER_NAME}}, spec={"parentRef": parent}
        )
        try:
            await self._client.create(claim)
        except errors.AlreadyExists:
            if not await self._is_free(claim):
                return False
        except errors.NotFound, errors.NotImplementedYet:
            log.debug("the API server has no IPAddress objects")  # Kubernetes before 1.33
        self._held[service.metadata.uid] = address
        return True

    async def release(self, service: core.Service, address: str) -> None:
        """Release a Service's reservation of an address that the Service no longer uses. Raises ApiError."""
        self._held.pop(service.metadata.uid, None)
        try:
            claim = await self._client.get(IPAddress, address)
            if _parent(claim) == meta.key(service) and claim.metadata.labels.get(MANAGED_BY_LABEL) == CONTROLLER_NAME:
                await self._client.delete(IPAddress, address, uid=claim.metadata.uid)
        except errors.NotFound:
            return

    async def _is_free(self, desired: IPAddress) -> bool:
        """Try to take over an existing IPAddress.

        Return True if it already matches ``desired``, or was stale and is now replaced.
        """
        name = desired.metadata.name
        try:
            claim = await self._client.get(IPAddress, name)
            if claim.spec == desired.spec:
                return True
            if claim.metadata.labels.get(MANAGED_BY_LABEL) != CONTROLLER_NAME or await self._is_used(claim):
                return False
            await self._client.delete(IPAddress, name, uid=claim.metadata.uid)
            await self._client.create(desired)
        except errors.NotFound, errors.AlreadyExists, errors.Conflict:
            return False  # another controller won the race
        return True

    async def _is_used(self, claim: IPAddress) -> bool:
        if times.seconds_since(claim.metadata.creationTimestamp, time.time()) < GRACE_S:
            return True
        parent = claim.spec.parentRef
        try:
            service = await self._client.get(core.Service, parent.name, namespace=parent.namespace)
        except errors.NotFound:
            return False
        return claim.metadata.name in [entry.ip for entry in service.status.loadBalancer.ingress]


def _parent(claim: IPAddress) -> str:
    return f"{claim.spec.parentRef.namespace}/{claim.spec.parentRef.name}"
