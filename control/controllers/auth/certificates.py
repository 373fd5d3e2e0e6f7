"""The certificate controller: approves and signs the requests of nodes, and signs those approved by an administrator.

The decisions are in ``signing.py``, which is imported on the first request because its libraries take 8 MB of memory.
"""

import asyncio
import logging
from pathlib import Path

from knarr.control.api import meta
from knarr.control.api.security.nodecertificates import CLIENT, SERVING
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s import certificates_v1_pb2 as certificates
from knarr.protos.k8s import core_v1_pb2 as core
lazy from knarr.control.controllers.auth.signing import Authority, decide

log = logging.getLogger(__name__)

SIGNERS = ("kubernetes.io/kube-apiserver-client", CLIENT, SERVING)
"""The signer names that the cluster's CA serves: user certificates, and node client and serving certificates."""


class CertificateController(Controller):
    """Approves and signs CertificateSigningRequests.

    ``ca`` and ``key`` are the cluster CA's certificate and key files.
    """

    name = "certificate"

    def __init__(self, env: Environment, ca: Path, key: Path) -> None:
        super().__init__(env)
        self._files = ca, key
        self._requests = env.informer(certificates.CertificateSigningRequest)
        self._nodes = env.informer(core.Node)
        self._services = env.informer(core.Service)
        self._requests.add_handler(self.enqueue_object)

    async def sync(self, key: str) -> None:
        """Approve or deny a node's request, or sign an approved request."""
        request = self._requests.get(key)
        if request is None or request.status.certificate or request.spec.signerName not in SIGNERS:
            return
        if any(condition.type in ("Denied", "Failed") for condition in request.status.conditions):
            return
        service = self._services.get("default/kubernetes")
        api = [service.spec.clusterIP, *service.spec.clusterIPs] if service else []
        # The limit on CPU time does not apply to threads. Native code could turn its interruption into a bad signature.
        decision = await asyncio.to_thread(decide, request, self._nodes.list(), Authority.read(*self._files), api)
        if decision is None:
            return
        changed: certificates.CertificateSigningRequest = meta.copy_of(request)
        if decision.type:
            entry = {"type": decision.type, "reason": decision.reason, "message": decision.message}
            changed.status.conditions.add(status="True", **entry)
        else:
            changed.status.certificate = decision.certificate
        write = self.client.update_approval if decision.type in ("Approved", "Denied") else self.client.update_status
        await write(changed)
        fields = {"request": key, "user": request.spec.username, "cause": decision.message}
        log.info("%s a certificate", decision.type.lower() or "signed", extra=fields)
