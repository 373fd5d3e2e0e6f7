"""Verify a password against an entry of an htpasswd file. As in nginx, the system's crypt(3) handles most formats."""

import base64
import ctypes
import functools
import hashlib
import hmac
import logging
from collections.abc import Callable

log = logging.getLogger(__name__)

APR1 = b"$apr1$"
ALPHABET = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
CRYPT_DATA_BYTES = 256 << 10
"""The size of the work buffer for crypt_r(3). It exceeds ``struct crypt_data`` in any C library."""
PASSWORD_BYTES_MAX = 256
"""The maximum password length, as in htpasswd. Longer passwords would make some hashes slow."""


def verify(password: bytes, hashed: bytes) -> bool:
    """Whether ``hashed`` is the hash of ``password``. Blocks for as long as the hash takes."""
    if not hashed or b"\0" in password or len(password) > PASSWORD_BYTES_MAX:
        return False
    if hashed.startswith(b"{PLAIN}"):
        computed = b"{PLAIN}" + password
    elif hashed.startswith((b"{SHA}", b"{SSHA}")):
        scheme, brace, encoded = hashed.partition(b"}")
        try:
            salt = base64.b64decode(encoded)[20:]
        except ValueError:
            return False
        computed = scheme + brace + base64.b64encode(hashlib.sha1(password + salt).digest() + salt)
    elif hashed.startswith(APR1):
        computed = _apr1(password, hashed.split(b"$")[2])
    else:
        crypt = _load_crypt()
        state = ctypes.create_string_buffer(CRYPT_DATA_BYTES)
        computed = (crypt(password, hashed, state) if crypt else None) or b""
    return hmac.compare_digest(computed, hashed)


@functools.cache
def _load_crypt() -> Callable[..., bytes | None] | None:
    for library in ("libcrypt.so.1", "libcrypt.so.2", None):  # musl has it in the C library
        try:
            function = ctypes.CDLL(library).crypt_r
        except (OSError, AttributeError):
            continue
        function.restype = ctypes.c_char_p
        return function
    log.error("libcrypt is not installed: only $apr1$ and {SHA} password hashes can be verified")
    return None


def _apr1(password: bytes, salt: bytes) -> bytes:
    """Hash a password with Apache's variant of MD5-crypt. It is htpasswd's default, but crypt(3) lacks it."""
    length = len(password)
    alternate = hashlib.md5(password + salt + password).digest()
    bits = b"".join(b"\0" if length >> bit & 1 else password[:1] for bit in range(length.bit_length()))
    digest = hashlib.md5(password + APR1 + salt + (alternate * (length // 16 + 1))[:length] + bits).digest()
    for index in range(1000):
        first, last = (password, digest) if index % 2 else (digest, password)
        middle = (salt if index % 3 else b"") + (password if index % 7 else b"")
        digest = hashlib.md5(first + middle + last).digest()
    number = int.from_bytes(bytes(digest[i] for i in (11, 4, 10, 5, 3, 9, 15, 2, 8, 14, 1, 7, 13, 0, 6, 12)), "big")
    return APR1 + salt + b"$" + bytes(ALPHABET[number >> shift & 63] for shift in range(0, 132, 6))
