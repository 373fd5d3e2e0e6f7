"""Obtains the keys and certificates for a pod's podCertificate volumes, and renews them when the signer says to.

A private key exists only in this process and in the volume's tmpfs. After a restart, the kubelet therefore requests new
certificates. The volume keeps its old files until the new certificates are issued.
"""

import asyncio
from dataclasses import dataclass, field

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives import hashes
lazy from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
lazy from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from knarr.control.api import meta
from knarr.control.api.security.pem import join_certificates
from knarr.control.client import errors
from knarr.control.kubelet.authorizer_lag import when_authorized
from knarr.control.kubelet.decisions.env import ConfigError, Credential
from knarr.control.kubelet.shared_state import PodState
from knarr.protos.k8s import core_v1_pb2 as core
from knarr.protos.k8s.certificates_v1_pb2 import PodCertificateRequest

ANSWER_DELAYS_S = (0.05, 0.15, 0.3, 0.5, 1.0)
"""The delays between checks for the signer's response to a new request.

If the signer takes longer, the kubelet checks again the next time that it syncs the volume.
"""
OVERDUE_S = 600
"""How long a renewal may take before the pod gets a warning. The old certificate stays in the volume in any case."""


@dataclass
class _Slot:
    """The state of one podCertificate source."""

    credential: Credential | None = None
    refresh_at: float = 0.0
    expires_at: float = 0.0
    request_name: str = ""
    """The name of the pending PodCertificateRequest, if there is one. ``next_key`` is that request's private key."""
    next_key: bytes = field(default=b"", repr=False)
    refusal: str = ""
    """The signer's reason for denying or failing a request. As in Kubernetes, such a request is never retried."""


class PodCertificates:
    """Requests, holds and renews the certificates of one pod."""

    def __init__(self, subject: PodState) -> None:
        self._subject = subject
        self._services = subject.services
        self._slots: dict[tuple[str, int], _Slot] = {}

    async def of(self, pod: core.Pod, volume: core.Volume) -> dict[int, Credential]:
        """Return the credential for each podCertificate source of a volume, keyed by the source's index.

        Raises ConfigError if a source's first certificate has not been issued yet.
        """
        credentials = {}
        problems = []
        for index, source in enumerate(volume.volumeSource.projected.sources):
            if not source.HasField("podCertificate"):
                continue
            slot = self._slots.setdefault((volume.name, index), _Slot())
            try:
                if self._services.now() >= slot.refresh_at:
                    await self._renew(pod, source.podCertificate, slot)
            except (ConfigError, errors.ApiError) as err:
                if slot.credential is None:
                    problems.append(str(err))
                elif slot.refusal or self._services.now() >= slot.refresh_at + OVERDUE_S:
                    is_expired = self._services.now() >= slot.expires_at
                    reason = "CertificateExpired" if is_expired else "CertificateOverdueForRefresh"
                    self._subject.event("Warning", reason, f'volume "{volume.name}" keeps its old certificate: {err}')
            if slot.credential is not None:
                credentials[index] = slot.credential
        if problems:
            raise ConfigError("; ".join(problems))
        return credentials

    async def _renew(self, pod: core.Pod, source: core.PodCertificateProjection, slot: _Slot) -> None:
        """Request a new credential and store it in ``slot``. Raises ConfigError or ApiError if it is not issued yet."""
        if slot.refusal:
            raise ConfigError(slot.refusal)
        request = await self._find(pod, slot.request_name) if slot.request_name else None
        if request is None:  # requests are deleted after a while, even without an answer
            key, stub = await asyncio.to_thread(generate_key, source.keyType)
            request = await when_authorized(lambda: self._create(pod, source, stub))
            slot.request_name = request.metadata.name
            slot.next_key = key
            for delay_s in ANSWER_DELAYS_S:
                if not request.status.conditions:
                    await asyncio.sleep(delay_s)
                    request = await self._find(pod, slot.request_name) or request
        status = request.status
        if not status.conditions:
            raise ConfigError(f"the signer {source.signerName} has not answered the pod's PodCertificateRequest yet")
        answer = status.conditions[0]
        if answer.type != "Issued":
            slot.refusal = f"the signer {source.signerName} answered {answer.type} ({answer.reason}): {answer.message}"
            raise ConfigError(slot.refusal)
        slot.credential = Credential(slot.next_key, join_certificates([status.certificateChain]))
        slot.refresh_at = status.beginRefreshAt.seconds
        slot.expires_at = status.notAfter.seconds
        slot.request_name = ""

    async def _find(self, pod: core.Pod, name: str) -> PodCertificateRequest | None:
        # Use list instead of get, because a node gets Forbidden instead of NotFound if the request was deleted.
        fields = f"spec.nodeName={pod.spec.nodeName},metadata.name={name}"
        page = await self._services.client.list(PodCertificateRequest, pod.metadata.namespace, field_selector=fields)
        return next(iter(page.items), None)

    async def _create(self, pod: core.Pod, source: core.PodCertificateProjection, stub: bytes) -> PodCertificateRequest:
        client = self._services.client
        account = await client.get(core.ServiceAccount, pod.spec.serviceAccountName, pod.metadata.namespace)
        node = await client.get(core.Node, pod.spec.nodeName)
        owner = meta.owner_reference(pod, controller=False)
        owner.ClearField("blockOwnerDeletion")  # nodes lack the permission to set this field
        request = PodCertificateRequest(
            metadata={"generateName": "req-", "namespace": pod.metadata.namespace, "ownerReferences": [owner]},
            spec={
                "signerName": source.signerName,
                "podName": pod.metadata.name,
                "podUID": pod.metadata.uid,
                "serviceAccountName": account.metadata.name,
                "serviceAccountUID": account.metadata.uid,
                "nodeName": node.metadata.name,
                "nodeUID": node.metadata.uid,
                "stubPKCS10Request": stub,
                "unverifiedUserAnnotations": source.userAnnotations,
            },
        )
        if source.HasField("maxExpirationSeconds"):
            request.spec.maxExpirationSeconds = source.maxExpirationSeconds
        return await client.create(request)


def generate_key(key_type: str) -> tuple[bytes, bytes]:
    """Generate a private key. Return it as PKCS #8 PEM, along with an empty PKCS #10 request signed with that key.

    Raises ConfigError.
    """
    curves = {"ECDSAP256": ec.SECP256R1(), "ECDSAP384": ec.SECP384R1(), "ECDSAP521": ec.SECP521R1()}
    key: rsa.RSAPrivateKey | ec.EllipticCurvePrivateKey | ed25519.Ed25519PrivateKey
    if key_type in curves:
        key = ec.generate_private_key(curves[key_type])
    elif key_type in ("RSA3072", "RSA4096"):
        key = rsa.generate_private_key(65537, int(key_type.removeprefix("RSA")))
    elif key_type == "ED25519":
        key = ed25519.Ed25519PrivateKey.generate()
    else:
        raise ConfigError(f"podCertificate: the keyType {key_type!r} is not supported: use one such as ECDSAP256")
    builder = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([]))
    stub = builder.sign(key, None if key_type == "ED25519" else hashes.SHA256())
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()), stub.public_bytes(Encoding.DER)
