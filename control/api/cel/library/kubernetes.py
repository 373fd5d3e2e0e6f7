"""Quantities, semantic versions and named formats. Source: Kubernetes' libraries of the same names."""

import math
import operator
import re
from collections.abc import Callable
from dataclasses import dataclass, field
from fractions import Fraction
from typing import Any

from knarr.control.api.cel.budget import spend
from knarr.control.api.cel.library.addresses import url
from knarr.control.api.cel.overloads import define, defines, scan, succeeds
from knarr.control.api.cel.values import INT_MAX, INT_MIN, NONE, Optional, value_class
from knarr.control.api.checks import names
from knarr.control.api.checks.string_formats import has_format
from knarr.control.api.formats import quantity, semver

TEXT_MAX = 1000
"""The maximum length of a quantity or version. Longer input would be slow to parse."""
MALFORMED_VERSION = re.compile(r"^(?:[^+]*\.|[^+-]*-)?0\d+(?:[.+]|$)|^[\d.]*\b0\d+-|\.(?:[.+]|$)|^[\d.]*-\.|\+\.")
"""Matches a version that contains an empty part or a number with a leading zero."""


@value_class("kubernetes.Quantity")
@dataclass(frozen=True, order=True)
class Quantity:
    """The value of a string such as ``1.5Gi``."""

    value: Fraction
    has_fraction: bool = field(default=False, compare=False)
    """Whether the quantity was written as a fraction, like ``1.0`` or ``1000m``. If so, ``isInteger()`` is false."""


@value_class("kubernetes.Semver")
@dataclass(frozen=True, order=True)
class Version:
    """A semantic version. ``order`` is a sort key that starts with the major, minor and patch numbers."""

    order: tuple[Any, ...]


@value_class("kubernetes.NamedFormat")
@dataclass(frozen=True)
class Format:
    """A named string format. ``check`` returns the validation errors of a string."""

    check: Callable[[str], list[str]]


def _check_length(text: str) -> str:
    if len(text) > TEXT_MAX:
        raise ValueError(f"a quantity or version has at most {TEXT_MAX} characters")
    return text


for name in ("Quantity", "Semver"):
    define(f"kubernetes.{name}:isLessThan(kubernetes.{name}) bool", operator.lt)
    define(f"kubernetes.{name}:isGreaterThan(kubernetes.{name}) bool", operator.gt)
    define(f"kubernetes.{name}:compareTo(kubernetes.{name}) int", lambda one, other: (one > other) - (one < other))

# -- quantities --------------------------------------------------------------------------------------------------


@defines("quantity(string) kubernetes.Quantity", cost=scan)
def quantity_of(text: str) -> Quantity:
    """Parse a quantity."""
    try:
        return Quantity(quantity.parse_uncapped(_check_length(text)), quantity.has_decimal_places(text))
    except quantity.QuantityError:
        raise ValueError(quantity.kubernetes_error(text)) from None


@defines("kubernetes.Quantity:asInteger() int")
def _as_integer(amount: Quantity) -> int:
    if amount.has_fraction or amount.value.denominator != 1 or not INT_MIN <= amount.value <= INT_MAX:
        raise ValueError("cannot convert value to integer")
    return int(amount.value)


@defines("kubernetes.Quantity:sign() int", "sign(kubernetes.Quantity) int")
def _sign(amount: Quantity) -> int:
    return (amount.value > 0) - (amount.value < 0)


@defines("kubernetes.Quantity:asApproximateFloat() double")
def _as_float(amount: Quantity) -> float:
    try:
        return float(amount.value)
    except OverflowError:
        return math.inf * _sign(amount)


define("isQuantity(string) bool", succeeds(quantity_of), scan)
define("kubernetes.Quantity:isInteger() bool", succeeds(_as_integer))
for name, sign in (("add", 1), ("sub", -1)):
    for operand in ("kubernetes.Quantity", "int"):
        define(
            f"kubernetes.Quantity:{name}({operand}) kubernetes.Quantity",
            lambda one, other, sign=sign: Quantity(one.value + sign * getattr(other, "value", other)),
        )

# -- versions ----------------------------------------------------------------------------------------------------


def version_of(text: str) -> Version:
    """Parse a version. Leading zeros are allowed."""
    *numbers, prerelease = semver.parse(_check_length(text))
    return Version((*numbers, tuple(map(tuple, prerelease))))


@defines("semver(string[, bool]) kubernetes.Semver", cost=scan)
def _semver(text: str, normalize: bool = False) -> Version:
    if normalize:
        parts = text.removeprefix("v").split(".", 2)
        text = ".".join([*(re.sub(r"^0+(?=\d)", "", part) for part in parts), "0", "0"][:3])
    version = version_of(text)
    if MALFORMED_VERSION.search(text):
        raise ValueError(f"the version {text!r} has an empty part, or a number with a leading zero")
    return version


define("isSemver(string[, bool]) bool", succeeds(_semver), scan)
for index, name in enumerate(("major", "minor", "patch")):
    define(f"kubernetes.Semver:{name}() int", lambda version, index=index: version.order[index])

# -- formats -----------------------------------------------------------------------------------------------------


def _prefix(check: Callable[[str], list[str]]) -> Format:
    """Turn a name check into a format for name prefixes, which may also end in a dash."""
    return Format(lambda text: check(f"{text[:-2]}a" if len(text) > 1 and text.endswith("-") else text))


def _schema_format(name: str, error: str) -> Format:
    return Format(lambda text: [] if has_format(text, name) else [error])


_NAMES = {"dns1123Label": names.dns_label, "dns1123Subdomain": names.dns_subdomain, "dns1035Label": names.dns_1035}
FORMATS = {
    **{name: Format(check) for name, check in _NAMES.items()},
    **{f"{name}Prefix": _prefix(check) for name, check in _NAMES.items()},
    "qualifiedName": Format(names.qualified),
    "labelValue": Format(names.label_value),
    "uri": Format(lambda text: [] if succeeds(url)(text) else [f'parse "{text}": invalid URI for request']),
    "uuid": _schema_format("uuid", "does not match the UUID format"),
    "byte": _schema_format("byte", "invalid base64"),
    "date": _schema_format("date", "invalid date"),
    "datetime": _schema_format("datetime", "invalid datetime"),
}


@defines("kubernetes.NamedFormat:validate(string) optional_type<list<string>>", cost=lambda _, length: scan(length))
def _validate(format_: Format, text: str) -> Optional:
    spend(len(text) // 2)
    return Optional(errors) if (errors := format_.check(text)) else NONE


@defines("format.named(string) optional_type<kubernetes.NamedFormat>")
def _find_format(name: str) -> Optional:
    return Optional(FORMATS[name]) if name in FORMATS else NONE


for name, format_ in FORMATS.items():
    define(f"format.{name}() kubernetes.NamedFormat", lambda format_=format_: format_)
