"""Encryption between nodes with a shared key.

It provides authentication and confidentiality but no protection against replayed messages. Raft tolerates repeated
messages, but a replayed forwarded write is applied twice. If that matters, use a trusted network.
"""

import base64
from typing import Any, Protocol

from cryptography.fernet import Fernet, InvalidToken
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.kdf.pbkdf2 import PBKDF2HMAC


class Undecipherable(ValueError):
    """The data was encrypted with another key or tampered with."""


class BaseCryptor(Protocol):
    """The interface for encrypting messages between nodes.

    The ``cryptor`` setting takes an instance, or a class whose constructor accepts the configuration.
    """

    def encrypt(self, data: bytes) -> bytes:
        """Encrypt data to be sent."""

    def decrypt(self, data: bytes) -> bytes:
        """Decrypt received data. Raises ValueError if it was encrypted with another key."""


class Cryptor:
    """Fernet (AES-128-CBC and HMAC-SHA256) with a key derived from ``secret_key`` and ``salt``."""

    def __init__(self, config: Any) -> None:
        kdf = PBKDF2HMAC(algorithm=hashes.SHA256(), length=32, salt=config.salt, iterations=100_000)
        self._fernet = Fernet(base64.urlsafe_b64encode(kdf.derive(config.secret_key)))

    def encrypt(self, data: bytes) -> bytes:
        """Encrypt and authenticate a message."""
        return self._fernet.encrypt(data)

    def decrypt(self, data: bytes) -> bytes:
        """Decrypt a message. Raises Undecipherable if it was modified or encrypted with another key."""
        try:
            return self._fernet.decrypt(data)
        except InvalidToken as err:
            raise Undecipherable("encrypted with another secret_key or salt") from err


class DummyCryptor:
    """A cryptor that does not encrypt anything, for use on private networks."""

    def __init__(self, config: object = None) -> None:
        pass

    def encrypt(self, data: bytes) -> bytes:
        """Return the data unchanged."""
        return data

    def decrypt(self, data: bytes) -> bytes:
        """Return the data unchanged."""
        return data


default_cryptor = Cryptor
