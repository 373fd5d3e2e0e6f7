"""Parse semantic versions, such as ``1.2.3-rc.1``, into lists that sort in version order. Source: semver.org.

This module is pure (it does no I/O).
"""

import re
from typing import Any

VERSION = re.compile(r"(\d+)\.(\d+)\.(\d+)(?:-([0-9A-Za-z.-]+))?(?:\+[0-9A-Za-z.-]+)?", re.ASCII)


def parse(text: str) -> list[Any]:
    """Parse a semantic version into a list that can be used as a sort key. Raises ValueError if it is invalid."""
    match = VERSION.fullmatch(text)
    if match is None:
        raise ValueError(f"{text!r} is not a semantic version such as 1.2.3")
    prerelease = [
        [0, int(part), ""] if part.isdigit() else [1, 0, part] for part in (match[4] or "").split(".") if part
    ]
    return [*(int(match[number]) for number in (1, 2, 3)), 0 if prerelease else 1, prerelease]
