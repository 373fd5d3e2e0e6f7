"""The result of an intercepted call that opens a file."""

import os


class NewDescriptor:
    """An open file that the thread gets as the result of its call. ``fd`` is closed with the object."""

    def __init__(self, fd: int, closes_on_exec: bool) -> None:
        self.fd = fd
        self.closes_on_exec = closes_on_exec

    def __del__(self) -> None:
        os.close(self.fd)
