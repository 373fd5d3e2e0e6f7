"""Parses durations and start times in command-line flags."""

import re
import time
from contextlib import suppress
lazy from datetime import datetime

from knarr.ctl.lib.errors import CtlError
from knarr.formats import units


def parse_duration(text: str) -> float:
    """Parse a Go duration such as ``1h30m`` into seconds. Raises CtlError."""
    try:
        return units.parse_duration(text) / 1e9
    except ValueError as err:
        raise CtlError(f'invalid duration "{text}": {err}') from err


def parse_since(text: str) -> float:
    """Parse ``--since`` into seconds since the epoch. Raises CtlError.

    The value may be a Unix timestamp, a duration before now such as ``42m``, or an ISO 8601 time, which defaults to the
    local time zone.
    """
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
