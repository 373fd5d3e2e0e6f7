"""Lists the files that a container has changed, by comparing its writable layer with its image layers.

In overlayfs, a *whiteout* (a character device 0:0) marks a file from a lower layer as deleted. An *opaque* directory
(``trusted.overlay.opaque``) hides that directory's contents in all lower layers. Source: the kernel's overlayfs
documentation.
"""

import os
import stat
from collections.abc import Iterable, Iterator, Sequence
from pathlib import Path

from knarr.linux.privileges import PRIVILEGES

OPAQUE = f"{'user.overlay.' if os.geteuid() else PRIVILEGES.overlay_marks}opaque"  # a user reads only their own cluster
RUNTIME_MOUNTS = ("/dev", "/proc", "/sys")
"""Mount points that the runtime creates if the image lacks them. As in Docker, they do not count as changes."""


def changes_in(upper: str, lowers: Iterable[str], runtime_paths: Iterable[str]) -> list[tuple[str, str]]:
    """Return a ``(kind, path)`` pair for each file that the container added (A), changed (C) or deleted (D).

    ``runtime_paths`` are the mount points and links that the runtime has created. They do not count as changes.
    """
    hidden = {*RUNTIME_MOUNTS, "/dev/console", *(f"/{path.strip('/')}" for path in runtime_paths)}
    return visible(list(changes(Path(upper), [*map(Path, lowers)])), hidden)


def visible(differences: list[tuple[str, str]], hidden: set[str]) -> list[tuple[str, str]]:
    """Filter out mount points, and directories that changed only because a mount point was created in them."""
    parents = {path.rpartition("/")[0] for _, path in differences if path in hidden}
    visible_changes: list[tuple[str, str]] = []
    changed_dirs: set[str] = set()
    for kind, path in reversed(differences):  # a directory's entries come before it
        parent = path.rpartition("/")[0]
        if path in hidden:
            continue
        if kind != "D" and path in parents and path not in changed_dirs:
            parents.add(parent)
            continue
        visible_changes.append((kind, path))
        changed_dirs.add(parent)
    return visible_changes[::-1]


def changes(upper: Path, lowers: Sequence[Path]) -> Iterator[tuple[str, str]]:
    """Yield ``(kind, path)`` for each added (A), changed (C) or deleted (D) file, with parent directories first."""
    yield from _changes(upper, lowers, "")


def _changes(upper: Path, lowers: Sequence[Path], path: str) -> Iterator[tuple[str, str]]:
    for entry in sorted(os.scandir(upper / path.lstrip("/")), key=lambda entry: entry.name):
        child = f"{path}/{entry.name}"
        info = entry.stat(follow_symlinks=False)
        in_image = _lookup(lowers, child)
        if is_whiteout(info):
            if in_image:
                yield "D", child
            continue
        yield ("C" if in_image else "A"), child
        if entry.is_dir(follow_symlinks=False):
            if in_image and _is_opaque(entry.path):
                yield from _hidden_by(upper, lowers, child)
                lower: Sequence[Path] = ()
            else:
                lower = lowers
            yield from _changes(upper, lower, child)


def is_whiteout(info: os.stat_result) -> bool:
    """Whether the file marks an entry of a lower layer as deleted."""
    return stat.S_ISCHR(info.st_mode) and info.st_rdev == 0


def _is_opaque(path: str) -> bool:
    try:
        return os.getxattr(path, OPAQUE, follow_symlinks=False) == b"y"
    except OSError:
        return False


def _hidden_by(upper: Path, lowers: Sequence[Path], path: str) -> Iterator[tuple[str, str]]:
    """Yield a deletion for each image file that an opaque directory hides and that the container has not recreated."""
    names: set[str] = set()
    for layer in lowers:
        directory = layer / path.lstrip("/")
        if directory.is_dir() and not directory.is_symlink():
            names |= set(os.listdir(directory))
    for name in sorted(names):
        child = f"{path}/{name}"
        if _lookup(lowers, child) and not os.path.lexists(upper / child.lstrip("/")):
            yield "D", child


def _lookup(lowers: Sequence[Path], path: str) -> bool:
    """Return whether ``path`` exists in the merged image layers. Symlinks are not followed."""
    parts = path.strip("/").split("/")
    for layer in lowers:
        current = layer
        hides_lower_layers = False
        for depth, part in enumerate(parts):
            current = current / part
            try:
                info = current.lstat()
            except OSError:
                break
            if is_whiteout(info):
                return False
            if depth == len(parts) - 1:
                return True
            if not stat.S_ISDIR(info.st_mode):
                return False
            hides_lower_layers = hides_lower_layers or _is_opaque(str(current))
        if hides_lower_layers:
            return False
    return False
