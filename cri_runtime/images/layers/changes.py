"""Lists the files that a container has changed, by comparing its writable layer with its image layers."""

import stat
from collections.abc import Iterable, Iterator
from functools import lru_cache
from pathlib import Path

from knarr.cri_runtime.images.layers.stack import Stack, hides_lower, open_layers
from knarr.linux.layer_formats import is_whiteout
from knarr.trees.tree import Rel, Tree
from knarr.trees.walk import walk

RUNTIME_MOUNTS = ("/dev", "/proc", "/sys")
"""Mount points that the runtime creates if the image lacks them. As in Docker, they do not count as changes."""


def changes_in(upper: str, lowers: Iterable[str], runtime_paths: Iterable[str]) -> list[tuple[str, str]]:
    """Return a ``(kind, path)`` pair for each file that the container added (A), changed (C) or deleted (D).

    ``runtime_paths`` are the mount points and links that the runtime has created. They do not count as changes.
    """
    hidden = {*RUNTIME_MOUNTS, "/dev/console", *(f"/{path.strip('/')}" for path in runtime_paths)}
    with Tree(Path(upper)) as tree, open_layers(map(Path, lowers)) as image:
        return visible([(kind, "/" + "/".join(rel)) for kind, rel in changes(tree, image)], hidden)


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


def changes(upper: Tree, image: Stack) -> Iterator[tuple[str, Rel]]:
    """Yield ``(kind, path)`` for each added (A), changed (C) or deleted (D) file, with parent directories first."""
    layers_of = lru_cache(maxsize=1)(image.narrow)  # consecutive files usually share their directory
    for rel, st, _ in walk(upper):
        before = layers_of(rel[:-1]).lookup(rel)
        if not is_whiteout(st):
            yield "C" if before else "A", rel
        elif before:
            yield "D", rel
        # A directory that was removed and created again has no whiteouts for the files that it used to contain.
        if before and before.is_dir and stat.S_ISDIR(st.st_mode) and hides_lower(upper, (*rel, "")):
            yield from (("D", (*rel, name)) for name in image.listdir(rel) if not upper.lstat((*rel, name)))
