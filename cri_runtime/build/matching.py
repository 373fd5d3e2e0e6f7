"""Match paths in a tree against the globs of COPY and the patterns of ``--exclude``. Pure.

Source: Go's ``filepath.Match``, component by component. In patterns of ``--exclude``, ``**`` spans directories.
"""

import re
from collections.abc import Iterable
from functools import lru_cache

from knarr.cri_runtime.build.expansion import glob_regex
from knarr.cri_runtime.images.layers.tree import Rel, split


def has_glob(text: str) -> bool:
    """Whether ``text`` has wildcards."""
    return any(char in text for char in "*?[")


@lru_cache(512)
def _component(pattern: str) -> re.Pattern[str]:
    return re.compile(glob_regex(pattern, "[^/]*", "[^/]") + r"\Z", re.DOTALL)


def matches_name(pattern: str, name: str) -> bool:
    """Whether one path component matches one pattern component."""
    return _component(pattern).match(name) is not None


def is_excluded(rel: Rel, patterns: Iterable[str]) -> bool:
    """Whether patterns exclude a path or one of its parents. The last match wins; ``!`` re-includes."""
    verdict = False
    for pattern in patterns:
        names = split(pattern.removeprefix("!"))
        if names and names[0].startswith("**") and names[0] != "**":
            names = ("**", names[0][1:], *names[1:])  # "**.txt" matches at any depth too
        if any(_matches(names, rel[:depth]) for depth in range(1, len(rel) + 1)):
            verdict = not pattern.startswith("!")
    return verdict


def _matches(pattern: Rel, rel: Rel) -> bool:
    if not pattern:
        return not rel
    if pattern == ("**",):
        return bool(rel)  # "a/**" does not match "a" itself
    if pattern[0] == "**":
        return any(_matches(pattern[1:], rel[at:]) for at in range(len(rel) + 1))
    return bool(rel) and matches_name(pattern[0], rel[0]) and _matches(pattern[1:], rel[1:])
