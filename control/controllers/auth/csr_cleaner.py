"""The controllers that delete old CertificateSigningRequests and PodCertificateRequests.

They follow the lifecycle that the Kubernetes documentation describes in "Certificates and Certificate Signing
Requests". ``expires_at`` is pure (it does no I/O).
"""

import logging
from typing import Any

from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest, PodCertificateRequest

log = logging.getLogger(__name__)

DECIDED_S, PENDING_S = 3600, 24 * 3600
"""The seconds for which a CSR is kept once it is signed or refused, and while it waits for an approver or a signer."""
POD_REQUEST_S = 15 * 60
"""How long a PodCertificateRequest is kept, in seconds. If no signer has answered by then, the node asks again."""


def expires_at(request: CertificateSigningRequest | PodCertificateRequest) -> int:
    """When a request may be deleted, as Unix time."""
    if isinstance(request, PodCertificateRequest):
        return request.metadata.creationTimestamp.seconds + POD_REQUEST_S
    decided = [condition.lastUpdateTime.seconds for condition in request.status.conditions]
    if not decided:
        return request.metadata.creationTimestamp.seconds + PENDING_S
    is_refused = any(condition.type in ("Denied", "Failed") for condition in request.status.conditions)
    return max(decided) + (DECIDED_S if is_refused or request.status.certificate else PENDING_S)


class CSRCleanerController(Controller):
    """Deletes old CertificateSigningRequests."""

    name = "request-gc"
    workers = 1
    kind: type[Any] = CertificateSigningRequest

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._requests = env.informer(self.kind)
        self._requests.add_handler(self.enqueue_object)

    async def sync(self, key: str) -> None:
        """Delete a request that has expired, or requeue it for its expiry."""
        request = self._requests.get(key)
        if request is None:
            return
        left_s = expires_at(request) - self.env.now()
        if left_s > 0:
            self.queue.add_after(key, left_s)
            return
        version = request.metadata.resourceVersion  # it may have been approved or replaced since it was cached
        try:
            await self.client.delete(
                self.kind, request.metadata.name, request.metadata.namespace, resource_version=version
            )
            log.info("deleted an old request for a certificate", extra={"request": key})
        except errors.NotFound:
            return


class PodRequestCleanerController(CSRCleanerController):
    """Deletes old PodCertificateRequests."""

    name = "pod-request-gc"
    kind = PodCertificateRequest
