"""Authenticate the users of the registry: basic authentication against a file in the format of ``htpasswd``.

Each line is ``name:hash``, or a comment that begins with ``#``. The hash may have any format of crypt(5), so
``htpasswd -B``, ``mkpasswd`` and ``openssl passwd -6`` can create it. Every user in the file has full access.
"""

import asyncio
import base64
import binascii
import hashlib
import hmac
from collections.abc import Mapping
from pathlib import Path

from knarr.formats.text import NOT_UTF8, decode_source, has_invalid_bytes, reason
from knarr.linux.passwords import crypt

_UNKNOWN = "$6$knarr$"
"""A dummy crypt(3) salt for unknown user names, which makes it harder to find valid names by timing."""


class UsersFileError(OSError):
    """The registry's htpasswd file cannot be used. The message identifies the file and line."""


class Users:
    """Checks user names and passwords. Successful logins are cached, because password hashing is slow."""

    def __init__(self, hashes: Mapping[str, str]) -> None:
        self._hashes = dict(hashes)
        self._known: set[bytes] = set()

    async def allow(self, authorization: str) -> bool:
        """Whether an ``Authorization`` header has a correct login."""
        scheme, _, text = authorization.partition(" ")
        mark = hashlib.sha256(text.strip().encode()).digest()
        if scheme.lower() != "basic" or mark in self._known:
            return scheme.lower() == "basic"
        name, password = _decode(text)
        if await asyncio.to_thread(self._check, name, password):
            self._known.add(mark)
            return True
        return False

    def _check(self, name: str, password: str) -> bool:
        expected = self._hashes.get(name, "")
        if "\0" in password:
            return False
        try:
            return hmac.compare_digest(crypt(password.encode(), (expected or _UNKNOWN).encode()), expected.encode())
        except OSError:  # the password is longer than the method permits
            return False


def _decode(text: str) -> tuple[str, str]:
    try:
        name, _, password = base64.b64decode(text.strip(), validate=True).decode().partition(":")
    except binascii.Error, UnicodeDecodeError:
        return "", ""
    return name, password


def load_users(path: Path) -> Users:
    """Read an htpasswd file. Raises UsersFileError."""
    try:
        lines = decode_source(path.read_bytes()).split("\n")
    except (OSError, UnicodeDecodeError) as err:
        raise UsersFileError(f"cannot read the users file {path}: {reason(err)}") from err
    hashes = {}
    for number, line in enumerate(lines, 1):
        if not line.strip() or line.startswith("#"):
            continue
        if has_invalid_bytes(line):
            raise UsersFileError(f"{path}:{number}: {NOT_UTF8}")
        name, colon, setting = line.strip().partition(":")
        try:
            if not setting.startswith("$"):
                raise UnicodeError("DES")  # DES accepts any two letters as a salt, so also those of a plain password
            crypt(b"", setting.encode())
        except FileNotFoundError as err:
            raise UsersFileError(f"cannot check the passwords in {path}: {reason(err)}") from err
        except (OSError, UnicodeError) as err:
            raise UsersFileError(f"{path}:{number}: not name:hash with a hash of crypt(5); try htpasswd -B") from err
        if not name or not colon:
            raise UsersFileError(f"{path}:{number}: a user needs a name")
        hashes[name] = setting
    return Users(hashes)
