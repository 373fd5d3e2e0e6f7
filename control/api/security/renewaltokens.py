"""Bearer tokens that let a node authenticate when its client certificate is expired or not yet valid.

A token has the form ``knarr-renewal.CERTIFICATE.JWT``. The certificate is hex-encoded, and the short-lived JWT is
signed with the certificate's key.
"""

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from knarr.formats import jwt

PREFIX = "knarr-renewal."
ALGORITHM = "ES256"
LIFETIME_S = 300


def create(certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey, now: float) -> str:
    """A token that proves possession of the key of ``certificate``."""
    proof = jwt.encode({"exp": int(now) + LIFETIME_S}, jwt.Signer(ALGORITHM, key.public_key(), key))
    return f"{PREFIX}{certificate.public_bytes(Encoding.DER).hex()}.{proof}"


def verify(token: str, ca: bytes, now: float) -> x509.Certificate | None:
    """Verify a renewal token against the PEM certificate ``ca``. Return the client certificate, or None on failure."""
    encoded, _, proof = token.removeprefix(PREFIX).partition(".")
    try:
        certificate = x509.load_der_x509_certificate(bytes.fromhex(encoded))
        certificate.verify_directly_issued_by(x509.load_pem_x509_certificate(ca))
        usages = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except ValueError, TypeError, InvalidSignature, x509.InvalidVersion, x509.ExtensionNotFound:
        return None
    claims = jwt.decode(proof, jwt.Signer(ALGORITHM, certificate.public_key(), None), now)
    is_fresh = claims is not None and claims["exp"] <= now + 2 * LIFETIME_S
    return certificate if is_fresh and ExtendedKeyUsageOID.CLIENT_AUTH in usages else None
