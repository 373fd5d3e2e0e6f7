"""Polls directories for the changes that the kernel does not report, such as saves on a virtual machine's host.

Each check is a round trip to the other machine, so a large project cannot be checked completely several times a second.
Each round therefore makes a limited number of checks, in three groups:

1. The files and directories that changed most recently, because they are the most likely to change again.
2. The next few directories in turn. A directory's timestamps reveal new and deleted files, and files that an editor
   saved by renaming.
3. The next few paths in turn, out of all watched paths. Only this group detects that a file is overwritten in place
   after a long time without changes.
"""

import heapq
import math
import os
import stat
import time
from collections import OrderedDict
from collections.abc import Callable, Collection
from itertools import islice
from pathlib import Path

from knarr.linux.shared_directories import Status, read_status

INTERVAL_S = 0.6
"""The pause between two rounds of polling."""
RECENT_PER_ROUND = 20
DIRECTORIES_PER_ROUND = 100
PATHS_PER_ROUND = 400
"""The limits on the checks in one polling round. They keep ``ctl dev`` below 5 % of a CPU on a local FUSE mount."""
MISSING = Status(0)

Queue = OrderedDict[str, None]
"""An ordered set of paths. They are strings, because ``Path`` objects would make polling much slower."""


class Poller:
    """Polls ``directories`` for changes, without recursion. An entry is checked only if ``is_watched`` accepts it."""

    def __init__(self, directories: Collection[Path], is_watched: Callable[[Path], bool]) -> None:
        self._is_watched = is_watched
        self._directories = Queue.fromkeys(sorted(map(str, directories)))
        self._paths = self._directories.copy()
        self._recent = Queue()
        self._changed: set[str] = set()
        self._removed: set[str] = set()
        """Deleted paths that are gone from their directory's listing, but may still be in the kernel's cache."""
        self._entries: dict[str, set[str]] = {directory: set() for directory in self._directories}
        """The names in each directory, including those that are not watched."""
        self._statuses = {directory: self._read(directory, bypasses_cache=True) for directory in self._directories}
        for directory in self._directories:
            self._list(directory)
        newest = heapq.nlargest(RECENT_PER_ROUND, self._statuses, key=lambda path: self._statuses[path].modified_ns)
        self._recent = Queue.fromkeys(reversed(newest))
        self._changed.clear()
        self._due_at = 0.0

    @property
    def sweep_s(self) -> float:
        """The minimum number of seconds that it takes to check every path once."""
        return math.ceil(len(self._paths) / PATHS_PER_ROUND) * INTERVAL_S

    @property
    def is_due(self) -> bool:
        """Whether it is time to call ``poll`` again."""
        return time.monotonic() >= self._due_at

    def poll(self) -> set[Path]:
        """Run one round of checks, and return the paths that were created, changed or deleted."""
        # Bypassing the kernel's cache is slower, so it is done only for groups that are checked completely in each
        # round. In a larger group, a path's cached metadata has usually expired before the path is checked again.
        directories = _rotate(self._directories, DIRECTORIES_PER_ROUND)
        paths = _rotate(self._paths, PATHS_PER_ROUND)
        checked: set[str] = set()
        for group, bypasses_cache in (
            ([*self._recent], True),
            (directories, len(directories) == len(self._directories)),
            (paths, len(paths) == len(self._paths)),
        ):
            for path in group:
                if path not in checked:
                    self._check(path, bypasses_cache)
            checked.update(group)
        for path in paths:
            # Always list a directory, because some file systems keep its timestamps in whole seconds, or not at all.
            if path in self._directories:
                self._list(path)
        # A deleted file still seems to exist while it is in the kernel's cache, so report it again once it is gone.
        forgotten = {path for path in self._removed if self._read(path, bypasses_cache=False) == MISSING}
        self._removed -= forgotten
        changed = {Path(path) for path in self._changed | forgotten}
        self._changed.clear()
        self._due_at = time.monotonic() + INTERVAL_S
        return changed

    def _check(self, path: str, bypasses_cache: bool) -> None:
        old = self._statuses.get(path)
        if old is None:  # it was found to be deleted earlier in this round
            return
        new = self._read(path, bypasses_cache)
        if new == old:
            return
        self._statuses[path] = new
        # The caller scans a reported directory recursively, so report only the changed entries where possible.
        if path not in self._directories or new.mode != old.mode:
            self._report(path)
        if path in self._directories:
            self._list(path)
            for name in self._entries[path]:
                self._check(f"{path.rstrip('/')}/{name}", bypasses_cache=True)

    def _list(self, directory: str) -> None:
        """Report the watched entries that have appeared in a directory or disappeared from it."""
        try:
            names = set(os.listdir(directory))  # noqa: PTH208 - for speed
        except OSError:
            names = set()
        differing = names ^ self._entries[directory]
        self._entries[directory] = names
        for name in differing:
            path = f"{directory.rstrip('/')}/{name}"
            if name in names:
                self._removed.discard(path)
            elif path in self._statuses:
                self._removed.add(path)
            if path in self._directories:
                self._report(path)
            elif path in self._statuses:
                del self._statuses[path]
                del self._paths[path]
                self._report(path)
            elif name in names and self._is_watched(Path(path)):
                self._statuses[path] = self._read(path, bypasses_cache=False)
                self._paths[path] = None
                self._report(path)

    def _read(self, path: str, bypasses_cache: bool) -> Status:
        try:
            status = read_status(path, bypasses_cache)
        except OSError:
            return MISSING
        if stat.S_ISDIR(status.mode) and path not in self._directories:
            return Status(status.mode)  # its contents are not polled
        return status

    def _report(self, path: str) -> None:
        """Record that ``path`` has changed, and add it and its directory to the paths that every round checks."""
        self._changed.add(path)
        for recent in (path.rpartition("/")[0], path):
            self._recent[recent] = None
            self._recent.move_to_end(recent)
        while len(self._recent) > RECENT_PER_ROUND:
            self._recent.popitem(last=False)


def _rotate(queue: Queue, count: int) -> list[str]:
    """Return the first ``count`` paths of a queue, and move them to its end."""
    paths = list(islice(queue, count))
    for path in paths:
        queue.move_to_end(path)
    return paths
