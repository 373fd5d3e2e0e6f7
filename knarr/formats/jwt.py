"""Create and verify signed JSON Web Tokens (RFC 7519)."""

import json
from collections.abc import Mapping
from typing import Any

from jwt import Key, PyJWS, PyJWTError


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


_SIGNATURES = PyJWS()


def _load(material: Any, method: str) -> Key:
    # Like etcd, accept any secret. Key.load would reject one that looks like a key file.
    return Key.from_secret(material, method) if method.startswith("HS") else Key.load(material, method)


def encode(claims: Mapping[str, Any], signer: Signer) -> str:
    """Return a signed token with ``claims``. ``signer`` must have a private key."""
    payload = json.dumps(claims, separators=(",", ":")).encode()
    header = {"kid": signer.key_id} if signer.key_id else None
    return _SIGNATURES.encode(payload, _load(signer.private, signer.method), signer.method, header)


def decode(token: str, signer: Signer, now: float) -> dict[str, Any] | None:
    """Verify a token and return its claims. Return None if it is invalid or has expired at ``now`` (Unix time)."""
    try:
        claims = json.loads(_SIGNATURES.decode(token, _load(signer.public, signer.method), [signer.method]))
        return claims if claims["exp"] > now else None
    except PyJWTError, ValueError, KeyError, TypeError, RecursionError:
        return None
