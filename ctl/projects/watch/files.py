"""Detects changes to watched files.

File system events are used only as hints about where to look. Changes are found by comparing the current files with an
index of their previous state. This works however an editor saves a file, and also when a directory is renamed. Only a
file that once existed on the host can be reported as deleted. A directory that is shared with another machine is also
polled for such hints.
"""

import math
import os
import threading
import time
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

import watchfiles

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.watch.index import Change, Index
from knarr.ctl.projects.watch.polling import Poller
from knarr.ctl.projects.watch.rules import Rule
from knarr.ctl.projects.watch.shared import note_polling
from knarr.linux.shared_directories import find_shared

QUIET_MS = 20
"""The period without file events after which a batch of events is delivered."""
BATCH_MS = 1000
"""The maximum time for which file events are collected into one batch."""
EVENTS_MAX = 500
"""The batch size above which all files are rescanned, because the kernel may have dropped events."""
FIRST_RESCAN_S = 0.0005
"""How long each watched directory delays the first rescan, which would slow down a large project's first build."""
EVERYTHING = Path("/")


class Watcher:
    """Watches files, and calls ``notify`` from a background thread with changed paths or an error.

    Each directory is watched separately, so ignored directories such as node_modules cost nothing. When the set of
    directories changes, a new thread takes over and requests a full rescan to cover the gap.

    Directories that are shared with another machine are also polled, because that machine's changes cause no events.
    """

    def __init__(self, notify: Callable[[set[Path] | CtlError], object]) -> None:
        self._notify = notify
        self._indexes: dict[Rule, Index] = {}
        self._directories: set[str] = set()
        self._stop = threading.Event()
        self._has_started = False

    def set_rules(self, rules: Sequence[Rule]) -> None:
        """Replace the watch rules. No file changes are lost for rules that stay the same."""
        if self._indexes.keys() != set(rules):
            self._directories = set()  # restart the thread, which polls only the files that its rules match
        self._indexes = {rule: self._indexes.get(rule) or Index(rule) for rule in rules}
        for rule, index in self._indexes.items():
            index.rule = rule  # with its new hook
        self._watch_directories(())

    def files_of(self, rule: Rule) -> list[Change]:
        """Return all files that match a rule, each reported as newly created along with its directories."""
        stamps = self._indexes[rule].stamps
        return [Change(rule, path, None, stamps[path], len(path.relative_to(rule.path).parts[:-1])) for path in stamps]

    def changes(self, paths: Collection[Path]) -> list[Change]:
        """Return the changes under ``paths`` since the last call."""
        checked = [EVERYTHING] if len(paths) > EVENTS_MAX or EVERYTHING in paths else sorted(paths)
        changes = [change for index in self._indexes.values() for path in checked for change in index.update(path)]
        self._watch_directories(paths)
        return changes

    def close(self) -> None:
        """Stop watching."""
        self._stop.set()

    def _watch_directories(self, reported: Collection[Path]) -> None:
        """Restart the watcher thread if the set of directories has changed or a watch may have been lost."""
        directories = {directory for index in self._indexes.values() for directory in index.directories}
        for rule in self._indexes:
            directories.add(next(str(parent) for parent in (*rule.path.parents, EVERYTHING) if os.path.isdir(parent)))  # noqa: PTH112 - never raises
        # A directory with an event of its own may have been replaced, which ends its watch.
        if directories != self._directories or self._stop.is_set() or directories & {*map(str, reported)} - {"/"}:
            delay_s = 0 if self._has_started else FIRST_RESCAN_S * len(directories)
            self._has_started = True
            previous, self._stop, self._directories = self._stop, threading.Event(), directories
            arguments = (directories, [*self._indexes.values()], self._stop, previous, time.monotonic() + delay_s)
            threading.Thread(target=self._watch, args=arguments, daemon=True).start()

    def _start_polling(self, directories: set[str], indexes: Sequence[Index]) -> Poller:
        shared = find_shared(map(Path, directories))
        poller = Poller(shared, lambda path: any(index.rule.concerns(path) for index in indexes))
        if shared:
            note_polling(shared[min(shared)], poller.sweep_s)
        return poller

    def _watch(
        self,
        directories: set[str],
        indexes: Sequence[Index],
        stop: threading.Event,
        previous: threading.Event,
        rescan_at: float,
    ) -> None:
        poller = self._start_polling(directories, indexes)
        batches = watchfiles.watch(
            *(path for path in directories if os.access(path, os.R_OK) and _is_utf8(path)),
            watch_filter=None,
            recursive=False,
            step=QUIET_MS,
            debounce=BATCH_MS,
            rust_timeout=200,
            yield_on_timeout=True,
            stop_event=stop,
            # By default, watchfiles polls every file under WSL, even on the virtual machine's own disk.
            force_polling=None if os.environ.get("WATCHFILES_FORCE_POLLING") else False,
        )
        try:
            for batch in batches:
                paths = {Path(name) for _, name in batch}
                previous.set()
                if time.monotonic() >= rescan_at:
                    rescan_at = math.inf
                    paths.add(EVERYTHING)
                if poller.is_due:
                    paths |= poller.poll()
                if paths:
                    self._notify(paths)
        except FileNotFoundError, PermissionError, RuntimeError:  # a directory is gone, or a name is not UTF-8
            stop.set()
            self._notify({EVERYTHING})
        except OSError as err:
            remedy = "add large directories to .dockerignore, or raise the limits in /proc/sys/fs/inotify"
            self._notify(CtlError(f"cannot watch {len(directories)} directories ({err}): {remedy}"))
        finally:
            previous.set()


def _is_utf8(path: str) -> bool:
    return path == os.fsencode(path).decode(errors="replace")
