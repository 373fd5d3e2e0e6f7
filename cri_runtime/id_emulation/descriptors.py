"""The result of an intercepted call that opens a file."""

import os


class NewDescriptor:
    """A file that the emulator has opened, and that the intercepted call returns to the thread as a new descriptor.

    ``fd`` is closed when this object is deleted.
    """

    def __init__(self, fd: int, closes_on_exec: bool) -> None:
        self.fd = fd
        self.closes_on_exec = closes_on_exec

    def __del__(self) -> None:
        os.close(self.fd)
