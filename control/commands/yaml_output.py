"""Prints YAML like kubectl. This is a separate module so that only commands that print YAML load the library."""

import re
from collections.abc import Iterable
from functools import cmp_to_key
from io import StringIO
from typing import Any

import yaml

from knarr.formats.units import saturated_int

BOOLEANS = ("y", "Y", "n", "N")
"""Strings that YAML 1.1 reads as booleans, although PyYAML does not. They must be quoted."""


class _Dumper(getattr(yaml, "CSafeDumper", yaml.SafeDumper)):  # type: ignore[misc]
    """YAML as kubectl writes it: sorted keys, multi-line strings as blocks, ambiguous strings in double quotes."""


def is_plain(text: str) -> bool:
    """Return whether YAML would read the unquoted text as a string, rather than as a number or another type."""
    kind = _Dumper(StringIO()).resolve(yaml.ScalarNode, text, (True, False))
    return kind == "tag:yaml.org,2002:str" and text not in BOOLEANS


def _represent_text(dumper: _Dumper, text: str) -> Any:
    is_text = dumper.resolve(yaml.ScalarNode, text, (True, False)) == "tag:yaml.org,2002:str"
    if "\n" in text:
        style = "|"
    elif is_text and text not in BOOLEANS:
        style = None
    else:
        style = '"'
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


def _represent_object(dumper: _Dumper, data: dict[str, Any]) -> Any:
    return dumper.represent_mapping("tag:yaml.org,2002:map", [(key, data[key]) for key in sort_keys(data)])


def sort_keys(keys: Iterable[str]) -> list[str]:
    """Sort keys like kubectl, which compares embedded numbers by value, so that ``a10`` comes after ``a2``."""
    keys = sorted(map(str, keys))
    return keys if all(map(str.isalpha, keys)) else sorted(keys, key=cmp_to_key(_compare))


def _compare(one: str, other: str) -> int:
    """Compare two keys, returning a negative number if ``one`` sorts first. Digits and punctuation precede letters."""
    at = next((i for i, (a, b) in enumerate(zip(one, other, strict=False)) if a != b), None)
    if at is None:
        return len(one) - len(other)
    a, b = one[at], other[at]
    if a.isalpha() and b.isalpha():
        return ord(a) - ord(b)
    if a.isalpha() or b.isalpha():
        return -1 if b.isalpha() else 1
    prefix = _digits(one[:at][::-1])[::-1].lstrip("0") and "1" if "0" in (a, b) else ""
    one_digits, other_digits = _digits(one[at:]), _digits(other[at:])
    return (
        saturated_int(prefix + one_digits) - saturated_int(prefix + other_digits)
        or len(one_digits) - len(other_digits)
        or ord(a) - ord(b)
    )


def _digits(text: str) -> str:
    """The digits at the beginning of ``text``."""
    return text[: len(text) - len(text.lstrip("0123456789"))]


def _resolve_as_go() -> None:
    """Decide which strings need quotes by the rules of kubectl's YAML library."""
    dropped_tags = [f"tag:yaml.org,2002:{tag}" for tag in ("value", "merge", "yaml")]  # =, << and * are plain text
    _Dumper.yaml_implicit_resolvers = {
        first: [pair for pair in pairs if pair[0] not in dropped_tags]
        for first, pairs in _Dumper.yaml_implicit_resolvers.items()
    }
    number = (
        r"(\.[0-9_]+|[0-9][0-9_]*(\.[0-9_]*)?)([eE][-+]?[0-9]+)?|0[oO][0-7_]+|0X[0-9a-fA-F_]+|0B[01_]+"
        r"|[0-9][0-9_]*(:[0-5]?[0-9])+(\.[0-9_]*)?"
    )
    _Dumper.add_implicit_resolver("tag:yaml.org,2002:float", re.compile(f"^[-+]?({number})$"), list("-+.0123456789"))
    _Dumper.add_implicit_resolver(
        "tag:yaml.org,2002:timestamp", re.compile(r"^[0-9]{4}-[0-9]{1,2}-[0-9]{1,2}$"), list("0123456789")
    )


_Dumper.add_representer(str, _represent_text)
_Dumper.add_representer(dict, _represent_object)
_resolve_as_go()


def dump(document: dict[str, Any]) -> str:
    """Format a document like ``kubectl -o yaml``."""
    text: str = yaml.dump(document, Dumper=_Dumper, allow_unicode=True, default_flow_style=False)
    return text.removesuffix("...\n") if text.endswith("\n...\n") else text  # after text that ends in empty lines
