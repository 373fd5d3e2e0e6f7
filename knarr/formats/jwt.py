"""Create and verify signed JSON Web Tokens (RFC 7519)."""

import json
from collections.abc import Mapping
from typing import Any

from jwt import PyJWS, PyJWTError
from jwt.algorithms import HMACAlgorithm


class Signer:
    """A JWT signature algorithm (RFC 7518 §3) together with its keys."""

    def __init__(self, method: str, public: Any, private: Any, key_id: str = "") -> None:
        """Store the keys for the algorithm ``method``. For HMAC, both keys are the same secret.

        Without ``private``, tokens can only be verified. ``key_id`` goes into each token's header, so that verifiers
        can select the public key.
        """
        self.method = method
        self.public = public
        self.private = private
        self.key_id = key_id


class _AnySecret(HMACAlgorithm):
    """An HMAC algorithm that accepts any secret, as etcd does. PyJWT's own rejects secrets that look like key files."""

    def prepare_key(self, key: Any) -> bytes:
        secret: bytes = key
        return secret


def _signatures() -> PyJWS:
    jws = PyJWS()
    for method, digest in (("HS256", _AnySecret.SHA256), ("HS384", _AnySecret.SHA384), ("HS512", _AnySecret.SHA512)):
        jws.unregister_algorithm(method)
        jws.register_algorithm(method, _AnySecret(digest))
    return jws


_SIGNATURES = _signatures()


def encode(claims: Mapping[str, Any], signer: Signer) -> str:
    """Return a signed token with ``claims``. ``signer`` must have a private key."""
    payload = json.dumps(claims, separators=(",", ":")).encode()
    header = {"kid": signer.key_id} if signer.key_id else None
    return _SIGNATURES.encode(payload, signer.private, signer.method, header)


def decode(token: str, signer: Signer, now: float) -> dict[str, Any] | None:
    """Verify a token and return its claims. Return None if it is invalid or has expired at ``now`` (Unix time)."""
    try:
        claims = json.loads(_SIGNATURES.decode(token, signer.public, [signer.method]))
        return claims if claims["exp"] > now else None
    except PyJWTError, ValueError, KeyError, TypeError, RecursionError:
        return None
