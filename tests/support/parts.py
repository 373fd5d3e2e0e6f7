"""Divides the tests between ``make test`` and ``make test-rest``, by their markers. Pure.

``make test`` is short and installs no system package. So it runs the unit tests and the tests marked ``quick``, except
for those that are marked ``slow`` or ``needs``.
"""

from collections.abc import Set
from pathlib import PurePath


def part_of(path: PurePath, markers: Set[str]) -> str:
    """The part, "quick" or "rest", of a test with these markers. The path of its file is relative to ``tests``."""
    if markers & {"slow", "needs"}:
        return "rest"
    return "quick" if path.parts[0] == "unit" or "quick" in markers else "rest"


def may_have(part: str, path: PurePath, source: str) -> bool:
    """Whether a test file can have a test of this part, judging by the markers that its text names."""
    if path.parts[0] == "unit":
        return part == "quick" or "mark.slow" in source or "mark.needs" in source
    return part == "rest" or "mark.quick" in source
