"""Go's text/template, for ``--format`` and ``-o go-template=``, with the functions that docker and kubectl add. Pure.

Source: pkg.go.dev/text/template.
"""

import json
import operator
import re
from base64 import b64decode
from collections import ChainMap, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache, partial
from typing import Any
from urllib.parse import quote_plus

from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.printing.go_format import escape_html, escape_js, sprint, sprintf, unquote
from knarr.ctl.lib.printing.go_syntax import Action, Nodes, parse
from knarr.ctl.lib.printing.zero_values import MAPS, Unset, unset

Scope = ChainMap[str, Any]
"""``.`` is the current value; ``$`` the root; ``$name`` variables, those of the innermost block first."""

CONSTANTS = {"true": True, "false": False, "nil": None}


class Fields(dict[str, Any]):
    """An object in which a missing field has no value. In other objects a missing field is an error."""

    def __missing__(self, name: str) -> None:
        """No value."""


class Strings(dict[str, Any]):
    """A map of strings: ``index`` returns an empty string for a missing key."""


_parse = lru_cache(maxsize=8)(parse)  # a list command renders one template for each row


def render(template: str, root: object) -> str:
    """Render the template for one document. Raises CtlError for an invalid template or an unknown field."""
    nodes = _parse(template)
    renderer = _Renderer(nodes)
    try:
        renderer.call(nodes, root)
    except RecursionError:
        fail("template: templates are nested too deeply")
    return "".join(renderer.output)


class _Renderer:
    """Executes nodes. Its methods return ``break`` or ``continue`` until a ``range`` handles that, else nothing."""

    def __init__(self, nodes: Nodes) -> None:
        self.output: list[str] = []
        self._templates: dict[str, Nodes] = {}
        self._define(nodes)

    def _define(self, nodes: Nodes) -> None:
        for node in nodes:
            if isinstance(node, Action):
                if node.keyword in ("define", "block"):
                    self._templates[_name_of(node)] = node.body
                self._define([*node.body, *node.otherwise])

    def call(self, nodes: Nodes, value: object) -> None:
        """Execute a whole template."""
        if keyword := self._run(nodes, ChainMap({".": value, "$": value})):
            fail(f"template: {{{{{keyword}}}}} is outside of a range")

    def _run(self, nodes: Nodes, scope: Scope) -> str:
        for node in nodes:
            if isinstance(node, str):
                self.output.append(node)
            elif keyword := self._execute(node, scope):
                return keyword
        return ""

    def _execute(self, node: Action, scope: Scope) -> str:
        if node.keyword in ("break", "continue"):
            return node.keyword
        if node.keyword in ("template", "block"):
            if (name := _name_of(node)) not in self._templates:
                fail(f'template: the template "{name}" is not defined')
            self.call(self._templates[name], _pipeline(node.tokens[1:], scope) if node.tokens[1:] else None)
        if node.keyword in ("template", "block", "define"):
            return ""
        split = next((at for at, token in enumerate(node.tokens) if token in (":=", "=")), -1)
        value = _pipeline(node.tokens[split + 1 :], scope)
        scope = scope.new_child() if node.keyword else scope
        assign = partial(_assign, node.tokens[: split + 1], scope)
        assign(value)
        if not node.keyword:
            self.output.append(show(value) if split < 0 else "")
            return ""
        if node.keyword == "range" and (pairs := _pairs(value, node)):
            for key, item in pairs:
                assign(key, item)
                if self._run(node.body, scope.new_child({".": item})) == "break":
                    break
            return ""
        if node.keyword == "range" or not value:
            return self._run(node.otherwise, scope)
        return self._run(node.body, scope.new_child({".": value}) if node.keyword == "with" else scope)


def _name_of(node: Action) -> str:
    if not (node.tokens and node.tokens[0].startswith(('"', "`"))):
        fail(f"template: {node.keyword} needs a name in quotes")
    return str(_operand(deque(node.tokens), ChainMap()))


def _assign(tokens: Sequence[str], scope: Scope, *values: object) -> None:
    """``$k, $v :=`` declares variables in this block; ``$v =`` changes one in the block that declared it. The last
    variable gets the last value."""
    for name, value in zip(reversed(tokens[:-1:2]), reversed(values), strict=False):
        if not name.startswith("$") or (tokens[-1] == "=" and name not in scope):
            fail(f'template: undefined variable "{name}"')
        (scope if tokens[-1] == ":=" else next(names for names in scope.maps if name in names))[name] = value


def _pairs(value: Any, node: Action) -> list[tuple[Any, Any]]:
    """The (key or index, element) pairs that ``{{range}}`` iterates over. An integer N iterates from 0 to N - 1."""
    if isinstance(value, Mapping):
        return sorted(value.items())
    if isinstance(value, int) and not isinstance(value, bool):
        value = range(value)
    if value and not isinstance(value, (list, tuple, range)):
        fail(f"template: range cannot iterate over {' '.join(node.tokens)}, which is {show(value)}")
    return list(enumerate(value or ()))


def _pipeline(words: Sequence[str], scope: Scope) -> object:
    tokens = deque(words)
    value = _eval_pipeline(tokens, scope)
    if tokens:
        fail(f"template: {' '.join(words)}: {tokens[0]} is not expected")
    return value


def _eval_pipeline(tokens: deque[str], scope: Scope) -> object:
    """Evaluate commands up to a parenthesis or the end. Each command gets the value of the one before."""
    value = _command(tokens, scope, [])
    while tokens and tokens[0] == "|":
        tokens.popleft()
        value = _command(tokens, scope, [value])
    return value


