"""Finds the files that match a pattern, as Go's ``filepath.Glob`` does."""

import os
from contextlib import suppress
from pathlib import Path

from knarr.formats import wildcards


def glob(pattern: str, directory: Path = Path()) -> list[Path]:
    """Return the matching paths in sorted order. A relative pattern is looked up in ``directory``.

    Unlike in a shell, a wildcard also matches a leading dot. Directories that cannot be read are skipped.
    """
    paths = [directory]
    for part in Path(pattern).parts:
        parents, paths = paths, []
        for parent in parents:
            if not wildcards.has_glob(part) and "\\" not in part:
                paths.append(parent / part)
                continue
            with suppress(OSError, ValueError):
                paths += sorted(path for path in parent.iterdir() if wildcards.matches(part, path.name))
    return [*filter(os.path.lexists, paths)]
