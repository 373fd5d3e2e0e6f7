"""Calls libc functions and raw system calls through ctypes, and raises OSError when they fail."""

import ctypes
import functools
import os
import sys
from ctypes import c_char_p, c_int, c_long, c_ulong, c_void_p

from knarr.linux.syscalls import number_of

_libc = ctypes.CDLL(None, use_errno=True)
_MACHINE = os.uname().machine

for _name, _types in {
    "mount": (c_char_p, c_char_p, c_char_p, c_ulong, c_char_p),
    "umount2": (c_char_p, c_int),
    "unshare": (c_int,),
    "setns": (c_int, c_int),
    "sethostname": (c_char_p, c_ulong),
    "prctl": (c_int, c_ulong, c_ulong, c_ulong, c_ulong),
}.items():
    if _function := getattr(_libc, _name, None):  # portable code imports modules that import this one
        _function.restype = c_int
        _function.argtypes = _types

_ARGUMENTS = 6
"""The most arguments that a system call can have."""
_libc.syscall.restype = c_long
_libc.syscall.argtypes = (c_long, *[c_void_p] * _ARGUMENTS)


def check(result: int, call: str, subject: str | int | None = None) -> int:
    """Return ``result``, or raise OSError from errno if it is -1.

    ``call`` and ``subject`` go into the error message.
    """
    if result != -1:
        return result
    code = ctypes.get_errno()  # before anything else can run
    text = f"{call}: {os.strerror(code)}"
    raise OSError(code, text) if subject is None else OSError(code, text, str(subject))


def libc(name: str, *args: object, subject: str | int | None = None) -> int:
    """Call a declared libc function. Raises OSError."""
    return check(getattr(_libc, name)(*args), name, subject)


def syscall(name: str, *args: object, subject: str | int | None = None) -> int:
    """Make a raw system call. Arguments may be integers, bytes, None or ``ctypes.byref`` results. Raises OSError."""
    # On other platforms, the same system call number would select a different call.
    if sys.platform != "linux" or _MACHINE not in ("x86_64", "aarch64"):
        raise OSError(f"{name} needs Linux on x86-64 or aarch64")
    unused = [0] * (_ARGUMENTS - len(args))
    return check(_libc.syscall(number_of(name, _MACHINE), *args, *unused), name, subject)


def prepared_syscall(name: str) -> functools.partial[int]:
    """Return a function that makes a raw system call twice as fast as :func:`syscall`.

    The function returns -1 instead of raising an error. It passes a Python integer as a C ``int``, so a 64-bit argument
    must be a ctypes object.
    """
    return functools.partial(_libc["syscall"], c_long(number_of(name, _MACHINE) or -1))
