"""The issuer of service account tokens: its key, and the OIDC discovery documents for verifying tokens.

Source: OpenID Connect Discovery 1.0; RFC 7517; Kubernetes' reference "Service account issuer discovery".
"""

import base64
import hashlib
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from knarr import jwt

ISSUER = "https://kubernetes.default.svc.cluster.local"
"""The issuer of every token, and its audience when the request names none."""
CONFIGURATION, KEYS = "/.well-known/openid-configuration", "/openid/v1/jwks"
"""The paths of the documents."""
ALGORITHM = "ES256"


class Issuer(jwt.Signer):
    """Signs tokens with an EC key on the curve P-256."""

    def __init__(self, key: ec.EllipticCurvePrivateKey) -> None:
        public = key.public_key()
        der = public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        super().__init__(ALGORITHM, public, key, _base64url(hashlib.sha256(der).digest()))
        self._point = public.public_numbers()

    def keys(self) -> dict[str, Any]:
        """The JSON Web Key Set with the public key."""
        x, y = (_base64url(number.to_bytes(32, "big")) for number in (self._point.x, self._point.y))
        key = {"use": "sig", "kty": "EC", "kid": self.key_id, "crv": "P-256", "alg": ALGORITHM, "x": x, "y": y}
        return {"keys": [key]}


def read_issuer(file: Path) -> Issuer:
    """The issuer with the private key in a PEM file. Exits with an error message when the file cannot be used."""
    try:
        key = load_pem_private_key(file.read_bytes(), None)
    except (OSError, ValueError, TypeError) as err:
        raise SystemExit(f"error: --service-account-signing-key-file {file}: {err}") from err
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise SystemExit(f"error: --service-account-signing-key-file {file} is not an EC key on the curve P-256")
    return Issuer(key)


def configuration() -> dict[str, Any]:
    """The OIDC discovery document, which points to the issuer's keys."""
    return {
        "issuer": ISSUER,
        "jwks_uri": ISSUER + KEYS,
        "response_types_supported": ["id_token"],
        "subject_types_supported": ["public"],
        "id_token_signing_alg_values_supported": [ALGORITHM],
    }


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
