"""Converts YAML scalars to Python values, following Go's YAML library. Timestamps remain strings."""

import binascii
import math
import re
from typing import Any

from knarr.formats.yaml_reader.nodes import Dialect, Scalar

STANDARD_TAG = "tag:yaml.org,2002:"
"""The prefix of standard YAML tags, which documents abbreviate as ``!!``."""


def _spellings(words: str, value: Scalar) -> dict[str, Scalar]:
    return {spelling: value for word in words.split() for spelling in (word, word.title(), word.upper())}


WORD_BOOLEANS = _spellings("y yes on", True) | _spellings("n no off", False)
_CONSTANTS: dict[str, Scalar] = {
    "": None,
    **_spellings("~ null", None),
    **_spellings("true", True),
    **_spellings("false", False),
    **_spellings(".inf +.inf", math.inf),
    **_spellings("-.inf", -math.inf),
    **dict.fromkeys((".nan", ".NaN", ".NAN"), math.nan),
}
_INTEGER = re.compile(r"[-+]?(?:0[xX][0-9a-fA-F]+|0[oO][0-7]+|0[bB][01]+|(?P<octal>0[0-7]*)|[1-9][0-9]{0,19})")
_FLOAT = re.compile(r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?")
_TYPES = {"null": (type(None),), "bool": (bool,), "int": (int,), "float": (int, float)}


def resolve(text: str, dialect: Dialect) -> Scalar:
    """The value of a scalar that has neither quotes nor a tag."""
    if text in _CONSTANTS:
        return _CONSTANTS[text]
    if text[0] in "+-.0123456789":
        return _resolve_number(text)
    return WORD_BOOLEANS.get(text, text) if dialect.has_word_booleans else text


def resolve_tagged(text: str, tag: str, dialect: Dialect) -> Scalar:
    """The value of a scalar with a tag. Raises ValueError if it is not of that type."""
    name = tag.removeprefix(STANDARD_TAG)
    if name == "binary":
        return binascii.a2b_base64(text).decode(errors="replace")
    if name not in _TYPES:
        return text
    value = resolve(text, dialect)
    if type(value) not in _TYPES[name]:
        raise ValueError(f"it is not a !!{name}")
    return value


def key_text(value: Scalar) -> str:
    """Convert a non-null YAML key to a JSON key string."""
    if isinstance(value, bool):
        return str(value).lower()
    return f"{value:g}" if isinstance(value, float) else str(value)


def quote_as_go(dumper: Any) -> None:
    """Configure a PyYAML dumper class to quote strings such as "1e3", which Go would read as another type."""
    number = rf"[-+]?(?:0[xX][0-9a-fA-F_]+|0[oObB][0-7_]+)|{_FLOAT.pattern.replace('[0-9]', '[0-9_]')}"
    dumper.add_implicit_resolver(f"{STANDARD_TAG}bool", re.compile("[yYnN]$"), list("yYnN"))
    dumper.add_implicit_resolver(f"{STANDARD_TAG}float", re.compile(f"(?:{number})$"), list("-+.0123456789"))


def _resolve_number(text: str) -> Scalar:
    """Parse a number, or return the text unchanged if it is not one.

    Integers beyond 64 bits and invalid octals such as 089 become floats.
    """
    digits = text if text.startswith("._") else text.replace("_", "")
    if match := _INTEGER.fullmatch(digits):
        integer = int(digits, 8 if match["octal"] else 0)
        if -(1 << 63) <= integer < 1 << 64:
            return integer
    # A commit ID such as 123e4567 is too large for a float, and so stays a string.
    if _FLOAT.fullmatch(digits) and math.isfinite(number := float(digits)):
        return number
    return text
