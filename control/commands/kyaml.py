"""Prints KYAML (``-o kyaml``), a flow-style subset of YAML: all strings are quoted, and indentation is not
significant.

This module is pure (it does no I/O).
"""

import json
import re

from knarr.control.commands.yaml_output import is_plain

KEY = re.compile(r"[A-Za-z_][\w./-]*", re.ASCII)
STEP = "  "


def dump(document: object) -> str:
    """Format a document like ``kubectl -o kyaml``."""
    return f"---\n{_value(document, '')}\n"


def _value(value: object, indent: str) -> str:
    """Format a value as KYAML. ``indent`` is the indentation of the line on which the value starts."""
    if isinstance(value, dict):
        lines = [f"{indent}{STEP}{_key(key)}: {_value(value[key], indent + STEP)},\n" for key in sorted(value)]
        return f"{{\n{''.join(lines)}{indent}}}" if lines else "{}"
    if isinstance(value, list):
        return _list(value, indent)
    if isinstance(value, str):
        return _text(value, indent)
    return json.dumps(value)


def _list(items: list[object], indent: str) -> str:
    """Format a list. Each object starts on the line where the previous one ends."""
    if items and all(isinstance(item, dict | list) and item for item in items):
        return f"[{', '.join(_value(item, indent) for item in items)}]"
    lines = [f"{indent}{STEP}{_value(item, indent + STEP)},\n" for item in items]
    return f"[\n{''.join(lines)}{indent}]" if lines else "[]"


def _key(key: str) -> str:
    return key if KEY.fullmatch(key) and is_plain(key) else _quote(key)


def _text(text: str, indent: str) -> str:
    """Quote a string. A multi-line string is folded, with a backslash at the end of each line."""
    if "\n" not in text:
        return _quote(text)
    lines = [_quote(line)[1:-1] for line in re.findall(r"[^\n]*\n|[^\n]+$", text)]
    folded = [f"{indent}{STEP}\\{line}" if line[0].isspace() else f"{indent}{STEP} {line}" for line in lines]
    return '"\\\n' + "".join(f"{line}\\\n" for line in folded) + f'{indent}{STEP}"'


def _quote(text: str) -> str:
    return json.dumps(text, ensure_ascii=False).replace("\\t", "\t")
