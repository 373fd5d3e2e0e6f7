"""Encryption at rest, in a format that is compatible with kube-apiserver.

An EncryptionConfiguration lists the providers for each resource. The first provider encrypts new values, and any
provider can decrypt. Each encrypted value starts with its provider and key name, such as ``k8s:enc:aescbc:v1:key1:``.
"""

import os
from base64 import b64decode
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers import Cipher
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.ciphers.algorithms import AES
from cryptography.hazmat.primitives.ciphers.modes import CBC
from cryptography.hazmat.primitives.padding import PKCS7

from knarr.control.api.codec import DecodeError, yaml_documents
from knarr.control.api.kind import Kind
from knarr.formats.text import decode_source

PREFIX = b"k8s:enc:"
BLOCK_BYTES, NONCE_BYTES = 16, 12
KEY_BYTES = (16, 24, 32)


class ConfigError(ValueError):
    """The file with the encryption settings cannot be used."""


@dataclass(frozen=True)
class Key:
    """An encryption key, with the prefix that marks the values encrypted with that key."""

    prefix: bytes
    seal: Callable[[bytes, bytes], bytes]
    open: Callable[[bytes, bytes], bytes]


PLAIN = Key(b"", lambda data, _: data, lambda data, _: data)


class Encryptor:
    """Encrypts and decrypts stored values.

    Each rule pairs a resource, such as ``secrets`` or ``*.apps``, with its keys.
    """

    def __init__(self, rules: Sequence[tuple[str, Sequence[Key]]] = ()) -> None:
        self._rules = rules
        self._keys = {key.prefix: key for _, keys in rules for key in keys}

    def seal(self, kind: Kind, name: str, data: bytes) -> bytes:
        """Encrypt the value of the key ``name``, if the config requires it."""
        key = self._first(kind)
        return key.prefix + key.seal(data, name.encode())

    def open(self, kind: Kind, name: str, value: bytes) -> tuple[bytes, bool]:
        """Decrypt a value. Return the data and whether it should be rewritten with the current key.

        Raises DecodeError.
        """
        write_prefix = self._first(kind).prefix
        if not value.startswith(PREFIX):
            return value, bool(write_prefix)
        prefix = b":".join(value.split(b":", 5)[:5]) + b":"
        key = self._keys.get(prefix)
        if key is None:
            raise DecodeError(
                [("", f"it is encrypted with {prefix.decode(errors='replace')}, which is not configured")]
            )
        try:
            return key.open(value.removeprefix(prefix), name.encode()), prefix != write_prefix
        except (ValueError, InvalidTag) as err:
            raise DecodeError([("", f"it cannot be decrypted with {prefix.decode()}: wrong key")]) from err

    def _first(self, kind: Kind) -> Key:
        names = (kind.resource, f"*.{kind.group}", "*.*")
        return next((keys[0] for resource, keys in self._rules if resource in names), PLAIN)


def read_encryptor(path: Path) -> Encryptor:
    """Create an Encryptor from an EncryptionConfiguration file. Raises ConfigError or OSError."""
    try:
        [config] = yaml_documents(decode_source(path.read_bytes()))
        if not isinstance(config, dict) or config.get("kind") != "EncryptionConfiguration":
            raise ValueError("its kind is not EncryptionConfiguration")
        rules: list[tuple[str, Sequence[Key]]] = []
        for entry in config["resources"]:
            keys = [key for provider in entry["providers"] for key in _keys(provider)]
            rules += [(str(resource), keys) for resource in entry["resources"]]
    except (ValueError, KeyError, TypeError) as err:
        cause = f"{err} is missing" if isinstance(err, KeyError) else str(err)
        raise ConfigError(f"{path} does not configure encryption: {cause}") from err
    return Encryptor(rules)


def _keys(provider: Mapping[str, Any]) -> list[Key]:
    [(name, settings)] = provider.items()
    if name == "identity":
        return [PLAIN]
    if name not in PROVIDERS:
        raise ValueError(f"the provider {name} is not supported: use {', '.join(PROVIDERS)} or identity")
    keys = []
    for entry in settings["keys"]:
        secret = b64decode(entry["secret"], validate=True)
        if len(secret) not in KEY_BYTES:
            raise ValueError(f"the secret of key {entry['name']} has {len(secret)} bytes instead of 16, 24 or 32")
        keys.append(Key(f"k8s:enc:{name}:v1:{entry['name']}:".encode(), *PROVIDERS[name](secret)))
    return keys


Pair = tuple[Callable[[bytes, bytes], bytes], Callable[[bytes, bytes], bytes]]


def _gcm(secret: bytes) -> Pair:
    cipher = AESGCM(secret)

    def seal(data: bytes, name: bytes) -> bytes:
        nonce = os.urandom(NONCE_BYTES)
        return nonce + cipher.encrypt(nonce, data, name)

    return seal, lambda sealed, name: cipher.decrypt(sealed[:NONCE_BYTES], sealed[NONCE_BYTES:], name)


def _cbc(secret: bytes) -> Pair:
    def seal(data: bytes, name: bytes) -> bytes:
        iv = os.urandom(BLOCK_BYTES)
        padder = PKCS7(8 * BLOCK_BYTES).padder()
        cipher = Cipher(AES(secret), CBC(iv)).encryptor()
        return iv + cipher.update(padder.update(data) + padder.finalize()) + cipher.finalize()

    def unseal(sealed: bytes, name: bytes) -> bytes:
        cipher = Cipher(AES(secret), CBC(sealed[:BLOCK_BYTES])).decryptor()
        padder = PKCS7(8 * BLOCK_BYTES).unpadder()
        return padder.update(cipher.update(sealed[BLOCK_BYTES:]) + cipher.finalize()) + padder.finalize()

    return seal, unseal


PROVIDERS: dict[str, Callable[[bytes], Pair]] = {"aescbc": _cbc, "aesgcm": _gcm}
