"""Approves the serving certificates of kubelets. kube-controller-manager signs them, but never approves one."""

from collections.abc import Iterable

lazy from cryptography import x509

from knarr.control.api import meta
from knarr.control.api.security.nodecertificates import SERVING
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.protos.k8s.core_v1_pb2 import Node, Service
lazy from knarr.control.controllers.auth.signing import LOOPBACK, denial_reason

API_SERVICE = "default/kubernetes"
RETRY_S = 1.0


def decide(
    request: CertificateSigningRequest, nodes: Iterable[Node], api_service: Service
) -> CertificateSigningRequest | None:
    """Return an approved or denied copy of a pending request for a kubelet serving certificate.

    Return None if this controller should leave the request alone.
    """
    if request.spec.signerName != SERVING or request.status.conditions:
        return None
    # Kubernetes' signer keeps every requested name, and components reach the API server on loopback.
    reserved = {*LOOPBACK, *api_service.spec.clusterIPs}
    denial = denial_reason(request.spec, x509.load_pem_x509_csr(request.spec.request), nodes, reserved)
    if denial is None:
        return None
    decided: CertificateSigningRequest = meta.copy_of(request)
    type_, reason = ("Denied", "NotAllowed") if denial else ("Approved", "AutoApproved")
    decided.status.conditions.add(type=type_, status="True", reason=reason, message=denial)
    return decided


class ServingApprover(Controller):
    """Approves or denies requests for kubelet serving certificates."""

    name = "serving-approver"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._requests = env.informer(CertificateSigningRequest)
        self._nodes = env.informer(Node)
        self._services = env.informer(Service)
        self._requests.add_handler(self.enqueue_object)

    async def sync(self, key: str) -> None:
        """Approve or deny a pending request."""
        request = self._requests.get(key)
        if request is None:
            return
        api_service = self._services.get(API_SERVICE)
        if api_service is None:  # its address is unknown until the API server has created it again
            self.queue.add_after(key, RETRY_S)
            return
        decided = decide(request, self._nodes.list(), api_service)
        if decided is not None:
            await self.client.update_approval(decided)
