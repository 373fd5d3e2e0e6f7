"""The CSR cleaner: deletes old certificate signing requests. ``expires_at`` is pure.

Source: Kubernetes' reference "Certificates and Certificate Signing Requests", lifecycle.
"""

import logging

from knarr.control.client import errors
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest

log = logging.getLogger(__name__)

DECIDED_S, PENDING_S = 3600, 24 * 3600
"""The seconds for which a CSR is kept once it is signed or refused, and while it waits for an approver or a signer."""


def expires_at(request: CertificateSigningRequest) -> int:
    """When a request may be deleted, as Unix time."""
    decided = [condition.lastUpdateTime.seconds for condition in request.status.conditions]
    if not decided:
        return request.metadata.creationTimestamp.seconds + PENDING_S
    is_refused = any(condition.type in ("Denied", "Failed") for condition in request.status.conditions)
    return max(decided) + (DECIDED_S if is_refused or request.status.certificate else PENDING_S)


class CSRCleanerController(Controller):
    """Deletes old CertificateSigningRequests."""

    name = "request-gc"
    workers = 1

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._requests = env.informer(CertificateSigningRequest)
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
            await self.client.delete(CertificateSigningRequest, request.metadata.name, resource_version=version)
            log.info("deleted an old certificate signing request", extra={"request": request.metadata.name})
        except errors.NotFound:
            return
