"""Lists what a container has changed in its image, read from its writable layer.

Source: the kernel's overlayfs documentation. A character device 0:0, a whiteout, deletes the entry of the same name in
lower layers. A directory with ``trusted.overlay.opaque`` hides all that lower layers have in it.
"""

import os
import stat
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from knarr.linux.rights import RIGHTS

OPAQUE = f"{'user.overlay.' if os.geteuid() else RIGHTS.overlay_marks}opaque"  # a user reads only their own cluster
RUNTIME_MOUNTS = ("/dev", "/proc", "/sys")
"""The runtime makes these mount points when the image has none; docker has them in a layer of its own."""


def changes_in(spec: dict[str, Any]) -> list[tuple[str, str]]:
    """(A, C or D; path) of what was added, changed and deleted. ``spec`` has the runtime's upper, lower and mounts."""
    hidden = mount_points(spec) | runtime_links(spec)
    return visible(list(changes(Path(spec["upper"]), [Path(layer) for layer in spec["lower"]])), hidden)


def runtime_links(spec: dict[str, Any]) -> set[str]:
    """The links that the runtime has created in the writable layer, unless the container has replaced them."""
    with suppress(OSError):
        if spec.get("mtab") and Path(spec["upper"], "etc/mtab").readlink() == Path("/proc/mounts"):
            return {"/etc/mtab"}
    return set()


def visible(differences: list[tuple[str, str]], hidden: set[str]) -> list[tuple[str, str]]:
    """Pure: the changes without mount points, and without directories that changed, or exist, only because a mount
    point was made in them."""
    parents = {path.rpartition("/")[0] for _, path in differences if path in hidden}
    shown: list[tuple[str, str]] = []
    busy: set[str] = set()
    for kind, path in reversed(differences):  # a directory's entries come before it
        above = path.rpartition("/")[0]
        if path in hidden:
            continue
        if kind != "D" and path in parents and path not in busy:
            parents.add(above)
            continue
        shown.append((kind, path))
        busy.add(above)
    return shown[::-1]


def mount_points(spec: dict[str, Any]) -> set[str]:
    """Pure: the paths with a mount on them: what is seen there is not in the layer."""
    return {*RUNTIME_MOUNTS, "/dev/console", *(f"/{mount['target'].strip('/')}" for mount in spec.get("mounts", []))}


def changes(upper: Path, lowers: Sequence[Path]) -> Iterator[tuple[str, str]]:
    """(A, C or D; path) of each change, parents first, in order."""
    yield from _changes(upper, lowers, "")


def _changes(upper: Path, lowers: Sequence[Path], path: str) -> Iterator[tuple[str, str]]:
    for entry in sorted(os.scandir(upper / path.lstrip("/")), key=lambda entry: entry.name):
        inner = f"{path}/{entry.name}"
        info = entry.stat(follow_symlinks=False)
        below = _lookup(lowers, inner)
        if is_whiteout(info):
            if below:
                yield "D", inner
            continue
        yield ("C" if below else "A"), inner
        if entry.is_dir(follow_symlinks=False):
            if below and _is_opaque(entry.path):
                yield from _hidden_by(upper, lowers, inner)
                lower: Sequence[Path] = ()
            else:
                lower = lowers
            yield from _changes(upper, lower, inner)


def is_whiteout(info: os.stat_result) -> bool:
    """Whether the file marks an entry of a lower layer as deleted."""
    return stat.S_ISCHR(info.st_mode) and info.st_rdev == 0


def _is_opaque(path: str) -> bool:
    try:
        return os.getxattr(path, OPAQUE, follow_symlinks=False) == b"y"
    except OSError:
        return False


def _hidden_by(upper: Path, lowers: Sequence[Path], path: str) -> Iterator[tuple[str, str]]:
    """The entries that an opaque directory hides: each entry counts as deleted, unless it exists again."""
    names: set[str] = set()
    for layer in lowers:
        place = layer / path.lstrip("/")
        if place.is_dir() and not place.is_symlink():
            names |= set(os.listdir(place))
    for name in sorted(names):
        inner = f"{path}/{name}"
        if _lookup(lowers, inner) and not os.path.lexists(upper / inner.lstrip("/")):
            yield "D", inner


def _lookup(lowers: Sequence[Path], path: str) -> bool:
    """Whether the image has ``path``: the topmost layer with an entry for it decides. Links are not followed."""
    parts = path.strip("/").split("/")
    for layer in lowers:
        place = layer
        for at, part in enumerate(parts):
            place = place / part
            try:
                info = place.lstat()
            except OSError:
                break
            if is_whiteout(info):
                return False
            if at == len(parts) - 1:
                return True
            if not stat.S_ISDIR(info.st_mode):
                return False
        else:
            continue
        if place.parent != layer and _is_opaque(str(place.parent)):
            return False
    return False
