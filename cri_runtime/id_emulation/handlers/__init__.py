"""The handlers of the intercepted system calls. ``../calls.py`` lists them.

A handler gets the calling thread and the call's arguments, as the unsigned contents of registers. It ends in one of
three ways:

- It returns None, and the kernel executes the call. The kernel sees root, so the handler has checked the permissions.
- It returns the call's result, after it has executed the call itself. The result is a number or a ``NewDescriptor``.
- It raises OSError, and the call fails with that error.
"""

import os


class NewDescriptor:
    """An open file that the thread gets as the result of its call. ``fd`` is closed with the object."""

    def __init__(self, fd: int, closes_on_exec: bool) -> None:
        self.fd = fd
        self.closes_on_exec = closes_on_exec

    def __del__(self) -> None:
        os.close(self.fd)
