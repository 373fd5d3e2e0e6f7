"""Parses the text of a Go template into nested blocks, whose actions are lists of tokens. Pure."""

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from knarr.ctl.lib.errors import fail

LITERAL = r""""(?:[^"\\]|\\.)*"|`[^`]*`|'(?:[^'\\]|\\.)+'"""
ACTION = re.compile(rf"\{{\{{(-\s)?(?:/\*.*?\*/|((?:{LITERAL}|[^\"`'])*?))(\s-)?\}}\}}", re.DOTALL)
TOKEN = re.compile(rf"{LITERAL}|\)[\w.]*|:=|[\w.+\-$]+|\S")
"""A closing parenthesis and the fields after it are one token: ``).B``."""
BLOCKS = ("if", "range", "with", "define", "block")


class Action(NamedTuple):
    """``{{keyword tokens}}body{{else}}otherwise{{end}}``. A plain pipeline has no keyword."""

    keyword: str
    tokens: Sequence[str]
    body: "Nodes" = ()
    otherwise: "Nodes" = ()


Nodes = Sequence[str | Action]


def parse(template: str) -> Nodes:
    """The texts and actions of a template. Raises CtlError."""
    nodes, end = _parse_nodes(_split(template))
    if end:
        fail(f"template: {{{{{end[0]}}}}} is not expected")
    return nodes


def _split(template: str) -> Iterator[str | list[str]]:
    """The texts, with ``{{-`` and ``-}}`` applied, and the tokens of each action but comments."""
    at = 0
    trims = False
    while True:
        start = template.find("{{", at)
        text = template[at:] if start < 0 else template[at:start]
        text = text.lstrip(" \t\r\n") if trims else text
        if start < 0:
            yield text
            return
        match = ACTION.match(template, start) or fail(f"template: {template[start:]}: the action is not closed")
        yield text.rstrip(" \t\r\n") if match[1] else text
        if match[2] is not None:
            yield TOKEN.findall(match[2]) or fail("template: an action is empty")
        at = match.end()
        trims = bool(match[3])


def _parse_nodes(parts: Iterator[str | list[str]]) -> tuple[Nodes, list[str]]:
    """The nodes up to ``{{else}}`` or ``{{end}}``, and the tokens of that action; none at the end of the template."""
    nodes: list[str | Action] = []
    for part in parts:
        if isinstance(part, str):
            nodes.append(part)
        elif part[0] in ("else", "end"):
            return nodes, part
        elif part[0] in BLOCKS:
            nodes.append(_parse_block(part, parts))
        else:
            has_keyword = part[0] in ("template", "break", "continue")
            nodes.append(Action(part[0], part[1:]) if has_keyword else Action("", part))
    return nodes, []


def _parse_block(tokens: list[str], parts: Iterator[str | list[str]]) -> Action:
    body, end = _parse_nodes(parts)
    otherwise: Nodes = ()
    if end[:2] in (["else", "if"], ["else", "with"]):  # it has no {{end}} of its own
        otherwise = [_parse_block(end[1:], parts)]
        end = ["end"]
    elif end == ["else"]:
        otherwise, end = _parse_nodes(parts)
    if end != ["end"]:
        fail("template: an {{end}} is missing")
    return Action(tokens[0], tokens[1:], body, otherwise)
