"""Approves the serving certificates of kubelets. kube-controller-manager signs them, but never approves one."""

from knarr.control.api import meta
from knarr.control.api.security.nodecertificates import SERVING
from knarr.control.controllers.controller import Controller, Environment
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.protos.k8s.core_v1_pb2 import Node, Service


class ServingApprover(Controller):
    """Applies the policy of ``signing.denial_reason``. One key per request."""

    name = "serving-approver"

    def __init__(self, env: Environment) -> None:
        super().__init__(env)
        self._requests = env.informer(CertificateSigningRequest)
        self._nodes, self._services = env.informer(Node), env.informer(Service)
        self._requests.add_handler(self.enqueue_object)

    async def sync(self, key: str) -> None:
        """Approve or deny a pending request."""
        request = self._requests.get(key)
        if request is None or request.spec.signerName != SERVING or request.status.conditions:
            return
        from cryptography import x509  # imported late, because it takes 8 MB of memory

        from knarr.control.controllers.auth.signing import LOOPBACK, denial_reason

        service = self._services.get("default/kubernetes")
        # Kubernetes' signer keeps every requested name, and components reach the API server on loopback.
        reserved = {*LOOPBACK, *(service.spec.clusterIPs if service else ())}
        denial = denial_reason(request.spec, x509.load_pem_x509_csr(request.spec.request), self._nodes.list(), reserved)
        if denial is None:
            return
        decided: CertificateSigningRequest = meta.copy_of(request)
        type_, reason = ("Denied", "NotAllowed") if denial else ("Approved", "AutoApproved")
        decided.status.conditions.add(type=type_, status="True", reason=reason, message=denial)
        await self.client.update_approval(decided)
