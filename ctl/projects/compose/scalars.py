"""Converts the single values of a Compose file, such as sizes and durations, to their canonical form.

Each function raises ValueError for a value that cannot work. If Docker Compose refuses a value whose meaning is clear,
the function returns it with a warning instead.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Callable
from typing import NamedTuple
lazy from ipaddress import ip_address

from knarr.formats import units

REFUSED_BY_COMPOSE = "Docker Compose refuses this"
_HOURS = {"d": 24, "w": 7 * 24}
_PULL_POLICY = r"always|never|build|if_not_present|missing|refresh|daily|weekly|every_(\d+[wdhms])+"


class Warned(NamedTuple):
    """A converted value, and a warning about the way in which it was written."""

    value: object
    warning: str


class HostPath(str):
    """A path on the host, which may still be relative to the project's directory."""


def tolerate(value: object, remedy: str) -> Warned:
    """Accept a value that Docker Compose refuses, and tell the user how to make the file work with both programs."""
    return Warned(value, f"{REFUSED_BY_COMPOSE}: {remedy}")


def text(value: object) -> str:
    """Format a string, number or boolean as Go does."""
    if value is None:
        raise ValueError('the value is missing: write "" for an empty string')
    if isinstance(value, dict | list):
        raise ValueError("expected a string: quote it if it contains ': '")
    if isinstance(value, float):
        return _format_float(value)
    return str(value).lower() if isinstance(value, bool) else str(value)


def _format_float(value: float) -> str:
    """Format a float as Go does, with an exponent from 1e6 upward instead of Python's 1e16."""
    if not 1e6 <= abs(value) < 1e16:
        return {"inf": "+Inf", "-inf": "-Inf", "nan": "NaN"}.get(repr(value), repr(value).removesuffix(".0"))
    digits = repr(abs(value)).replace(".", "").rstrip("0")
    return f"{value:.{len(digits) - 1}e}"


def string(value: object) -> str | Warned:
    """Convert the value of a key for which Docker Compose accepts only strings."""
    return value if isinstance(value, str) else tolerate(text(value), "put the value in quotes")


def string_or_number(value: object) -> str | Warned:
    """Convert a value to a string. Warn if it is a boolean, which Docker Compose rejects for this key."""
    return string(value) if isinstance(value, bool) else text(value)


def string_or_flag(value: object) -> str | Warned:
    """Convert a value to a string. Warn if it is a number, which Docker Compose rejects for this key."""
    return text(value) if isinstance(value, bool) else string(value)


def flag(value: object) -> bool:
    """Convert a boolean, which may also be a word such as "yes"."""
    if (word := text(value).lower()) not in ("true", "yes", "y", "on", "false", "no", "n", "off"):
        raise ValueError(f"{value!r} is neither true nor false")
    return word in ("true", "yes", "y", "on")


def integer(value: object) -> int:
    """Convert an integer, which may be quoted."""
    if isinstance(value, float) and value.is_integer():
        return int(value)
    if not re.fullmatch(r"[-+]?[0-9]{1,19}", text(value)):
        raise ValueError(f"{value!r} is not an integer")
    return int(text(value))


def truncated(value: object) -> int:
    """Convert a number to an integer, dropping any fraction as Docker Compose does for some keys."""
    return int(value) if isinstance(value, float) and abs(value) < 1 << 63 else integer(value)


def count(value: object) -> int:
    """Convert an integer that must not be negative."""
    if (result := integer(value)) < 0:
        raise ValueError(f"{value!r} is negative: use 0 or more")
    return result


def between(lowest: int, highest: int) -> Callable[[object], int]:
    """Return a function that parses an integer and requires it to be between ``lowest`` and ``highest``, inclusive."""

    def convert(value: object) -> int:
        if not lowest <= (result := integer(value)) <= highest:
            raise ValueError(f"{value!r} is out of range: use a number from {lowest} to {highest}")
        return result

    return convert


def priority(value: object) -> int | Warned:
    """Convert the priority of a network, which Docker Compose accepts only as a plain number."""
    if isinstance(value, str):
        return tolerate(integer(value), "write a number without quotes or variables")
    return truncated(value)


def number(value: object) -> int | float:
    """Convert a decimal number that must not be negative."""
    if not re.fullmatch(r"\+?([0-9]{1,19}\.?[0-9]*|\.[0-9]+)([eE][-+]?[0-9]{1,2})?", text(value)):
        raise ValueError(f"{value!r} is not a number such as 1.5")
    return float(text(value))


