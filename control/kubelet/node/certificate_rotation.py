"""Certificate rotation: renews the certificates of a node before they expire, without a restart.

The kubelet requests a new certificate when 80% of the old one's lifetime has passed, when the host has a new address,
or when the clock was set back to before the certificate's validity. Servers and clients use the new files for their
next connections.
"""

import asyncio
import logging
import time
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from cryptography import x509

from knarr.concurrency import clock
from knarr.concurrency.backoff import Backoff
from knarr.control.api.security import nodecertificates
from knarr.control.client import Client, errors
from knarr.protos.k8s.certificates_v1_pb2 import CertificateSigningRequest
from knarr.storage.files import replace_file

log = logging.getLogger(__name__)

RENEW_AFTER = 0.8
RETRIES = Backoff(1.0, 60.0)
SIGNING_S = 300.0
"""The number of seconds to wait for a certificate request to be signed."""


@dataclass(frozen=True)
class NodeCertificate:
    """A certificate of this node: its files, its signer, and the host names in it."""

    cert: Path
    key: Path
    signer: str
    hosts: Sequence[str] = ()
    address: str = ""
    """The IP address that the certificate must be valid for, or "" if no address is required."""

    def renew_at(self) -> float:
        """Return the Unix time at which the certificate should be renewed. Raises OSError or ValueError."""
        certificate = x509.load_pem_x509_certificate(self.cert.read_bytes())
        if self.address and not nodecertificates.is_valid_for(certificate, self.address):
            return 0.0
        begin, end = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
        return 0.0 if time.time() < begin else begin + RENEW_AFTER * (end - begin)


async def run_rotation(client: Client, node: str, certificate: NodeCertificate) -> None:
    """Keep a certificate valid until canceled."""
    delays = RETRIES.delays()
    while True:
        try:
            if certificate.renew_at() <= time.time():
                await renew(client, node, certificate)
            if (wait_s := certificate.renew_at() - time.time()) <= 0:
                raise ValueError("the new certificate is due as well: compare this host's clock with the cluster's")
            delays = RETRIES.delays()
        except (errors.ApiError, OSError, ValueError, TimeoutError) as err:
            fields = {"file": str(certificate.cert), "cause": str(err) or type(err).__name__}
            log.warning("cannot renew a certificate of this node, will retry", extra=fields)
            wait_s = next(delays)
        await clock.sleep(wait_s)


async def renew(client: Client, node: str, certificate: NodeCertificate) -> None:
    """Request a certificate for a new key, and replace the key and certificate files.

    Raises ApiError, OSError, ValueError or TimeoutError.
    """
    key = nodecertificates.generate_key()
    request = await client.create(nodecertificates.request_for(node, certificate.signer, key, certificate.hosts))
    async with asyncio.timeout(SIGNING_S):
        while not request.status.certificate:
            if denial := nodecertificates.failure_reason(request):
                raise ValueError(f"the cluster rejected the request: {denial}")
            await asyncio.sleep(0.5)
            request = await client.get(CertificateSigningRequest, request.metadata.name)
    # The key file includes the certificate, so that a crash between the two writes loses nothing.
    issued = request.status.certificate
    for path, content in ((certificate.key, nodecertificates.to_pem(key) + issued), (certificate.cert, issued)):
        replace_file(path, content, 0o600, durable=True)
    log.info("renewed a certificate of this node", extra={"file": str(certificate.cert)})
