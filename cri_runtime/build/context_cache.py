"""Build contexts that stay on disk between builds, so that a client sends only the files that have changed.

The container engine updates the contexts of BuildKit clients, and the runtime those of ctl. The runtime builds from
both kinds, and evicts them. Each context is a directory::

    files/          the context
    listing         the client's description of the files
    state.json      the versions of the files; present only while the files agree with the listing

The two processes coordinate with flock(2) on that directory: an exclusive lock to update or remove it, a shared lock
to build from it. Neither waits for a lock: if a context is in use, the next build uses another copy.

An update removes ``state.json`` first and writes it last, so a context whose writer was killed starts empty again.
Nothing is synced to disk. Instead, ``state.json`` is valid only until the next boot.
"""

import fcntl
import itertools
import json
import os
import re
import secrets
from collections.abc import Callable, Collection, Iterable
from contextlib import closing, suppress
from functools import cached_property
from pathlib import Path
from typing import Any

from knarr.cri_runtime.build.context_changes import ContextChanges, apply_changes
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.meter import Count, uncounted
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.installation.portable import boot_id
from knarr.linux.directories import disk_usage, make_top, remove_tree
from knarr.storage.files import replace_file
from knarr.trees.tree import Rel, split

FORMAT = 3
VERSIONS_MAX = 2000
"""The number of paths whose changes are tracked individually. Beyond this, all files count as changed."""
_HALF_NAME_DIGITS = 32
"""The number of hex digits in each half of a context's name. The first half identifies the client's directory."""
_OTHERS = "/"
"""The key of the default version, for paths that are not tracked individually. No relative path can equal it."""


class CachedContext:
    """A cached build context, locked until :meth:`close` is called. Methods do blocking I/O and may raise OSError."""

    def __init__(self, path: Path, operation: int) -> None:
        """Lock ``path``. Raises BlockingIOError if it is in use, and FileNotFoundError if it has been removed."""
        self.name = path.name
        self.files = path / "files"
        self._path = path
        self._fd = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        try:
            fcntl.flock(self._fd, operation | fcntl.LOCK_NB)
            if not os.path.samestat(os.fstat(self._fd), path.stat()):
                raise FileNotFoundError(path)
        except OSError:
            self.close()
            raise

    def close(self) -> None:
        """Release the lock. Idempotent."""
        if self._fd >= 0:
            os.close(self._fd)
            self._fd = -1

    def listing(self) -> bytes | None:
        """Return the file list that the last update stored, or None if the context is new or incomplete."""
        state = _read_json(self._path / "state.json") or {}
        if (state.get("format"), state.get("boot_id")) != (FORMAT, boot_id()):
            return None
        return (self._path / "listing").read_bytes()

    def take_over(self, is_similar: Callable[[bytes], bool]) -> None:
        """Fill this empty context by moving the files of another context that has the same client directory.

        The other context is used only if ``is_similar`` accepts its file list.
        """
        for path in self._path.parent.glob(f"{self.name[:_HALF_NAME_DIGITS]}*"):
            with suppress(BlockingIOError, FileNotFoundError), closing(CachedContext(path, fcntl.LOCK_EX)) as other:
                if (listing := other.listing()) and is_similar(listing):
                    remove_tree(self.files)
                    # Neither context has a valid state while the files move.
                    state = (path / "state.json").rename(path / "moving")
                    other.files.rename(self.files)
                    (path / "listing").rename(self._path / "listing")
                    state.rename(self._path / "state.json")
                    remove_tree(path)
                    return

    def update(self, changes: ContextChanges, count: Count = uncounted) -> None:
        """Apply a client's changes. The context counts as incomplete until they are all applied. Raises UnsafeLayer."""
        before, self._versions = self._versions, {}
        (self._path / "state.json").unlink(missing_ok=True)
        try:
            versions = _next_versions(before, apply_changes(self.files, changes, count))
            (self._path / "listing").write_bytes(changes.listing)
            state = {"format": FORMAT, "boot_id": boot_id(), "size_bytes": changes.size_bytes + len(changes.listing)}
            replace_file(self._path / "state.json", json.dumps(state | {"versions": versions}), durable=False)
            self._versions = versions
        except OSError:
            remove_tree(self.files)  # the disk may be full, and no build can use these files
            raise
        finally:
            os.utime(self._path.parent)

    def share(self) -> None:
        """Downgrade to a shared lock so that builds can read the context, and update its last-used time."""
        fcntl.flock(self._fd, fcntl.LOCK_SH | fcntl.LOCK_NB)
        os.utime(self._fd)

    def version_of(self, place: Rel) -> str | None:
        """Return a string that changes whenever a file at or below ``place`` changes, or None if that is unknown."""
        return self._versions.get("/".join(place)) or self._versions.get(_OTHERS)

    @cached_property
    def _versions(self) -> dict[str, str]:
        return dict((_read_json(self._path / "state.json") or {}).get("versions", {}))


