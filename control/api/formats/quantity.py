"""Quantities: ``500m``, ``1.5Gi``, ``12e6``. Values are exact fractions; text is Kubernetes' canonical form.

The canonical form keeps the notation (decimal SI, binary SI or exponent) and the value. It has no fraction, and uses
the largest suffix that allows this: ``1.5`` is ``1500m``, ``1024Ki`` is ``1Mi``. Source: apimachinery, api/resource.
"""

import math
import re
from collections.abc import Mapping
from fractions import Fraction
from functools import lru_cache
from typing import Protocol

SYNTAX = re.compile(r"([+-]?)(\d{1,1000}(?:\.\d{0,1000})?|\.\d{1,1000})([numkMGTPE]|[KMGTPE]i|[eE][+-]?\d{1,1000})?")
GO_PATTERN = "^([+-]?[0-9.]+)([eEinumkKMGTP]*[-+]?[0-9]*)$"
DECIMAL = {"n": -9, "u": -6, "m": -3, "": 0, "k": 3, "M": 6, "G": 9, "T": 12, "P": 15, "E": 18}
BINARY = {"": 0, "Ki": 10, "Mi": 20, "Gi": 30, "Ti": 40, "Pi": 50, "Ei": 60}
MAX = Fraction(2**63 - 1)
NANO = Fraction(1, 10**9)
CACHE_SIZE = 2048
"""The number of cached quantities. The objects of a cluster reuse the same few values."""


class QuantityError(ValueError):
    """The value is not a valid quantity."""


class QuantityLike(Protocol):
    """The interface of the protobuf Quantity message."""

    string: str


def parse(value: str | int | float) -> Fraction:
    """Parse a quantity into a fraction, or raise QuantityError.

    The magnitude is rounded up to nine decimal places and capped at 2**63-1.
    """
    return _split(value)[0]


def kubernetes_error(text: str) -> str:
    """Kubernetes' message for text that is not a quantity."""
    if len(text) <= 100 and re.fullmatch(GO_PATTERN, text):
        return "unable to parse quantity's suffix"
    return f"quantities must match the regular expression '{GO_PATTERN}'"


def has_decimal_places(text: str) -> bool:
    """Return whether a quantity still has decimal places after applying its decimal suffix.

    ``1.5Gi`` does, but ``1.5G`` does not.
    """
    match = SYNTAX.fullmatch(text)
    if match is None:
        return False
    suffix = match[3] or ""
    exponent = int(suffix[1:]) if suffix[-1:].isdigit() else DECIMAL.get(suffix, 0)
    return len(match[2].partition(".")[2]) > exponent


def parse_uncapped(text: str) -> Fraction:
    """Parse a quantity without capping it at 2**63-1, unless it has a binary suffix. Raises QuantityError."""
    value, notation = _read(text)
    return parse(text) if notation == "binary" else value


def milli(value: str | int | float) -> int:
    """Return a quantity in thousandths, such as millicores, rounded up. Raises QuantityError."""
    return math.ceil(parse(value) * 1000)


def ceil_value(value: str | int | float) -> int:
    """Return a quantity rounded up to an integer, such as a number of bytes. Raises QuantityError."""
    return math.ceil(parse(value))


@lru_cache(CACHE_SIZE, typed=True)
def canonical(value: str | int | float) -> str:
    """The canonical text of a quantity given as text or number. Raises QuantityError."""
    return format_value(*_split(value))


def format_value(value: Fraction | int, notation: str = "decimal") -> str:
    """Format a quantity in "decimal", "binary" or "exponent" notation.

    Binary notation is used only for whole numbers with a magnitude of at least 1024.
    """
    exact = Fraction(value)
    if exact == 0:
        return "0"
    if notation == "binary" and abs(exact) >= 1024 and exact.denominator == 1:
        return _format_binary(int(exact))
    return _format_decimal(exact, notation)


def format_milli(value: int) -> str:
    """Format a number of thousandths as a quantity. For example, 1500 becomes ``1500m`` and 2000 becomes ``2``."""
    return format_value(Fraction(value, 1000))


def resource_value(resources: Mapping[str, QuantityLike], name: str) -> Fraction:
    """The value of one entry of a resource list (requests, limits, capacity), 0 when absent."""
    return parse(resources[name].string or "0") if name in resources else Fraction(0)


@lru_cache(CACHE_SIZE, typed=True)
def _split(value: str | int | float) -> tuple[Fraction, str]:
    exact, notation = _read(value if isinstance(value, str) else repr(value))
    return max(-MAX, min(exact, MAX)), notation


def _read(text: str) -> tuple[Fraction, str]:
    match = SYNTAX.fullmatch(text)
    if match is None:
        raise QuantityError(f"{text!r} is not a quantity: write a number with an optional suffix, as in 500m, 2, 1.5Gi")
    sign = match[1]
    number = match[2]
    suffix = match[3] or ""
    scale, notation = _scale(suffix)
    exact = math.ceil(Fraction(number) * scale / NANO) * NANO
    return (-exact if sign == "-" else exact), notation


def _scale(suffix: str) -> tuple[Fraction, str]:
    if suffix in DECIMAL:
        return Fraction(10) ** DECIMAL[suffix], "decimal"
    if suffix in BINARY:
        return Fraction(2) ** BINARY[suffix], "binary"
    # Beyond these bounds every value is capped, or rounded to one nano. Without them 1e999999999 would take too long.
    return Fraction(10) ** max(-40, min(40, int(suffix[1:]))), "exponent"


def _format_binary(value: int) -> str:
    shift = 0
    while value % 1024 == 0 and shift < 60:
        value = value // 1024
        shift = shift + 10
    return f"{value}{next(suffix for suffix, bits in BINARY.items() if bits == shift)}"


def _format_decimal(value: Fraction, notation: str) -> str:
    exponent = -9
    mantissa = int(value / NANO)
    while mantissa % 1000 == 0:
        mantissa = mantissa // 1000
        exponent = exponent + 3
    if notation == "exponent":
        return f"{mantissa}e{exponent}" if exponent else str(mantissa)
    return f"{mantissa}{next(suffix for suffix, power in DECIMAL.items() if power == exponent)}"
