"""Formats times in UTC as RFC 3339. This module is pure (it does no I/O)."""

from datetime import datetime, timedelta
from functools import lru_cache


def format_time(seconds: int, nanos: int = 0, digits: int = 0) -> str:
    """Format a Unix time like ``2026-01-31T12:00:00Z``, with ``digits`` decimal places. Raises ValueError."""
    fraction = f".{nanos:09d}"[: digits + 1] if digits else ""
    return f"{_date_and_time(seconds)}{fraction}Z"


def docker_time(time_ns: int) -> str:
    """Format a time in Unix nanoseconds with nine decimal places. For 0, return Docker's value for an unset time."""
    return format_time(*divmod(time_ns, 10**9), digits=9) if time_ns else "0001-01-01T00:00:00Z"


@lru_cache(maxsize=256)
def _date_and_time(seconds: int) -> str:
    try:  # unlike strftime, isoformat always pads the year to four digits
        return (datetime(1970, 1, 1) + timedelta(seconds=seconds)).isoformat()
    except OverflowError as err:
        raise ValueError(f"{seconds} seconds since 1970 is outside the years 1 to 9999") from err
