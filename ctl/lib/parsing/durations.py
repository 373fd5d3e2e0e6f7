"""Parses the durations and start times in flags. Pure, except for the clock."""

import re
import time
from contextlib import suppress

from knarr.ctl.lib.errors import CtlError
from knarr.formats import units


def parse_duration(text: str) -> float:
    """Seconds of a Go duration (``1h30m``, ``500ms``, ``0``). Raises CtlError for anything else."""
    try:
        return units.parse_duration(text) / 1e9
    except ValueError as err:
        raise CtlError(f'invalid duration "{text}": {err}') from err


def parse_since(text: str) -> float:
    """``--since`` as seconds since the epoch. It may be such a number, a duration before now (``42m``, ``1h30m``), or a
    time.

    A time without a zone is local. Raises CtlError.
    """
    from datetime import datetime

    if not text:
        return 0.0
    if re.fullmatch(r"\d+(\.\d+)?", text):
        return float(text)
    with suppress(ValueError):
        return time.time() - units.duration_s(text)
    try:
        parsed = datetime.fromisoformat(text.replace("Z", "+00:00"))
    except ValueError:
        raise CtlError(f'"{text}" is neither a time (2026-01-31T12:00:00Z) nor a duration (42m)') from None
    return parsed.timestamp()
