"""Hashes and verifies passwords with scrypt. This is deliberately slow, so call it in a thread.

Hashes have the form ``scrypt$log2(n)$r$p$salt$hash``.
"""

import base64
import hashlib
import hmac
import os

_LOG_N, _R, _P = 14, 8, 1
_SALT_BYTES = 16
_MEMORY_BYTES_MAX = 64 << 20


def hash_password(password: str) -> bytes:
    """Hash a password with a new random salt."""
    salt = os.urandom(_SALT_BYTES)
    fields = (str(_LOG_N), str(_R), str(_P), _text(salt), _text(_scrypt(password, salt, _LOG_N, _R, _P)))
    return "$".join(("scrypt", *fields)).encode()


def matches(password: str, hashed: bytes) -> bool:
    """Whether ``hashed`` is a hash of ``password``. A malformed hash matches nothing."""
    try:
        name, log_n, r, p, salt, expected = hashed.decode().split("$")
        if name != "scrypt":
            return False
        actual = _scrypt(password, base64.b64decode(salt), int(log_n), int(r), int(p))
        return hmac.compare_digest(actual, base64.b64decode(expected))
    except ValueError:
        return False


def _scrypt(password: str, salt: bytes, log_n: int, r: int, p: int) -> bytes:
    return hashlib.scrypt(password.encode(), salt=salt, n=1 << log_n, r=r, p=p, maxmem=_MEMORY_BYTES_MAX, dklen=32)


def _text(data: bytes) -> str:
    return base64.b64encode(data).decode()
