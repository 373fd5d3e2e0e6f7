"""JSON Web Tokens (RFC 7519) that contain the user and the auth revision, so that members need not store them.

The flag has etcd's syntax: ``--auth-token jwt,sign-method=RS256,pub-key=FILE,priv-key=FILE,ttl=5m``. With only a public
key the member verifies tokens but issues none.
"""

from collections.abc import Callable
from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa

from knarr.formats import jwt
from knarr.formats.jwt import Signer
from knarr.raftstore.errors import CannotSign
from knarr.raftstore.identity import Identity

TTL_S = 300.0

METHODS = [*(kind + bits for kind in ("RS", "PS", "ES", "HS") for bits in ("256", "384", "512")), "EdDSA"]
_CURVES = {"ES256": ec.SECP256R1, "ES384": ec.SECP384R1, "ES512": ec.SECP521R1}


class JWTTokens:
    """Issues and verifies signed tokens, which are valid until they expire."""

    def __init__(self, signer: Signer, clock: Callable[[], float], ttl_s: float = TTL_S) -> None:
        """Create the token provider. ``clock`` must return Unix time in seconds."""
        self._signer = signer
        self._clock = clock
        self._ttl_s = ttl_s

    def issue(self, user: str, auth_revision: int) -> str | None:
        """Return a signed token for the user. Raises CannotSign if no private key is configured."""
        if self._signer.private is None:
            raise CannotSign("auth: token signing attempted with verify-only key")
        claims = {"username": user, "revision": auth_revision, "exp": int(self._clock() + self._ttl_s)}
        return jwt.encode(claims, self._signer)

    def register(self, user: str, random_part: str, index: int) -> str:
        """Do nothing, because JWTs need not be stored or replicated."""
        return ""

    def authenticate_token(self, token: str, auth_revision: int) -> Identity | None:
        """Return the user and auth revision in a token, or None if it is invalid. The revision may be outdated."""
        claims = jwt.decode(token, self._signer, self._clock())
        try:
            return Identity(str(claims["username"]), int(claims["revision"])) if claims else None
        except ValueError, KeyError, TypeError:
            return None

    def forget_user(self, user: str) -> None:
        """Do nothing. Changing a user increases the auth revision, after which older tokens cannot access keys."""

    def clear(self) -> None:
        """Do nothing, because JWTs are not stored."""


def read_signer(method: str, public_file: Path | None, private_file: Path | None) -> Signer:
    """Load a JWT signer from PEM key files, or from a file with a raw secret for the HMAC methods.

    Raises ValueError if the keys are unusable.
    """
    if method not in METHODS:
        raise ValueError(f"sign-method={method}: use one of {', '.join(METHODS)}")
    if private_file is None and public_file is None:
        raise ValueError("jwt needs priv-key=FILE or pub-key=FILE")
    try:
        if method.startswith("HS"):
            secret = (private_file or public_file).read_bytes()  # type: ignore[union-attr]
            return Signer(method, secret, secret)
        private = serialization.load_pem_private_key(private_file.read_bytes(), None) if private_file else None
        public = serialization.load_pem_public_key(public_file.read_bytes()) if public_file else private.public_key()  # type: ignore[union-attr]
    except OSError as err:
        raise ValueError(f"cannot read {err.filename}: {err.strerror}") from err
    _check_kind(method, public)
    if private is not None and private.public_key() != public:
        raise ValueError(f"{private_file} and {public_file} are not a key pair")
    return Signer(method, public, private)


def _check_kind(method: str, public: object) -> None:
    if method in _CURVES:
        fits = isinstance(public, ec.EllipticCurvePublicKey) and isinstance(public.curve, _CURVES[method])
    else:
        fits = isinstance(public, ed25519.Ed25519PublicKey if method == "EdDSA" else rsa.RSAPublicKey)
    if not fits:
        raise ValueError(f"the key type does not match sign-method={method}")
