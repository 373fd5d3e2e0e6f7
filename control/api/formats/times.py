"""Timestamps and ages in Kubernetes' formats: RFC 3339 in whole seconds or microseconds."""

import re
import time
from datetime import UTC, datetime, timedelta

from knarr.formats.rfc3339 import format_time
from knarr.protos.k8s.meta_v1_pb2 import MicroTime, Time

RFC3339 = re.compile(r"(\d{4})-(\d\d)-(\d\d)[Tt](\d\d):(\d\d):(\d\d)(?:\.(\d{1,9})\d*)?([Zz]|[+-]\d\d:\d\d)", re.ASCII)
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


class TimeError(ValueError):
    """The value is not a valid timestamp."""


def now() -> Time:
    """The current time, in whole seconds."""
    return Time(seconds=int(time.time()))


def now_micro() -> MicroTime:
    """The current time, in whole microseconds."""
    seconds, nanos = divmod(time.time_ns(), 10**9)
    return MicroTime(seconds=seconds, nanos=nanos // 1000 * 1000)


def is_zero(instant: Time | MicroTime) -> bool:
    """Return whether a timestamp is unset."""
    return not instant.seconds and not instant.nanos


def format_seconds(seconds: int) -> str:
    """Format a Unix time as RFC 3339, such as ``2026-01-31T12:00:00Z``."""
    return format_time(seconds)


def format_micros(seconds: int, nanos: int) -> str:
    """Format a Unix time as RFC 3339 with microseconds, such as ``2026-01-31T12:00:00.000000Z``."""
    return format_time(seconds, nanos, digits=6)


def parse_rfc3339(text: str) -> tuple[int, int]:
    """Parse an RFC 3339 timestamp into (seconds, nanoseconds) since 1970. Raises TimeError if it is invalid."""
    match = RFC3339.fullmatch(text)
    try:
        if match is None:
            raise ValueError
        year, month, day, hour, minute, second = (int(match[i]) for i in range(1, 7))
        instant = datetime(year, month, day, hour, minute, second, tzinfo=UTC) - _offset(match[8])
        return int((instant - EPOCH).total_seconds()), int((match[7] or "").ljust(9, "0"))
    except (ValueError, OverflowError) as err:
        raise TimeError(f"{text!r} is not a time: write RFC 3339, as in 2026-01-31T12:00:00Z") from err


def _offset(zone: str) -> timedelta:
    if zone in "Zz":
        return timedelta(0)
    hours = int(zone[1:3])
    minutes = int(zone[4:6])
    if hours > 23 or minutes > 59:
        raise ValueError(zone)
    return timedelta(hours=hours, minutes=minutes) * (-1 if zone[0] == "-" else 1)


def seconds_since(instant: Time | MicroTime, at: float | None = None) -> float:
    """Return the number of seconds since ``instant``, or 0 if the timestamp is unset."""
    if is_zero(instant):
        return 0.0
    return (time.time() if at is None else at) - instant.seconds - instant.nanos / 1e9


def human_duration(seconds: float) -> str:
    """Format a duration like kubectl's AGE column, such as ``45s``, ``3m20s`` or ``2d3h``.

    The thresholds are those of HumanDuration in apimachinery's util/duration.
    """
    total = int(seconds)
    if total < -1:
        return "<invalid>"
    total = max(total, 0)
    minutes = total // 60
    hours = total // 3600
    days = total // 86400
    if total < 120:
        return f"{total}s"
    if minutes < 10:
        return _two_units(minutes, "m", total % 60, "s")
    if minutes < 180:
        return f"{minutes}m"
    if hours < 8:
        return _two_units(hours, "h", minutes % 60, "m")
    if hours < 48:
        return f"{hours}h"
    if hours < 192:
        return _two_units(days, "d", hours % 24, "h")
    if days < 730:
        return f"{days}d"
    if days < 2920:
        return _two_units(days // 365, "y", days % 365, "d")
    return f"{days // 365}y"


def _two_units(big: int, big_unit: str, small: int, small_unit: str) -> str:
    return f"{big}{big_unit}{small}{small_unit}" if small else f"{big}{big_unit}"
