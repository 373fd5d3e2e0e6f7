"""Makes a TLS server list its accepted CAs when it requests a client certificate, as Go servers do.

A client with several certificates uses the list to choose one. The server still verifies the certificate that it
receives. Python's ``ssl`` module has no API for this, so this module calls OpenSSL through ctypes.
"""

import _ssl
import ctypes
import os
import ssl
import sys
from functools import cache
from pathlib import Path


def announce_client_cas(context: ssl.SSLContext, bundle: Path) -> None:
    """Advertise the CAs in ``bundle`` during each handshake. Do nothing if OpenSSL's functions are not accessible."""
    openssl = _openssl()
    if openssl is None:
        return
    # In every version of CPython, the address of OpenSSL's context is the first member after the object's header.
    native = ctypes.c_void_p.from_address(id(context) + object.__basicsize__)
    names = openssl.SSL_load_client_CA_file(os.fsencode(bundle))
    if names is None:
        openssl.ERR_clear_error()  # otherwise ssl would report it as the failure of a later call
        return
    openssl.SSL_CTX_set_client_CA_list(native, names)  # the context now owns the list


@cache
def _openssl() -> ctypes.CDLL | None:
    """Return a ctypes handle to the same OpenSSL library that ``ssl`` uses, or None if it is not accessible."""
    if sys.implementation.name != "cpython":
        return None
    try:
        # A lookup in a module also searches its libraries. A built-in module has no file, and None is the interpreter.
        library = ctypes.CDLL(getattr(_ssl, "__file__", None))
        library.OpenSSL_version.restype = ctypes.c_char_p
        library.OpenSSL_version.argtypes = (ctypes.c_int,)
        library.SSL_load_client_CA_file.restype = ctypes.c_void_p
        library.SSL_load_client_CA_file.argtypes = (ctypes.c_char_p,)
        library.SSL_CTX_set_client_CA_list.restype = None
        library.SSL_CTX_set_client_CA_list.argtypes = (ctypes.c_void_p, ctypes.c_void_p)
    except OSError, AttributeError:
        return None
    is_same = library.OpenSSL_version(0).decode() == ssl.OPENSSL_VERSION
    return library if is_same else None
