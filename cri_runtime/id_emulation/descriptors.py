"""The result of an intercepted system call that opens a file."""

import os


class NewDescriptor:
    """A file that the emulator has opened on behalf of a thread.

    The thread receives a duplicate of the descriptor ``fd`` as the result of its system call. The emulator's own ``fd``
    is closed when this object is deleted.
    """

    def __init__(self, fd: int, closes_on_exec: bool) -> None:
        self.fd = fd
        self.closes_on_exec = closes_on_exec

    def __del__(self) -> None:
        os.close(self.fd)
