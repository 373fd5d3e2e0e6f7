"""Detects changes to watched files.

File system events are used only as hints about where to look. Changes are found by comparing the current files with an
index of their previous state. This works however an editor saves a file, and also when a directory is renamed. Only a
file that once existed on the host can be reported as deleted. A directory that is shared with another machine is also
polled for such hints.
"""

import os
import stat
import threading
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import watchfiles

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.polling import Poller
from knarr.ctl.projects.watch.rules import Rule
from knarr.ctl.projects.watch.shared import note_polling
from knarr.linux.shared_directories import find_shared, shared_mount_of

QUIET_MS = 20
"""The period without file events after which a batch of events is delivered."""
BATCH_MS = 1000
"""The maximum time for which file events are collected into one batch."""
EVENTS_MAX = 500
"""The batch size above which all files are rescanned, because the kernel may have dropped events."""
EVERYTHING = Path("/")


class Stamp(NamedTuple):
    """The file metadata that is compared to detect changes. For a directory, only the type is recorded."""

    mode: int
    size: int = 0
    inode: int = 0
    changed_ns: int = 0
    modified_ns: int = 0

    @property
    def is_directory(self) -> bool:
        return stat.S_ISDIR(self.mode)


class Change(NamedTuple):
    """A change to a watched path. ``old`` is None for a new file, and ``new`` is None for a deleted file."""

    rule: Rule
    path: Path
    old: Stamp | None
    new: Stamp | None
    new_parents: int = 0
    """How many of the directories above ``path`` were created while the files were being watched."""


class Index:
    """The last known state of the files, symlinks and directories that match one watch rule."""

    def __init__(self, rule: Rule) -> None:
        self.rule = rule
        self.directories: set[Path] = set()
        """The directories that may contain files that match the rule."""
        # Some shared file systems, such as sshfs, renumber a file whenever the kernel drops it from its cache.
        self._has_stable_inodes = not shared_mount_of(rule.path)
        self.stamps = dict(self._scan(rule.path, {}))
        self._first_directories = {*self.directories, rule.path, *rule.path.parents}

    def update(self, path: Path) -> list[Change]:
        """Rescan ``path`` recursively, and return the changes."""
        if self.rule.path.is_relative_to(path):
            path = self.rule.path
        elif path.parent not in self.directories:
            return []
        known = [path]
        if path in self.directories:
            known = [other for other in self.stamps if other.is_relative_to(path)]
            self.directories -= {other for other in self.directories if other.is_relative_to(path)}
        old = {other: self.stamps.pop(other) for other in known if other in self.stamps}
        new = dict(self._scan(path, old))
        self.stamps |= new
        changed = sorted(other for other in old.keys() | new.keys() if old.get(other) != new.get(other))
        return [
            Change(self.rule, other, old.get(other), new.get(other), self._count_new_parents(other))
            for other in changed
        ]

    def _count_new_parents(self, path: Path) -> int:
        return sum(parent not in self._first_directories for parent in path.parents)

    def _scan(self, path: Path, old: Mapping[Path, Stamp]) -> Iterator[tuple[Path, Stamp]]:
        try:
            status = path.lstat()
            if not stat.S_ISDIR(status.st_mode):
                is_supported = stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)
                if is_supported and self.rule.matches(path) and not _is_own_output(status):
                    # Unlike the modification time, ctime also changes when a tool such as 'cp -p' preserves times.
                    # The modification time is needed too, because Windows may report the creation time as ctime.
                    inode = status.st_ino if self._has_stable_inodes else 0
                    yield path, Stamp(status.st_mode, status.st_size, inode, status.st_ctime_ns, status.st_mtime_ns)
                return
            if self.rule.skips(path):
                return
            children = list(path.iterdir())
        except (FileNotFoundError, NotADirectoryError):
            return
        except OSError as err:  # the directory's files still exist, so a sync must not delete them
            if kept := {other: stamp for other, stamp in old.items() if other.is_relative_to(path)}:
                advice = "check its permissions" if isinstance(err, PermissionError) else err.strerror
                warn(f"cannot read {path}, so its changes are not noticed: {advice}")
            if kept.keys() - {path}:
                self.directories.add(path)
            yield from kept.items()
            return
        self.directories.add(path)
        if path != self.rule.path and self.rule.matches(path):
            yield path, Stamp(stat.S_IFDIR)
        for child in children:
            yield from self._scan(child, old)


def _is_own_output(status: os.stat_result) -> bool:
    """Return whether a file is this process's stdout or stderr, so that ``ctl dev > log`` triggers no rebuilds."""
    with suppress(OSError):
        return any(os.path.samestat(status, os.fstat(descriptor)) for descriptor in (1, 2))
    return False


class Watcher:
    """Watches files, and calls ``notify`` from a background thread with changed paths or an error.

    Each directory is watched separately, so ignored directories such as node_modules cost nothing. When the set of
    directories changes, a new thread takes over and requests a full rescan to cover the gap.

    Directories that are shared with another machine are also polled, because that machine's changes cause no events.
    """

    def __init__(self, notify: Callable[[set[Path] | CtlError], object]) -> None:
        self._notify = notify
        self._indexes: dict[Rule, Index] = {}
        self._directories: set[Path] = set()
        self._stop = threading.Event()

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
            directories.add(next(parent for parent in (*rule.path.parents, EVERYTHING) if os.path.isdir(parent)))  # noqa: PTH112 - never raises
        # A directory with an event of its own may have been replaced, which ends its watch.
        if directories != self._directories or self._stop.is_set() or directories & {*reported} - {EVERYTHING}:
            previous, self._stop, self._directories = self._stop, threading.Event(), directories
            arguments = (directories, [*self._indexes.values()], self._stop, previous)
            threading.Thread(target=self._watch, args=arguments, daemon=True).start()

    def _start_polling(self, directories: set[Path], indexes: Sequence[Index]) -> Poller:
        def is_watched(path: Path) -> bool:
            # Another thread may be updating the indexes. That is harmless, because this lookup is only a shortcut.
            is_indexed = any(path in index.stamps for index in indexes)
            return is_indexed or any(index.rule.concerns(path) for index in indexes)

        shared = find_shared(directories)
        poller = Poller(shared, is_watched)
        if shared:
            note_polling(shared[min(shared)], poller.sweep_s)
        return poller

    def _watch(
        self, directories: set[Path], indexes: Sequence[Index], stop: threading.Event, previous: threading.Event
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
            for number, batch in enumerate(batches):
                paths = {Path(name) for _, name in batch}
                if number == 0:
                    previous.set()
                    paths.add(EVERYTHING)
                if poller.is_due:
                    paths |= poller.poll()
                if paths:
                    self._notify(paths)
        except (FileNotFoundError, PermissionError, RuntimeError):  # a directory is gone, or a name is not UTF-8
            stop.set()
            self._notify({EVERYTHING})
        except OSError as err:
            remedy = "add large directories to .dockerignore, or raise the limits in /proc/sys/fs/inotify"
            self._notify(CtlError(f"cannot watch {len(directories)} directories ({err}): {remedy}"))
        finally:
            previous.set()


def _is_utf8(path: Path) -> bool:
    return str(path) == os.fsencode(path).decode(errors="replace")
