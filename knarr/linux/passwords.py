"""Hashes passwords with the system's crypt(3), for htpasswd files."""

import ctypes
import errno
import functools
import os
from collections.abc import Callable

_STATE_BYTES = 256 << 10
"""The size of the work buffer for crypt_r(3). It exceeds ``struct crypt_data`` in any C library."""


def crypt(password: bytes, setting: bytes) -> bytes:
    """Hash a password with the method, cost and salt in ``setting``. This is slow by design.

    Raises FileNotFoundError if libcrypt is missing, and another OSError if it rejects the setting or the password.
    """
    hashed = _load_crypt()(password, setting, ctypes.create_string_buffer(_STATE_BYTES))
    if hashed is None or hashed.startswith(b"*"):
        raise OSError(errno.EINVAL, os.strerror(errno.EINVAL), "crypt")
    return hashed


@functools.cache
def _load_crypt() -> Callable[..., bytes | None]:
    for library in ("libcrypt.so.1", "libcrypt.so.2", None):  # musl has it in the C library
        try:
            function = ctypes.CDLL(library).crypt_r
        except OSError, AttributeError:
            continue
        function.restype = ctypes.c_char_p
        return function
    raise FileNotFoundError(errno.ENOENT, "libcrypt is not installed")
