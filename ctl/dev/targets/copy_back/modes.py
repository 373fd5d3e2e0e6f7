"""Decides the mode of a file on the host that a container's version replaces. This module is pure (it does no I/O)."""

import stat


def merge_modes(host: int, before: int, after: int, umask: int) -> int:
    """Apply a command's change of a mode, from ``before`` to ``after``, to the mode on the host.

    Other differences are ignored, because they come from the Dockerfile or from the container's umask. However, what is
    private in the container always becomes private on the host.
    """
    removed = before & ~after
    added = after & ~before & ~umask
    if not after & stat.S_IRGRP:
        removed |= stat.S_IRWXG & ~after
    if not after & stat.S_IROTH:
        removed |= stat.S_IRWXO & ~after
    return host & ~removed | added
