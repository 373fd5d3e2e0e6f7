"""Timestamps and durations. Source: cel-spec, "Language Definition", Date/Time Functions."""

import re
from collections.abc import Callable
from contextlib import suppress
from datetime import UTC, datetime, timedelta, timezone, tzinfo

from knarr.control.api.cel.library.standard import quotient
from knarr.control.api.cel.overloads import define, defines
from knarr.control.api.cel.values import SECOND, Duration, Timestamp
from knarr.control.api.formats import cron, times
from knarr.formats.units import parse_duration

TEXT_MAX = 1000
"""The maximum length of a timestamp or duration. Longer input would be slow to parse."""
PARTS: dict[str, Callable[[datetime], int]] = {
    "FullYear": lambda at: at.year,
    "Month": lambda at: at.month - 1,
    "Date": lambda at: at.day,
    "DayOfMonth": lambda at: at.day - 1,
    "DayOfWeek": lambda at: at.isoweekday() % 7,
    "DayOfYear": lambda at: at.timetuple().tm_yday - 1,
    "Hours": lambda at: at.hour,
    "Minutes": lambda at: at.minute,
    "Seconds": lambda at: at.second,
    "Milliseconds": lambda at: at.microsecond // 1000,
}
UNITS = {"Hours": 3600 * SECOND, "Minutes": 60 * SECOND, "Seconds": SECOND, "Milliseconds": SECOND // 1000}


@defines("timestamp(string) timestamp")
def timestamp(text: str) -> Timestamp:
    """Parse an RFC 3339 timestamp."""
    try:
        seconds, nanos = times.parse_rfc3339(text[:TEXT_MAX])
    except times.TimeError:
        raise ValueError("type conversion error from 'string' to 'google.protobuf.Timestamp'") from None
    return Timestamp(seconds * SECOND + nanos)


@defines("duration(string) duration")
def duration(text: str) -> Duration:
    """Parse a duration such as ``1h30m``."""
    if len(text) <= TEXT_MAX:
        with suppress(ValueError):
            return Duration(parse_duration(text))
    raise ValueError("type conversion error from 'string' to 'google.protobuf.Duration'")


def _seconds_text(nanos: int) -> str:
    return f"{nanos // SECOND}.{nanos % SECOND:09}".rstrip("0").rstrip(".")


@defines("string(timestamp) string")
def timestamp_text(at: Timestamp) -> str:
    """Format a timestamp as RFC 3339, such as ``2026-01-31T12:00:00.5Z``."""
    seconds, nanos = divmod(at.nanos, SECOND)
    return f"{times.format_seconds(seconds)[:-1]}{_seconds_text(nanos)[1:]}Z"


@defines("string(duration) string")
def duration_text(span: Duration) -> str:
    """Format a duration in seconds, such as ``90.5s``."""
    sign = "-" if span.nanos < 0 else ""
    return f"{sign}{_seconds_text(abs(span.nanos))}s"


def _zone(name: str) -> tzinfo:
    """The time zone of a name such as ``Europe/Oslo``, or of an offset such as ``-08:00``."""
    try:
        if offset := re.fullmatch(r"([+-]?)(\d\d?):(\d\d)", name):
            return timezone(timedelta(hours=int(offset[2]), minutes=int(offset[3])) * int(f"{offset[1]}1"))
        return UTC if name in ("", "UTC") else cron.zone_of(name)
    except ValueError:
        raise ValueError(f"unknown time zone {name}") from None


def _part(read: Callable[[datetime], int]) -> Callable[..., int]:
    def part(at: Timestamp, zone: str = "") -> int:
        try:
            return read((times.EPOCH + timedelta(microseconds=at.nanos // 1000)).astimezone(_zone(zone)))
        except OverflowError:
            raise ValueError("timestamp overflow") from None

    return part


for name, read in PARTS.items():
    define(f"timestamp:get{name}([string]) int", _part(read))
for name, unit in UNITS.items():
    define(f"duration:get{name}() int", lambda span, unit=unit: quotient(span.nanos, unit))
define("timestamp(int) timestamp", lambda seconds: Timestamp(seconds * SECOND))
define("int(timestamp) int", lambda at: at.nanos // SECOND)
define("int(duration) int", lambda span: span.nanos)
define("_+_(timestamp, duration) timestamp", lambda one, other: Timestamp(one.nanos + other.nanos))
define("_+_(duration, timestamp) timestamp", lambda one, other: Timestamp(one.nanos + other.nanos))
define("_+_(duration, duration) duration", lambda one, other: Duration(one.nanos + other.nanos))
define("_-_(timestamp, duration) timestamp", lambda one, other: Timestamp(one.nanos - other.nanos))
define("_-_(timestamp, timestamp) duration", lambda one, other: Duration(one.nanos - other.nanos))
define("_-_(duration, duration) duration", lambda one, other: Duration(one.nanos - other.nanos))
