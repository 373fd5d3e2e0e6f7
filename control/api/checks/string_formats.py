"""Check the string formats of schemas.

Source: apiextensions-apiserver, validation/formats.go; kube-openapi, validation/strfmt.
"""

import datetime
import re
from collections.abc import Callable
from contextlib import suppress
from urllib.parse import SplitResult, urlsplit

from knarr.control.api.checks import names
from knarr.control.api.formats import times
from knarr.formats import patterns
from knarr.formats.units import parse_duration

UUID = "(?i)[0-9a-f]{8}-?[0-9a-f]{4}-?%s[0-9a-f]{3}-?%s[0-9a-f]{3}-?[0-9a-f]{12}"
BASE64 = "[A-Za-z0-9+/]"
COLOR = r"\s*(25[0-5]|2[0-4][0-9]|1[0-9][0-9]|[1-9]?[0-9])\s*"
HOST_CHAR = r"[0-9\p{S}\p{L}]"
HOSTNAME = rf"{HOST_CHAR}-?{HOST_CHAR}*|({HOST_CHAR}+(-+{HOST_CHAR}+)*\.)+\p{{L}}{{2,}}"
ATOM = r'[^\s()<>\[\]:;@\\,."]+'
MAILBOX = rf'({ATOM}(\.{ATOM})*|"[^"]+")@({ATOM}(\.{ATOM})*|\[.+\])'
HOUR_NS = 3600 * 10**9
DURATION_UNITS = {
    "ns|nano.*": 1,
    "us|µs|micro.*": 10**3,
    "ms|milli.*": 10**6,
    "s|sec.*": 10**9,
    "m|min.*": 60 * 10**9,
    "h|hr|hour.*": HOUR_NS,
    "d|day.*": 24 * HOUR_NS,
    "w|wk|week.*": 7 * 24 * HOUR_NS,
}
DURATION_MAX = 1024


def _parses(parse: Callable[[str], object]) -> Callable[[str], bool]:
    """Build a predicate from a parser that raises ValueError for invalid input."""

    def test(text: str) -> bool:
        try:
            parse(text)
        except ValueError:
            return False
        return True

    return test


def _matches(pattern: str) -> Callable[[str], bool]:
    return lambda text: patterns.has_match(patterns.regex(f"^(?:{pattern})$"), text)


def schema_duration(text: str) -> int:
    """Parse a duration such as ``1h30m`` or ``2 weeks 1d`` into nanoseconds. Raises ValueError if it is invalid."""
    text = text[:DURATION_MAX]
    with suppress(ValueError):
        return parse_duration(text)
    parts = [
        int(count) * factor
        for count, unit in re.findall(r"([0-9]++)\s*([a-zµ]+)", text.lower())
        for pattern, factor in DURATION_UNITS.items()
        if re.fullmatch(pattern, unit)
    ]
    if not parts:
        raise ValueError(f"unable to parse {text} as duration")
    return sum(parts)


def _is_hostname(text: str) -> bool:
    return len(text) <= 255 and max(map(len, text.split("."))) <= 63 and _matches(HOSTNAME)(text)


def _is_mac(text: str) -> bool:
    has_groups = _matches(r"\w\w(:\w\w)*|\w\w(-\w\w)*|\w{4}(\.\w{4})*")(text)
    return has_groups and _matches("(?i)[0-9a-f]{12}|[0-9a-f]{16}|[0-9a-f]{40}")(re.sub("[-:.]", "", text))


def _date(text: str) -> None:
    if datetime.date.fromisoformat(text).isoformat() != text:
        raise ValueError("not of the form 2006-01-02")


def parse_url(text: str) -> SplitResult:
    """Split a URL like ``urlsplit``, but raise ValueError for invalid characters, ports and escapes, as Go does."""
    parts = urlsplit(text)
    host = parts.netloc.rpartition("@")[2].rpartition("]")[2]
    if text.startswith(" ") or " " in host or not text.isprintable():
        raise ValueError("invalid character in URL")
    if host.partition(":")[2].strip("0123456789"):
        raise ValueError("invalid port after host")
    if re.search("%(?![0-9a-fA-F]{2})", parts.path):
        raise ValueError("invalid URL escape")
    return parts


def _without_zeros(text: str) -> str:
    """Strip leading zeros from the octets of an IPv4 address."""
    return re.sub(r"(?<![^.])0{1,9}(?=\d)", "", text)


def _uri(text: str) -> None:
    if not parse_url(text).scheme and not text.startswith("/") and text != "*":
        raise ValueError("neither absolute nor a path")


def _is_isbn10(text: str) -> bool:
    digits = re.sub(r"[\s-]", "", text)
    if not re.fullmatch("[0-9]{9}[0-9X]", digits):
        return False
    return sum(position * "0123456789X".index(digit) for position, digit in enumerate(digits, 1)) % 11 == 0


def _is_isbn13(text: str) -> bool:
    digits = re.sub(r"[\s-]", "", text)
    if not re.fullmatch("[0-9]{13}", digits):
        return False
    return (sum(map(int, digits[::2])) + 3 * sum(map(int, digits[1::2]))) % 10 == 0


def _is_card_number(text: str) -> bool:
    """Whether the digits have the length of a credit card number and a valid Luhn checksum."""
    digits = re.sub("[^0-9]", "", text)[::-1]
    if not 13 <= len(digits) <= 16:
        return False
    return (sum(map(int, digits[::2])) + sum(sum(divmod(2 * int(digit), 10)) for digit in digits[1::2])) % 10 == 0


FORMATS: dict[str, Callable[[str], bool]] = {
    "bsonobjectid": _matches("[0-9a-fA-F]{24}"),
    "byte": _matches(f"({BASE64}{{4}})*{BASE64}{{2}}(==|{BASE64}=|{BASE64}{{2}})"),
    "cidr": lambda text: not names.cidr(_without_zeros(text)),
    "creditcard": _is_card_number,
    "date": _parses(_date),
    "datetime": _parses(times.parse_rfc3339),
    "duration": _parses(schema_duration),
    "email": _matches(rf" *({MAILBOX}|.*<{MAILBOX}>) *(\(.*\))?"),
    "hexcolor": _matches("#?([0-9a-fA-F]{3}|[0-9a-fA-F]{6})"),
    "hostname": _is_hostname,
    "ipv4": lambda text: "." in text and names.parse_address(_without_zeros(text)) is not None,
    "ipv6": lambda text: ":" in text and names.parse_address(text) is not None,
    "isbn": lambda text: _is_isbn10(text) or _is_isbn13(text),
    "isbn10": _is_isbn10,
    "isbn13": _is_isbn13,
    "k8slongname": lambda text: not names.dns_subdomain(text),
    "k8sshortname": lambda text: not names.dns_label(text),
    "mac": _is_mac,
    "password": lambda text: True,
    "rgbcolor": _matches(rf"rgb\({COLOR},{COLOR},{COLOR}\)"),
    "ssn": _matches("[0-9]{3}[- ][0-9]{2}[- ][0-9]{4}"),
    "uri": _parses(_uri),
    "uuid": _matches(UUID % ("[0-9a-f]", "[0-9a-f]")),
    "uuid3": _matches(UUID % ("3", "[0-9a-f]")),
    "uuid4": _matches(UUID % ("4", "[89ab]")),
    "uuid5": _matches(UUID % ("5", "[89ab]")),
}


def has_format(text: str, format_: str) -> bool:
    """Whether ``text`` has this format. True for an unknown format."""
    test = FORMATS.get(format_.replace("-", ""))
    return test is None or test(text)
