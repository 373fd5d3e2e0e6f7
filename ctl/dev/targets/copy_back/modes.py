"""Chooses the permissions of a host file that is overwritten from a container.

This module is pure (it does no I/O).
"""

import stat


def merge_modes(host: int, before: int, after: int, umask: int) -> int:
    """Return the host file's new mode, after a command changed its mode in the container from ``before`` to ``after``.

    Other differences are ignored, because they come from the Dockerfile or from the container's umask. However, a file
    that is private in the container always becomes private on the host.
    """
    removed = before & ~after
    added = after & ~before & ~umask
    if not after & stat.S_IRGRP:
        removed |= stat.S_IRWXG & ~after
    if not after & stat.S_IROTH:
        removed |= stat.S_IRWXO & ~after
    return host & ~removed | added
