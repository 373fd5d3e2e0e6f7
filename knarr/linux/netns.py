"""Create network namespaces, and enter them with one thread. Source: network_namespaces(7), setns(2)."""

import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from knarr.linux.constants import CLONE_NEWNET, MNT_DETACH, MS_BIND
from knarr.linux.libc import libc
from knarr.linux.mount import mount, umount2

CURRENT = "/proc/thread-self/ns/net"


@contextmanager
def opened(path: str | os.PathLike[str]) -> Iterator[int]:
    """Open the namespace at ``path`` as a file descriptor. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def entered(netns: int) -> Iterator[None]:
    """Move the calling thread into the network namespace ``netns`` for the duration of the block. Raises OSError.

    Sockets that are opened in the block stay in that namespace.
    """
    with opened(CURRENT) as original:
        _enter(netns)
        try:
            yield
        finally:
            _enter(original)


def ensure(path: str | os.PathLike[str]) -> None:
    """Create a namespace and bind-mount it at ``path``, unless there is one already. Raises OSError.

    The mount keeps the namespace alive without a process.
    """
    os.close(os.open(path, os.O_CREAT | os.O_RDONLY | os.O_CLOEXEC, 0o600))
    if os.stat(path).st_dev == os.stat(CURRENT).st_dev:  # all namespaces are files of one file system, nsfs
        return
    with opened(CURRENT) as original:
        libc("unshare", CLONE_NEWNET, subject="network namespace")
        try:
            mount(CURRENT, os.fspath(path), "", MS_BIND)
        finally:
            _enter(original)


def remove(path: str | os.PathLike[str]) -> None:
    """Unmount and delete a namespace file, if it exists. The namespace lives on while it is in use. Raises OSError."""
    with suppress(OSError):  # it is not mounted
        umount2(os.fspath(path), MNT_DETACH)
    with suppress(FileNotFoundError):
        os.unlink(path)


def _enter(netns: int) -> None:
    libc("setns", netns, CLONE_NEWNET, subject=netns)
