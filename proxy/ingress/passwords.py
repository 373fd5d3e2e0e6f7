"""Verify a password against an entry of an htpasswd file. As in nginx, the system's crypt(3) handles most formats."""

import base64
import functools
import hashlib
import hmac
import logging

from knarr.linux.passwords import crypt

log = logging.getLogger(__name__)

APR1 = b"$apr1$"
ALPHABET = b"./0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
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
        try:
            computed = crypt(password, hashed)
        except FileNotFoundError:
            _report_missing_library()
            return False
        except OSError:  # the entry is not a hash
            return False
    return hmac.compare_digest(computed, hashed)


@functools.cache  # once is enough
def _report_missing_library() -> None:
    log.error("libcrypt is not installed: only $apr1$ and {SHA} password hashes can be verified")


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
