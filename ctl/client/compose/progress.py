"""Progress messages and warnings of the commands that work on a Compose project."""

import sys
from collections.abc import Collection
from functools import cache

from ctl.lib.sanitize import printable


def report_progress(text: str) -> None:
    """Report progress on stderr. A single write keeps the lines of different threads from interleaving."""
    sys.stderr.write(f"{printable(text)}\n")
    sys.stderr.flush()


def warn_unsupported_keys(kind: str, name: str, keys: Collection[str]) -> None:
    """Warn once about the unsupported ``keys`` of a service or resource, if there are any."""
    if keys:
        _warn_once(f'{kind} "{name}": ctl compose ignores unsupported keys: {", ".join(keys)}')


@cache
def _warn_once(text: str) -> None:
    report_progress(f"Warning: {text}")
