"""A CA that answers PodCertificateRequests, as a signer's controller does."""

import datetime
import time

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding

from knarr.control.api import meta

SIGNER = "example.com/pods"
_KEY = ec.generate_private_key(ec.SECP256R1())


def certificate(name="ca", key=None, start=None, lifetime_s=3600, is_ca=True, dns_name="web.example") -> str:
    """Return a certificate as PEM. ``key`` is its public key, and ``start`` is a Unix time."""
    begin = datetime.datetime.fromtimestamp(start or int(time.time()), datetime.UTC)
    subject, issuer = (x509.Name.from_rfc4514_string(f"CN={text}") for text in (name, "ca"))
    end = begin + datetime.timedelta(seconds=lifetime_s)
    builder = x509.CertificateBuilder(
        issuer, subject, key or _KEY.public_key(), x509.random_serial_number(), begin, end
    )
    builder = builder.add_extension(x509.BasicConstraints(is_ca, None), critical=True)
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(dns_name)]), critical=False)
    return builder.sign(_KEY, hashes.SHA256()).public_bytes(Encoding.PEM).decode()


def issued(request, age_s=0, lifetime_s=3600, refresh_s=1800, **options):
    """Return a copy of the request with a certificate in its status."""
    start = int(time.time()) - age_s
    options.setdefault("key", x509.load_der_x509_csr(request.spec.stubPKCS10Request).public_key())
    answer = answered(request, "Issued")
    answer.status.certificateChain = certificate("pod", start=start, lifetime_s=lifetime_s, is_ca=False, **options)
    answer.status.notBefore.seconds = start
    answer.status.beginRefreshAt.seconds = start + refresh_s
    answer.status.notAfter.seconds = start + lifetime_s
    return answer


def answered(request, decision):
    """Return a copy of the request with the condition ``decision``."""
    answer = meta.copy_of(request)
    meta.set_condition(answer.status.conditions, decision, "True", "Policy", "so it was decided")
    return answer
