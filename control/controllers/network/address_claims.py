"""Claims on load balancer addresses, so that two controllers that both act as leader never assign an address twice.

A claim is an IPAddress object named after the address, and the API server keeps names unique. It refers to the
service, and ``ctl get ipaddresses`` shows it. The API server deletes it together with the service.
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
"""How long a service may have a claim on an address that its status does not show, seconds."""


class AddressClaims:
    """The claims of one controller."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._held: dict[str, str] = {}

    async def take(self, service: core.Service, address: str) -> bool:
        """Claim ``address`` for a service. False if it belongs to another. Raises ApiError."""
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
        except (errors.NotFound, errors.NotImplementedYet):
            log.debug("the API server has no IPAddress objects")  # Kubernetes before 1.33
        self._held[service.metadata.uid] = address
        return True

    async def release(self, service: core.Service, address: str) -> None:
        """Release the claim of a service that no longer uses ``address``. Raises ApiError."""
        self._held.pop(service.metadata.uid, None)
        try:
            claim = await self._client.get(IPAddress, address)
            if _parent(claim) == meta.key(service) and claim.metadata.labels.get(MANAGED_BY_LABEL) == CONTROLLER_NAME:
                await self._client.delete(IPAddress, address, uid=claim.metadata.uid)
        except errors.NotFound:
            return

    async def _is_free(self, desired: IPAddress) -> bool:
        """Whether the ``desired`` claim already exists, or has replaced a claim that its service no longer uses."""
        name = desired.metadata.name
        try:
            claim = await self._client.get(IPAddress, name)
            if claim.spec == desired.spec:
                return True
            if claim.metadata.labels.get(MANAGED_BY_LABEL) != CONTROLLER_NAME or await self._is_used(claim):
                return False
            await self._client.delete(IPAddress, name, uid=claim.metadata.uid)
            await self._client.create(desired)
        except (errors.NotFound, errors.AlreadyExists, errors.Conflict):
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
