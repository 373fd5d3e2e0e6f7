"""Remembers the state of watched files, and detects changes by comparing that state with the disk.

A project may have hundreds of thousands of files. Paths are therefore stored as strings, which is faster, and the file
metadata of each directory is packed into bytes, which saves memory.
"""

import marshal
import os
import stat
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.rules import Rule
from knarr.linux.shared_directories import shared_mount_of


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


_Fields = tuple[int, ...]
"""A file's metadata (``Stamp``) as a plain tuple. It is empty if the file is missing or is not watched."""
_Entries = dict[str, _Fields]
"""The watched files and directories in one directory, by name."""
_Difference = tuple[str, _Fields, _Fields]
"""A changed path, with its old and its new file metadata."""


class Index:
    """The last known state of the files, symlinks and directories that match one watch rule."""

    def __init__(self, rule: Rule) -> None:
        self.rule = rule
        self._entries: dict[str, bytes] = {}
        """Maps each directory to the names and metadata of its entries, packed into bytes."""
        self.directories = self._entries.keys()
        """The directories that may contain files that match the rule."""
        self._top: _Entries = {}
        """The metadata of ``rule.path`` itself, which is the root of the watched tree."""
        # Some shared file systems, such as sshfs, renumber a file whenever the kernel drops it from its cache.
        self._has_stable_inodes = not shared_mount_of(rule.path)
        self._outputs = _own_outputs()
        for _ in self._scan(str(rule.path), self._top):
            pass
        self._first_directories = {*self.directories, str(rule.path), *map(str, rule.path.parents)}

    @property
    def stamps(self) -> dict[Path, Stamp]:
        """The last known file metadata of each path that matches the watch rule."""
        unpacked = ((directory, marshal.loads(packed)) for directory, packed in self._entries.items())
        return {
            Path(directory, name): stamp
            for directory, entries in [(str(self.rule.path.parent), self._top), *unpacked]
            for name in entries
            if (stamp := _to_stamp(entries[name]))
        }

    def update(self, path: Path) -> list[Change]:
        """Rescan ``path`` recursively, and return the changes."""
        if self.rule.path.is_relative_to(path):
            differences = [*self._scan(str(self.rule.path), self._top)]
        elif str(path.parent) in self.directories:
            siblings = marshal.loads(self._entries[str(path.parent)])
            differences = [*self._scan(str(path), siblings)]
            self._entries[str(path.parent)] = marshal.dumps(siblings)
        else:
            return []
        changed = sorted((Path(name), old, new) for name, old, new in differences)
        return [
            Change(self.rule, other, _to_stamp(old), _to_stamp(new), self._count_new_parents(other))
            for other, old, new in changed
        ]

    def _count_new_parents(self, path: Path) -> int:
        return sum(str(parent) not in self._first_directories for parent in path.parents)

    def _scan(self, path: str, siblings: _Entries, is_gone: bool = False) -> Iterator[_Difference]:
        """Update the index for ``path`` and everything below it. ``siblings`` are the entries of its directory."""
        name = path.rpartition("/")[2]
        old = siblings.get(name, ())
        try:
            new, children = ((), None) if is_gone else self._read(path)
        except FileNotFoundError, NotADirectoryError:
            new, children = (), None
        except OSError as err:  # the directory's files still exist, so a sync must not delete them
            if name in siblings:
                advice = "check its permissions" if isinstance(err, PermissionError) else err.strerror
                warn(f"cannot read {path}, so its changes are not noticed: {advice}")
            return
        if new != old:
            siblings[name] = new
            yield path, old, new
        if children is not None or path in self._entries:
            siblings[name] = new
            yield from self._scan_directory(path, children)
        if children is None and not new:
            siblings.pop(name, None)

    def _scan_directory(self, path: str, children: list[str] | None) -> Iterator[_Difference]:
        """Yield the changes in a directory, including deletions. ``children`` is None if the directory is gone."""
        known: _Entries = marshal.loads(self._entries[path]) if path in self._entries else {}
        entries = known.copy()
        present = set(children or ())
        for name in entries.keys() | present:
            yield from self._scan(f"{path.rstrip('/')}/{name}", entries, is_gone=name not in present)
        if children is None:
            del self._entries[path]
        elif entries != known or not known:
            self._entries[path] = marshal.dumps(entries)

    def _read(self, path: str) -> tuple[_Fields, list[str] | None]:
        """Return a path's metadata and, if it is a watched directory, the names of its entries. Raises OSError."""
        status = os.lstat(path)
        if stat.S_ISDIR(status.st_mode):
            if self.rule.skips(path):
                return (), None
            is_matched = path != str(self.rule.path) and self.rule.matches(path)
            return (stat.S_IFDIR,) if is_matched else (), os.listdir(path)  # noqa: PTH208
        is_supported = stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)
        if not is_supported or not self.rule.matches(path) or (status.st_dev, status.st_ino) in self._outputs:
            return (), None
        return _fields_of(status, self._has_stable_inodes), None


def read_stamp(path: Path, has_stable_inode: bool) -> Stamp | None:
    """Return the current stamp of a path, or None if the path does not exist or cannot be synced. Raises OSError."""
    try:
        status = path.lstat()
    except FileNotFoundError, NotADirectoryError:
        return None
    if stat.S_ISDIR(status.st_mode):
        return Stamp(stat.S_IFDIR)
    is_supported = stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)
    return Stamp(*_fields_of(status, has_stable_inode)) if is_supported else None


def _fields_of(status: os.stat_result, has_stable_inode: bool) -> _Fields:
    # Unlike the modification time, ctime also changes when a tool such as 'cp -p' preserves times.
    # The modification time is needed too, because Windows may report the creation time as ctime.
    inode = status.st_ino if has_stable_inode else 0
    return status.st_mode, status.st_size, inode, status.st_ctime_ns, status.st_mtime_ns


def _to_stamp(fields: _Fields) -> Stamp | None:
    return Stamp(*fields) if fields else None


def _own_outputs() -> set[tuple[int, int]]:
    """Return the devices and inodes of stdout and stderr, so that ``ctl dev > log`` triggers no rebuilds."""
    with suppress(OSError):
        return {(status.st_dev, status.st_ino) for status in map(os.fstat, (1, 2))}
    return set()
