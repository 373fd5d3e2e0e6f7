"""Remembers the state of watched files, and finds their changes by comparing it with the disk.

A project may have hundreds of thousands of files. So paths are strings here, and stamps are packed into bytes.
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


_Entries = dict[str, bytes]
"""The packed stamps in one directory, by name. The stamp is empty for a directory that does not match the rule."""
_Difference = tuple[str, bytes, bytes]
"""A path with its old and its new packed stamp."""


class Index:
    """The last known state of the files, symlinks and directories that match one watch rule."""

    def __init__(self, rule: Rule) -> None:
        self.rule = rule
        self.directories: set[Path] = set()
        """The directories that may contain files that match the rule."""
        self._entries: dict[str, _Entries] = {}
        """The contents of each of those directories."""
        self._top: _Entries = {}
        """The entry of the rule's own path."""
        # Some shared file systems, such as sshfs, renumber a file whenever the kernel drops it from its cache.
        self._has_stable_inodes = not shared_mount_of(rule.path)
        self._outputs = _own_outputs()
        for _ in self._scan(str(rule.path), self._top):
            pass
        self._first_directories = {*self.directories, rule.path, *rule.path.parents}

    @property
    def stamps(self) -> dict[Path, Stamp]:
        """The stamps of all paths that match the rule."""
        return {
            Path(directory, name): stamp
            for directory, entries in [(str(self.rule.path.parent), self._top), *self._entries.items()]
            for name in entries
            if (stamp := _unpack(entries[name]))
        }

    def __contains__(self, path: Path) -> bool:
        return path.name in self._entries.get(str(path.parent), ())

    def update(self, path: Path) -> list[Change]:
        """Rescan ``path`` recursively, and return the changes."""
        if self.rule.path.is_relative_to(path):
            differences = self._scan(str(self.rule.path), self._top)
        elif path.parent in self.directories:
            differences = self._scan(str(path), self._entries[str(path.parent)])
        else:
            return []
        changed = sorted((Path(name), old, new) for name, old, new in differences)
        return [
            Change(self.rule, other, _unpack(old), _unpack(new), self._count_new_parents(other))
            for other, old, new in changed
        ]

    def _count_new_parents(self, path: Path) -> int:
        return sum(parent not in self._first_directories for parent in path.parents)

    def _scan(self, path: str, siblings: _Entries, is_gone: bool = False) -> Iterator[_Difference]:
        """Update the index for ``path`` and everything below it. ``siblings`` are the entries of its directory."""
        name = path.rpartition("/")[2]
        old = siblings.get(name, b"")
        try:
            new, children = (b"", None) if is_gone else self._read(path)
        except (FileNotFoundError, NotADirectoryError):
            new, children = b"", None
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
        """Scan the present and the former contents of a directory. ``children`` is None if the directory is gone."""
        if path not in self._entries:
            self._entries[path] = {}
            self.directories.add(Path(path))
        entries = self._entries[path]
        present = set(children or ())
        for name in entries.keys() | present:
            yield from self._scan(f"{path.rstrip('/')}/{name}", entries, is_gone=name not in present)
        if children is None:
            del self._entries[path]
            self.directories.remove(Path(path))

    def _read(self, path: str) -> tuple[bytes, list[str] | None]:
        """Return the packed stamp of a path, and for a watched directory, the names in it. Raises OSError."""
        status = os.lstat(path)
        if stat.S_ISDIR(status.st_mode):
            if self.rule.skips(path):
                return b"", None
            is_matched = path != str(self.rule.path) and self.rule.matches(path)
            return _pack(stat.S_IFDIR) if is_matched else b"", os.listdir(path)  # noqa: PTH208
        is_supported = stat.S_ISREG(status.st_mode) or stat.S_ISLNK(status.st_mode)
        if not is_supported or not self.rule.matches(path) or (status.st_dev, status.st_ino) in self._outputs:
            return b"", None
        # Unlike the modification time, ctime also changes when a tool such as 'cp -p' preserves times.
        # The modification time is needed too, because Windows may report the creation time as ctime.
        inode = status.st_ino if self._has_stable_inodes else 0
        return _pack(status.st_mode, status.st_size, inode, status.st_ctime_ns, status.st_mtime_ns), None


def _pack(*fields: int) -> bytes:
    return marshal.dumps(fields, 2)  # later versions can encode equal values differently


def _unpack(packed: bytes) -> Stamp | None:
    return Stamp(*marshal.loads(packed)) if packed else None


def _own_outputs() -> set[tuple[int, int]]:
    """Return the devices and inodes of stdout and stderr, so that ``ctl dev > log`` triggers no rebuilds."""
    with suppress(OSError):
        return {(status.st_dev, status.st_ino) for status in map(os.fstat, (1, 2))}
    return set()
