"""Remembers through which mount a container has opened a file, if several of its mounts show that file.

This happens if a volume and one of its subdirectories are both mounted. The kernel reports only a descriptor's host
path, which is the same for both mounts.
"""

import os
from collections.abc import Hashable, Iterable
from itertools import permutations

from knarr.cri_runtime.ptrace_isolation.union import Mount

_ENTRIES_MAX = 20_000


class Overlaps:
    """The files that a container has recently opened in bind mounts whose sources overlap."""

    def __init__(self, mounts: Iterable[Mount]) -> None:
        self.mounts: set[Mount] = set()
        """The bind mounts whose source is, contains or is contained in the source of another bind mount."""
        for inner, outer in permutations([mount for mount in mounts if mount.source], 2):
            if (inner.source + b"/").startswith(outer.source.rstrip(b"/") + b"/"):
                self.mounts |= {inner, outer}
        self._used: dict[Hashable, Mount] = {}

    def note(self, mount: Mount, st: os.stat_result, descriptor: tuple[int, ...] = ()) -> None:
        """Record that a file was opened through ``mount``. ``descriptor`` is a pid and a descriptor's number."""
        for key in _keys(st, descriptor):
            self._used.pop(key, None)
            self._used[key] = mount
            if len(self._used) > _ENTRIES_MAX:
                del self._used[next(iter(self._used))]

    def find(self, st: os.stat_result, descriptor: tuple[int, int]) -> Mount | None:
        """Return the mount through which a descriptor was opened, if that is known.

        The tracer does not track dup(2) and fork(2). It therefore falls back to the last time that any process opened
        the file with this descriptor number, and then to the last time that the file was opened at all.
        """
        return next(filter(None, map(self._used.get, _keys(st, descriptor))), None)


def _keys(st: os.stat_result, descriptor: tuple[int, ...]) -> list[Hashable]:
    """Return the keys for an open file, starting with the most specific one."""
    return [(st.st_dev, st.st_ino, *descriptor[start:]) for start in range(len(descriptor) + 1)]