def _next_versions(before: dict[str, str], changed: Iterable[str] | None) -> dict[str, str]:
    """Give the ``changed`` paths and their ancestors a new version. If ``changed`` is None, all paths get one."""
    new = secrets.token_hex(8)
    if changed is None:
        return {_OTHERS: new}
    versions = dict(before)
    for path in map(split, changed):
        versions.update(("/".join(path[:depth]), new) for depth in range(len(path) + 1))
        if len(versions) > VERSIONS_MAX:
            return {_OTHERS: new}
    return versions


class ContextCache:
    """The build contexts that are cached under ``root``. Methods do blocking I/O and may raise OSError."""

    def __init__(self, root: Path) -> None:
        make_top(root)
        self.root = root

    @property
    def updated_ns(self) -> int:
        """When a context was last added, updated or removed."""
        return self.root.stat().st_mtime_ns

    def acquire(self, source: str, selection: str = "") -> CachedContext:
        """Lock an unused context for an update, and create it if necessary.

        ``source`` identifies the client's directory, and ``selection`` the part of it that the build uses.
        """
        paths = (self.root / (_half_name(source) + _half_name(f"{number} {selection}")) for number in itertools.count())
        while True:
            (path := next(paths)).mkdir(0o700, exist_ok=True)
            with suppress(BlockingIOError, FileNotFoundError):
                return CachedContext(path, fcntl.LOCK_EX)

    def open(self, name: str) -> CachedContext:
        """Lock a complete context for a build. Raises BuildError."""
        if re.fullmatch(r"[0-9a-f]{64}", name):
            with suppress(BlockingIOError, FileNotFoundError):
                context = CachedContext(self.root / name, fcntl.LOCK_SH)
                if (self.root / name / "state.json").exists():
                    return context
                context.close()
        raise BuildError(0, f"the build context {name} is not available: start the build again")

    def sizes(self) -> list[tuple[str, int, float]]:
        """Return (name, size in bytes, Unix time of last use) for each cached context."""
        rows = []
        for path in self.root.iterdir():
            with suppress(FileNotFoundError):  # it has just been removed
                rows.append((path.name, _size_of(path), path.stat().st_mtime))
        return rows

    def clear(self, among: Collection[str] = ()) -> int:
        """Remove unused contexts, and return the number of bytes freed.

        If ``among`` is not empty, only contexts with those names are removed.
        """
        freed = 0
        for path in [*self.root.iterdir()]:
            if not among or path.name in among:
                with suppress(BlockingIOError, FileNotFoundError), closing(CachedContext(path, fcntl.LOCK_EX)):
                    freed += _size_of(path)
                    (path / "state.json").unlink(missing_ok=True)
                    remove_tree(path)
        return freed


def _half_name(text: str) -> str:
    return Digest.of(text.encode()).hex[:_HALF_NAME_DIGITS]


def _size_of(path: Path) -> int:
    recorded = (_read_json(path / "state.json") or {}).get("size_bytes")
    return recorded if isinstance(recorded, int) else disk_usage(path)[0]


def _read_json(path: Path) -> Any:
    try:
        return json.loads(path.read_bytes())
    except FileNotFoundError, ValueError:
        return None