def size(value: object) -> str:
    """Convert a size such as ``512m`` to bytes. A size of -1 means that there is no limit."""
    if isinstance(value, float):
        value = truncated(value)
    written = text(value).replace(" ", "")
    if written == "-1":
        return written
    return str(units.parse_size(f"0{written}" if written.startswith(".") else written))


def quoted_size(value: object) -> str | Warned:
    """Convert a size that Docker Compose accepts only as a string."""
    return size(value) if isinstance(value, str) else tolerate(size(value), "put the value in quotes")


def duration(value: object) -> str | Warned:
    """Convert a duration. In addition to Go's units, Compose has ``d`` for days and ``w`` for weeks."""
    in_hours = re.sub(
        r"(?<![0-9.])([0-9.]+)([dw])", lambda part: f"{number(part[1]) * _HOURS[part[2]]:f}h", text(value)
    )
    result = units.format_duration(units.parse_duration(in_hours))
    return result if isinstance(value, str) else tolerate(result, "add a unit, as in 0s")


def file_mode(value: object) -> str:
    """Convert the permissions of a secret or config to an octal string."""
    if isinstance(value, str) and not re.fullmatch("[0-7]{1,11}", value):
        raise ValueError(f"{value!r} is not an octal mode such as 0440")
    return f"0{int(value, 8) if isinstance(value, str) else count(value):o}"


def tmpfs_mode(value: object) -> int | Warned:
    """Convert the permissions of a tmpfs to a number."""
    mode = int(file_mode(value), 8)
    return tolerate(mode, f"write 0{mode:o} without quotes") if isinstance(value, str) else mode


def owner_id(value: object) -> str | Warned:
    """Convert the ``uid`` or ``gid`` of a secret or config."""
    return str(integer(value)) if isinstance(value, str) else string(integer(value))


def path(value: object) -> HostPath | Warned:
    """Mark a string as a path on the host."""
    return HostPath(value) if isinstance(value, str) else tolerate(HostPath(text(value)), "put the value in quotes")


def build_context(value: object) -> str | Warned:
    """Convert a build context. It is a directory, unless it is the address of a repository, image or service."""
    return text(value) if re.match(r"[\w-]+://|git@|github\.com/|service:", text(value)) else path(value)


def one_of(*words: str) -> Callable[[object], str]:
    """Return a function that accepts only these words."""

    def check(value: object) -> str:
        if value not in words:
            raise ValueError(f"{value!r} is not one of {', '.join(words)}")
        return str(value)

    return check


def restart_policy(value: object) -> str | Warned:
    """Check the value of ``restart``."""
    if text(value) == "false":
        return tolerate("no", 'write "no"')
    if not re.fullmatch(r"no|always|unless-stopped|on-failure(:[0-9]{1,9})?|", text(value)):
        raise ValueError(f"{value!r} is not one of no, always, unless-stopped, on-failure[:TIMES]")
    return text(value)


def pull_policy(value: object) -> str | Warned:
    """Validate ``pull_policy``, and normalize ``if_not_present`` to ``missing``."""
    if not re.search(_PULL_POLICY, text(value)):
        return tolerate(text(value), "use always, never, missing or build")
    return "missing" if value == "if_not_present" else text(value)


def container_name(value: object) -> str | Warned:
    """Check the name of a container as loosely as Docker Compose does. The engine checks the rest."""
    if not re.search(r"[a-zA-Z0-9][a-zA-Z0-9_.-]", text(value)):
        return tolerate(text(value), "use a name of at least two characters, or remove the key")
    return string(value)


def exposed_port(value: object) -> str | Warned:
    """Validate one port in a service's ``expose`` list."""
    if not re.fullmatch(r"[0-9]{1,5}(-[0-9]{1,5})?(/(tcp|udp|sctp))?", text(value), re.IGNORECASE):
        raise ValueError(f"invalid port {value!r}: write PORT[-PORT][/PROTOCOL]; 'ports' publishes one")
    return text(value)


def host_address(value: object) -> str | Warned:
    """Validate the host IP address of a published port."""
    if value == "":
        return tolerate("", "remove the empty address")
    try:
        ip_address(text(value))
    except ValueError:
        raise ValueError(f"{value!r} is not an IP address") from None
    return text(value)
