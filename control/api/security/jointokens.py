"""Create and verify the bootstrap tokens that hosts use to join a cluster.

Source: Kubernetes' reference "Authenticating with Bootstrap Tokens"; kubeadm's reference, "Token-based discovery".
"""

import base64
import hashlib
import hmac
import json
import re
import secrets
import string
from dataclasses import dataclass

lazy from cryptography import x509
lazy from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from knarr.control.api.formats import times
from knarr.protos.k8s.core_v1_pb2 import Secret

NAMESPACE = "kube-system"
PREFIX = "bootstrap-token-"
TYPE = "bootstrap.kubernetes.io/token"
TOKEN = re.compile(r"([a-z0-9]{6})\.([a-z0-9]{16})")
ALPHABET = string.ascii_lowercase + string.digits
GROUP = "system:bootstrappers"
INFO, INFO_NAMESPACE, KUBECONFIG = "cluster-info", "kube-public", "kubeconfig"
"""The publicly readable ConfigMap, its namespace, and the key that holds the cluster's address and CA."""
SIGNATURE = "jws-kubeconfig-"
"""The prefix of the keys in the cluster-info ConfigMap that hold each token's signature."""


@dataclass(frozen=True)
class Token:
    """A bootstrap token, written as ``ID.SECRET``. Only the ID is public."""

    id: str
    secret: str

    def __str__(self) -> str:
        return f"{self.id}.{self.secret}"


def parse(text: str) -> Token | None:
    """Parse a bootstrap token, or return None if the text is malformed."""
    match = TOKEN.fullmatch(text)
    return Token(*match.groups()) if match else None


def generate() -> Token:
    """Generate a new token."""
    return Token(*("".join(secrets.choice(ALPHABET) for _ in range(length)) for length in (6, 16)))


def to_secret(token: Token, expires_s: int | None, description: str = "") -> Secret:
    """Build the Secret for a bootstrap token. ``expires_s`` is a Unix time, or None if the token never expires."""
    secret = Secret(type=TYPE)
    secret.metadata.name, secret.metadata.namespace = PREFIX + token.id, NAMESPACE
    texts = {"token-id": token.id, "token-secret": token.secret, "description": description}
    texts |= {"usage-bootstrap-authentication": "true", "usage-bootstrap-signing": "true"}
    if expires_s is not None:
        texts["expiration"] = times.format_seconds(expires_s)
    for key, text in texts.items():
        if text:
            secret.data[key] = text.encode()
    return secret


def _text(secret: Secret, key: str) -> str:
    return secret.data[key].decode(errors="replace") if key in secret.data else ""


def expires_at(secret: Secret) -> int | None:
    """Return a token's expiry as a Unix time, or None if it never expires. A malformed expiry is returned as 0."""
    if not (text := _text(secret, "expiration")):
        return None
    try:
        return times.parse_rfc3339(text)[0]
    except ValueError:
        return 0


def token_of(secret: Secret, usage: str, now_s: float) -> Token | None:
    """Return the token in a Secret, or None if the token is malformed, expired or not enabled for ``usage``.

    ``usage`` is "signing" or "authentication".
    """
    token = parse(f"{_text(secret, 'token-id')}.{_text(secret, 'token-secret')}")
    expires_s = expires_at(secret)
    if token is None or secret.type != TYPE or secret.metadata.name != PREFIX + token.id:
        return None
    if _text(secret, f"usage-bootstrap-{usage}") != "true" or (expires_s is not None and expires_s <= now_s):
        return None
    return token


def groups_of(secret: Secret) -> tuple[str, ...]:
    """The groups of clients that authenticate with a token."""
    extra = (group.strip() for group in _text(secret, "auth-extra-groups").split(","))
    return (GROUP, *(group for group in extra if group.startswith(f"{GROUP}:")))


def sign(text: str, token: Token) -> str:
    """Sign ``text`` with a token. Returns a JSON Web Signature with detached content."""
    head = json.dumps({"alg": "HS256", "kid": token.id}, separators=(",", ":"))
    signed = f"{_url64(head.encode())}.{_url64(text.encode())}"
    digest = hmac.digest(token.secret.encode(), signed.encode(), "sha256")
    return f"{_url64(head.encode())}..{_url64(digest)}"


def is_signed(text: str, signature: str, token: Token) -> bool:
    """Whether the owner of ``token`` has signed ``text``."""
    head, _, rest = signature.partition(".")
    digest = hmac.digest(token.secret.encode(), f"{head}.{_url64(text.encode())}".encode(), "sha256")
    try:
        header = json.loads(base64.urlsafe_b64decode(head + "=" * (-len(head) % 4)))
    except ValueError:
        return False
    return header == {"alg": "HS256", "kid": token.id} and hmac.compare_digest(rest, f".{_url64(digest)}")


def _url64(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def hash_of_ca(pem: bytes) -> str:
    """Return the ``sha256:...`` hash of a CA's public key, which a joining host uses to verify the cluster.

    Raises ValueError if the certificate is malformed.
    """
    key = x509.load_pem_x509_certificate(pem).public_key()
    return f"sha256:{hashlib.sha256(key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).hexdigest()}"