def _command(tokens: deque[str], scope: Scope, piped: list[Any]) -> object:
    if not tokens:
        fail("template: an action is empty")
    name = tokens[0]
    if name.startswith(".Label") and len(tokens) > 1 and tokens[1].startswith('"'):  # a method of docker's objects
        tokens.popleft()
        return _labels(scope["."]).get(_operand(tokens, scope), "")
    if name not in FUNCTIONS:
        return _operand(tokens, scope)
    tokens.popleft()
    operands: list[Any] = []
    while tokens and tokens[0] != "|" and not tokens[0].startswith(")"):
        if operands and name in ("and", "or") and bool(operands[-1]) == (name == "or"):  # the result is known
            _skip_operand(tokens)
        else:
            operands.append(_operand(tokens, scope))
    try:
        return FUNCTIONS[name](*operands, *piped)
    except (AttributeError, TypeError, KeyError, IndexError, ValueError) as err:
        fail(f"template: {name}: {err}")


def _skip_operand(tokens: deque[str]) -> None:
    depth = int(tokens.popleft() == "(")
    while depth and tokens:
        token = tokens.popleft()
        depth += (token == "(") - token.startswith(")")


def _labels(value: object) -> Mapping[str, str]:
    text = value.get("Labels", "") if isinstance(value, Mapping) else ""
    return dict(pair.partition("=")[::2] for pair in text.split(",")) if isinstance(text, str) else text


def _operand(tokens: deque[str], scope: Scope) -> Any:
    token = tokens.popleft()
    if token == "(":
        value = _eval_pipeline(tokens, scope)
        if not tokens or not tokens[0].startswith(")"):
            fail("template: a ) is missing")
        return _fields(value, tokens.popleft().removeprefix(")").removeprefix("."))
    if token.startswith("`"):
        return token.strip("`")
    if re.match(r"""["']|[-+]?\.?\d""", token):
        try:
            return _literal(token)
        except (TypeError, ValueError) as err:
            fail(f"template: {token}: {err}")
    if token in CONSTANTS:
        return CONSTANTS[token]
    if token in FUNCTIONS:
        return _command(deque([token]), scope, [])
    head, _, path = token.partition(".")
    if head not in scope and head:
        fail(f'template: function or variable "{token}" is not defined')
    return _fields(scope[head or "."], path)


def _literal(token: str) -> str | float:
    if token[0] in "\"'":
        return unquote(token) if token[0] == '"' else ord(unquote(token))
    try:
        return int(token, 8 if re.fullmatch(r"[-+]?0\d+", token) else 0)
    except ValueError:
        return float(token)


def _fields(value: object, path: str) -> object:
    if not path:
        return value
    parent = ""
    for name in path.split("."):
        if isinstance(value, Fields) or (isinstance(value, Mapping) and name in value):
            value = value[name]
            value = unset(name) if value is None else value
            parent = name
            value = Strings(value) if name == "Labels" and isinstance(value, dict) else value
        elif value is None or value == {} or parent in MAPS:
            return None
        else:
            fail(f"template: there is no field {name} (.{path})")
    return value


def _exists(value: object, *keys: object) -> bool:
    try:
        return _index(value, *keys) is not None
    except (AttributeError, IndexError, TypeError):
        return False


def _index(value: Any, *keys: Any) -> object:
    for key in keys:
        if isinstance(value, Unset):
            return ""
        if isinstance(key, int) and key < 0:
            raise IndexError(f"index out of range: {key}")
        default = "" if isinstance(value, Strings) else None
        value = value.encode() if isinstance(value, str) else value
        value = value.get(key, default) if isinstance(value, Mapping) else value[key]
    return value


def _join(items: Iterable[str], by: str) -> str:
    if not isinstance(by, str):
        raise TypeError("the list comes first, then the text between its items")
    return by.join(items)


def _slice(value: Any, start: int = 0, end: int | None = None, capacity: int | None = None) -> object:
    items = value.encode() if isinstance(value, str) else value
    if not 0 <= start <= (len(items) if end is None else end) <= len(items):
        raise IndexError("index out of range")
    return items[start:end].decode(errors="replace") if isinstance(value, str) else items[start:end]


def _text_of(*values: object) -> str:
    return sprint(*(show(value) if value is None else value for value in values))


FUNCTIONS: dict[str, Callable[..., Any]] = {
    "json": lambda value: json.dumps(value, separators=(",", ":"), ensure_ascii=False, default=lambda _: None),
    "index": _index,
    "exists": _exists,
    "base64decode": lambda text: b64decode(text).decode(errors="replace"),
    "len": lambda value: len(value.encode() if isinstance(value, str) else value),
    "upper": lambda text: str(text).upper(),
    "lower": lambda text: str(text).lower(),
    "title": lambda text: str(text).title(),
    "join": _join,
    "split": lambda text, by: text.split(by),
    "slice": _slice,
    "truncate": lambda text, length: text[:length],
    "pad": lambda text, left, right: text and " " * left + text + " " * right,
    "print": sprint,
    "println": lambda *values: " ".join(map(sprint, values)) + "\n",
    "printf": sprintf,
    "html": lambda *values: escape_html(_text_of(*values)),
    "js": lambda *values: escape_js(_text_of(*values)),
    "urlquery": lambda *values: quote_plus(_text_of(*values)),
    "eq": lambda first, *others: first in others,
    **{name: getattr(operator, name) for name in ("ne", "lt", "le", "gt", "ge")},
    "and": lambda *values: next((value for value in values if not value), values[-1]),
    "or": lambda *values: next((value for value in values if value), values[-1]),
    "not": lambda value: not value,
}


def show(value: object) -> str:
    """A value as a template prints it."""
    return "<no value>" if value is None else sprint(value)
