"""The issuer of service account tokens: its key, and the OIDC discovery documents for verifying tokens.

Source: OpenID Connect Discovery 1.0; RFC 7517; Kubernetes' reference "Service account issuer discovery".
"""

import base64
import hashlib
from pathlib import Path
from typing import Any

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key

from knarr.formats import jwt

ISSUER = "https://kubernetes.default.svc.cluster.local"
"""The issuer of a cluster's tokens."""
CONFIGURATION, KEYS = "/.well-known/openid-configuration", "/openid/v1/jwks"
"""The URL paths of the OIDC discovery document and the JSON Web Key Set."""
CURVES = {"secp256r1": ("ES256", "P-256"), "secp384r1": ("ES384", "P-384"), "secp521r1": ("ES512", "P-521")}
"""The signing algorithm and the JWK name of each curve."""


class Issuer(jwt.Signer):
    """Signs service account tokens with an RSA or EC key. ``url`` is the issuer URL, and also the default audience."""

    def __init__(
        self, key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey, url: str = ISSUER, audiences: tuple[str, ...] = ()
    ) -> None:
        public = key.public_key()
        der = public.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        method = "RS256" if isinstance(key, rsa.RSAPrivateKey) else CURVES[key.curve.name][0]
        super().__init__(method, public, key, _base64url(hashlib.sha256(der).digest()))
        self.url = url
        self.audiences = audiences or (url,)

    def keys(self) -> dict[str, Any]:
        """The JSON Web Key Set with the public key."""
        numbers = self.public.public_numbers()
        if isinstance(self.public, rsa.RSAPublicKey):
            key = {"kty": "RSA", "n": _number(numbers.n), "e": _number(numbers.e)}
        else:
            curve = self.public.curve
            x, y = (_number(number, curve.key_size) for number in (numbers.x, numbers.y))
            key = {"kty": "EC", "crv": CURVES[curve.name][1], "x": x, "y": y}
        return {"keys": [{"use": "sig", "kid": self.key_id, "alg": self.method, **key}]}

    def configuration(self) -> dict[str, Any]:
        """The OIDC discovery document, which points to the keys."""
        return {
            "issuer": self.url,
            "jwks_uri": self.url.rstrip("/") + KEYS,
            "response_types_supported": ["id_token"],
            "subject_types_supported": ["public"],
            "id_token_signing_alg_values_supported": [self.method],
        }


def read_issuer(file: Path, url: str = ISSUER, audiences: tuple[str, ...] = ()) -> Issuer:
    """Create an Issuer from a PEM private key file. Exit with an error message if the file cannot be used."""
    try:  # the key is the administrator's, and checking its primes would delay the start
        key = load_pem_private_key(file.read_bytes(), None, unsafe_skip_rsa_key_validation=True)
    except (OSError, ValueError, TypeError, UnsupportedAlgorithm) as err:
        raise SystemExit(f"error: --service-account-signing-key-file {file}: {err}") from err
    if isinstance(key, rsa.RSAPrivateKey) or (isinstance(key, ec.EllipticCurvePrivateKey) and key.curve.name in CURVES):
        return Issuer(key, url, audiences)
    raise SystemExit(
        f"error: --service-account-signing-key-file {file} is neither an RSA key nor an EC key on P-256, P-384 or P-521"
    )


def _number(value: int, bits: int = 0) -> str:
    return _base64url(value.to_bytes(((bits or value.bit_length()) + 7) // 8, "big"))


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()
