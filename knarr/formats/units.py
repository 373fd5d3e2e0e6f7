"""Parse and format whole numbers, Go-style durations and Docker-style sizes.

Kubernetes' quantities (``500m``, ``1Gi``) are in ``control/api/formats/quantity.py``.

This module is pure (it does no I/O).
"""

import re

_NANOS = {"ns": 1, "us": 10**3, "µs": 10**3, "μs": 10**3, "ms": 10**6, "s": 10**9, "m": 60 * 10**9, "h": 3600 * 10**9}
_DURATION_PART = r"(?<![\d.])(\d{1,1000}+\.?\d{0,1000}+|\.\d{1,1000}+)(ns|us|µs|μs|ms|s|m|h)"
_BYTES = {"": 1, "b": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}
INT64_MAX = (1 << 63) - 1


def is_number(text: str, maximum: int = INT64_MAX) -> bool:
    """Whether ``text`` is a whole number from 0 to ``maximum`` in ASCII digits, so that ``int(text)`` is safe.

    ``str.isdigit`` is no substitute, because ``int`` refuses digits such as "²", and more than 4,300 digits.
    """
    return text.isascii() and text.isdecimal() and len(text) <= 100 and int(text) <= maximum


def saturated_int(digits: str) -> int:
    """Convert any number of digits. As with Go's ``strconv.Atoi``, a number that is too large becomes INT64_MAX."""
    return min(int(digits.lstrip("0")[:20] or 0), INT64_MAX)


def parse_size(text: str) -> int:
    """Convert a size such as ``512m`` or ``1.5GiB`` to bytes. All units are powers of 1024. Raises ValueError."""
    match = re.fullmatch(r"(\d{1,1000}(?:\.\d{1,1000})?)([bkmgt]?)(?:i?b)?", text.lower(), re.ASCII)
    if not match:
        raise ValueError("a size such as 512m is expected")
    if (size := _multiply(match[1], _BYTES[match[2]])) > INT64_MAX:
        raise ValueError("a size must be below 8 EiB")
    return size


def parse_duration(text: str) -> int:
    """Convert a duration such as ``1m30s`` or ``-5s`` to nanoseconds. Raises ValueError."""
    body = text[1:] if text.startswith(("+", "-")) else text
    if body == "0":
        return 0
    parts = re.findall(_DURATION_PART, body, re.ASCII)
    if not parts or "".join(number + unit for number, unit in parts) != body:
        raise ValueError(f"{text!r} is not a duration: write numbers with units, as in 300ms, 90s, 1h30m")
    total = sum(_multiply(number, _NANOS[unit]) for number, unit in parts)
    if total > INT64_MAX + text.startswith("-"):
        raise ValueError(f"{text[:40]!r} is not a duration: it may be at most 2562047h")
    return -total if text.startswith("-") else total


def duration_s(text: str) -> float:
    """Convert a duration such as ``1m30s`` to seconds. Raises ValueError if it is invalid or negative."""
    if (nanos := parse_duration(text)) < 0:
        raise ValueError(f"{text} must not be negative")
    return nanos / 1e9


def _multiply(decimal: str, unit: int) -> int:
    """Multiply a decimal string by ``unit`` and round down. Floats are inexact, and ``fractions`` is slow to import."""
    whole, _, fraction = decimal.partition(".")
    return int(int(whole + fraction) * unit // 10 ** len(fraction))


def format_duration(nanos: int) -> str:
    """Format a duration as Go does, for example as ``1h0m0s``, ``1.5s`` or ``250ms``."""
    sign, rest = ("-", -nanos) if nanos < 0 else ("", nanos)
    if rest < 10**9:
        return sign + _below_second(rest)
    hours, rest = divmod(rest, _NANOS["h"])
    minutes, rest = divmod(rest, _NANOS["m"])
    if hours:
        head = f"{hours}h{minutes}m"
    elif minutes:
        head = f"{minutes}m"
    else:
        head = ""
    return f"{sign}{head}{_decimal(rest, 9)}s"


def format_duration_s(seconds: float, digits: int = 0) -> str:
    """Round a number of seconds to ``digits`` decimals, and format it like :func:`format_duration`."""
    return format_duration(round(seconds * 10**digits) * 10 ** (9 - digits))


def _below_second(nanos: int) -> str:
    for unit, digits in (("ms", 6), ("µs", 3), ("ns", 0)):
        if nanos >= 10**digits and nanos:
            return _decimal(nanos, digits) + unit
    return "0s"


def _decimal(value: int, digits: int) -> str:
    whole, part = divmod(value, 10**digits)
    fraction = str(part).zfill(digits).rstrip("0") if part else ""
    return f"{whole}.{fraction}" if fraction else str(whole)


def human_duration(seconds: float) -> str:
    """Format an approximate duration, such as "3 weeks". Source: HumanDuration in docker/go-units."""
    if seconds < 1:
        return "Less than a second"
    if seconds < 60:
        return "1 second" if int(seconds) == 1 else f"{int(seconds)} seconds"
    minutes = int(seconds // 60)
    hours = int(seconds / 3600 + 0.5)
    if minutes < 60:
        return "About a minute" if minutes == 1 else f"{minutes} minutes"
    if hours < 48:
        return "About an hour" if hours == 1 else f"{hours} hours"
    for limit, days, unit in ((14, 1, "days"), (60, 7, "weeks"), (730, 30, "months")):
        if hours < 24 * limit:
            return f"{hours // 24 // days} {unit}"
    return f"{int(seconds / 3600) // 24 // 365} years"


SIZE_UNITS = ("B", "kB", "MB", "GB", "TB", "PB", "EB")
BINARY_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB")


def human_size(size: float, precision: int = 4, *, binary: bool = False) -> str:
    """Format a byte count as docker/go-units does, for example ``12.5MB``, or ``1.944GiB`` if ``binary`` is true."""
    base, names = (1024, BINARY_UNITS) if binary else (1000, SIZE_UNITS)
    unit = 0
    while size >= base and unit < len(names) - 1:
        size = size / base
        unit = unit + 1
    return f"{size:.{precision}g}{names[unit]}"
