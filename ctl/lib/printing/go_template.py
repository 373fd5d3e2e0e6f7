"""The subset of Go's text/template that is commonly used with ``--format`` and ``-o go-template=``. Pure.

Fields ``{{.A.B}}``, functions (FUNCTIONS is the list) also in brackets, ``{{(index .A 0).B}}``, and pipes; ``{{if}}``,
``{{else}}``, ``{{else if}}``, ``{{range}}`` (also ``$k, $v :=``), ``{{with}}``, ``{{end}}``; variables, set by
``{{$x := .A}}`` and ``{{$x = .B}}``.
Source: pkg.go.dev/text/template.
"""

import json
import re
from base64 import b64decode
from collections import ChainMap, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any

from ctl.lib.errors import fail
from ctl.lib.printing.zero_values import MAPS, Unset, unset

Scope = ChainMap[str, Any]
"""``.`` is the current value; ``$`` the root; ``$name`` variables, those of the innermost block first."""


class Fields(dict[str, Any]):
    """An object in which a missing field has no value. In other objects a missing field is an error."""

    def __missing__(self, name: str) -> None:
        """No value."""


class Strings(dict[str, Any]):
    """A map of strings: ``index`` returns an empty string for a missing key."""


TOKEN = re.compile(r'"(?:[^"\\]|\\.)*"|`[^`]*`|\)[\w.]*|\$?\.?[\w.\-$]+|\.|[(|]|\S')
"""A closing bracket and the fields after it are one token: ``).B``."""


def render(template: str, root: Any) -> str:
    """Render the template for one document. Raises CtlError for an invalid template or an unknown field."""
    return _block(_parts(template), ChainMap({".": root, "$": root}), ())[0]


def _parts(template: str) -> Iterator[tuple[bool, str]]:
    """Pairs of (is it an action, its text), with ``{{-`` and ``-}}`` applied."""
    pieces = re.split(r"(\{\{.*?\}\})", template, flags=re.DOTALL)
    for at, piece in enumerate(pieces):
        if at % 2:
            yield True, piece[2:-2].strip().removeprefix("- ").removesuffix(" -").strip()
            continue
        if "{{" in piece:
            fail(f"template: {piece[piece.index('{{') :]}: the action is not closed")
        if at and pieces[at - 1].endswith(" -}}"):
            piece = piece.lstrip()
        if at + 1 < len(pieces) and pieces[at + 1].startswith("{{- "):
            piece = piece.rstrip()
        yield False, piece


def _block(parts: Iterator[tuple[bool, str]], scope: Scope | None, ends: Sequence[str]) -> tuple[str, str]:
    """Render up to one of the words ``ends``; returns the text and that word. Without a scope, evaluate nothing."""
    out = []
    for is_action, text in parts:
        word = text.split(None, 1)[0] if is_action and text else ""
        if not is_action:
            out.append(text)
        elif word in ends:
            return "".join(out), word
        elif word in ("if", "range", "with"):
            out.append(_control(word, text.removeprefix(word), parts, scope))
        elif not text.startswith("/*") and scope is not None:
            out.append(_action(text, scope))
    if ends:
        fail("template: an {{end}} is missing")
    return "".join(out), ""


def _action(text: str, scope: Scope) -> str:
    """The value of a pipeline as text. An assignment has none: ``$x := ...`` declares $x in this block, ``$x = ...``
    changes it in the block that declared it."""
    assigns = re.match(r"(\$\w+)\s*(:?)=", text)
    if assigns is None:
        return show(_pipeline(text, scope))
    name, value = assigns[1], _pipeline(text[assigns.end() :], scope)
    if not assigns[2] and name not in scope:
        fail(f'template: undefined variable "{name}"')
    variables = scope if assigns[2] else next(names for names in scope.maps if name in names)
    variables[name] = value
    return ""


def _control(word: str, condition: str, parts: Iterator[tuple[bool, str]], scope: Scope | None) -> str:
    names, _, source = condition.rpartition(":=")
    body = list(_until_end(parts))
    split = _else_at(body)
    then, otherwise = body[:split], body[split + 1 :]
    # {{else if}} has no {{end}} of its own.
    if split < len(body) and (more := body[split][1].removeprefix("else").strip()):
        otherwise = [(True, more), *otherwise, (True, "end")]
    if scope is None:
        return ""
    value = _pipeline(source, scope)
    if not value:
        return _block(iter(otherwise), scope, ())[0]
    variables = [name.strip() for name in names.split(",") if name.strip()]
    if word != "range":
        inner = scope.new_child(dict.fromkeys(variables, value) | ({".": value} if word == "with" else {}))
        return _block(iter(then), inner, ())[0]
    pairs = _pairs(value, source)
    return "".join(_block(iter(then), _inner(scope, variables, pair), ())[0] for pair in pairs)


def _pairs(value: Any, source: str) -> list[tuple[Any, Any]]:
    """The (key or index, element) pairs that ``{{range}}`` iterates over. An integer N iterates from 0 to N - 1."""
    if isinstance(value, Mapping):
        return sorted(value.items())
    if isinstance(value, int) and not isinstance(value, bool):
        value = range(value)
    if not isinstance(value, (list, tuple, range)):
        fail(f"template: range cannot iterate over {source.strip()}, which is {show(value)}")
    return list(enumerate(value))


def _inner(scope: Scope, variables: list[str], pair: tuple[Any, Any]) -> Scope:
    return scope.new_child({".": pair[1], **dict(zip(reversed(variables), reversed(pair), strict=False))})


def _until_end(parts: Iterator[tuple[bool, str]]) -> Iterator[tuple[bool, str]]:
    depth = 1
    for part in parts:
        word = part[1].split(None, 1)[0] if part[0] and part[1] else ""
        depth += (word in ("if", "range", "with")) - (word == "end")
        if depth == 0:
            return
        yield part
    fail("template: an {{end}} is missing")


def _else_at(body: list[tuple[bool, str]]) -> int:
    depth = 0
    for at, (is_action, text) in enumerate(body):
        word = text.split(None, 1)[0] if is_action and text else ""
        depth += (word in ("if", "range", "with")) - (word == "end")
        if depth == 0 and word == "else":
            return at
    return len(body)


def _pipeline(text: str, scope: Scope) -> Any:
    tokens = deque(TOKEN.findall(text))
    value = _eval_pipeline(tokens, scope)
    if tokens:
        fail(f"template: {text.strip()}: {tokens[0]} is not expected")
    return value


def _eval_pipeline(tokens: deque[str], scope: Scope) -> Any:
    """Evaluate commands up to a bracket or the end. Each command gets the value of the one before."""
    value = _command(tokens, scope, [])
    while tokens and tokens[0] == "|":
        tokens.popleft()
        value = _command(tokens, scope, [value])
    return value


def _command(tokens: deque[str], scope: Scope, piped: list[Any]) -> Any:
    if not tokens:
        fail("template: an action is empty")
    name = tokens[0]
    if name.startswith(".Label") and len(tokens) > 1 and tokens[1].startswith('"'):  # a method of docker's objects
        tokens.popleft()
        return _labels(scope["."]).get(_operand(tokens, scope), "")
    if name not in FUNCTIONS:
        return _operand(tokens, scope)
    tokens.popleft()
    operands = []
    while tokens and tokens[0] != "|" and not tokens[0].startswith(")"):
        operands.append(_operand(tokens, scope))
    try:
        return FUNCTIONS[name](*operands, *piped)
    except (AttributeError, TypeError, KeyError, IndexError, ValueError) as err:
        fail(f"template: {name}: {err}")


def _labels(value: Any) -> Mapping[str, str]:
    text = value.get("Labels", "") if isinstance(value, Mapping) else ""
    return dict(pair.partition("=")[::2] for pair in text.split(",")) if isinstance(text, str) else text


def _operand(tokens: deque[str], scope: Scope) -> Any:
    token = tokens.popleft()
    if token == "(":
        value = _eval_pipeline(tokens, scope)
        if not tokens or not tokens[0].startswith(")"):
            fail("template: a ) is missing")
        return _fields(value, tokens.popleft().removeprefix(")").removeprefix("."))
    if token.startswith('"'):
        return _unquote(token)
    if token.startswith("`"):
        return token.strip("`")
    if re.fullmatch(r"-?\d+", token):
        return int(token)
    if token in ("true", "false"):
        return token == "true"
    head, _, path = token.partition(".")
    if head not in scope and head:
        fail(f'template: function or variable "{token}" is not defined')
    return _fields(scope[head or "."], path)


def _unquote(token: str) -> Any:
    try:
        return json.loads(token)
    except ValueError:
        fail(f"template: {token}: a \\ is written \\\\ here, or put the text between backquotes")


def _fields(value: Any, path: str) -> Any:
    parent = ""
    for name in path.split(".") if path else ():
        if isinstance(value, Fields) or (isinstance(value, Mapping) and name in value):
            value = value[name]
            value, parent = unset(name) if value is None else value, name
            value = Strings(value) if name == "Labels" and isinstance(value, dict) else value
        elif value is None or value == {} or parent in MAPS:
            return None
        else:
            fail(f"template: there is no field {name} (.{path})")
    return value


def _exists(value: Any, *keys: Any) -> bool:
    try:
        return _index(value, *keys) is not None
    except (AttributeError, IndexError, TypeError):
        return False


def _index(value: Any, *keys: Any) -> Any:
    for key in keys:
        if isinstance(value, Unset):
            return ""
        default = "" if isinstance(value, Strings) else None
        value = value.get(key, default) if isinstance(value, Mapping) else value[key]
    return value


def _join(items: Any, by: Any) -> str:
    if not isinstance(by, str):
        raise TypeError("the list comes first, then the text between its items")
    return by.join(items)


FUNCTIONS: dict[str, Callable[..., Any]] = {
    "json": lambda value: json.dumps(value, separators=(",", ":"), ensure_ascii=False, default=lambda _: None),
    "index": _index,
    "exists": _exists,
    "base64decode": lambda text: b64decode(text).decode(errors="replace"),
    "len": len,
    "upper": lambda text: str(text).upper(),
    "lower": lambda text: str(text).lower(),
    "title": lambda text: str(text).title(),
    "join": _join,
    "split": lambda text, by: text.split(by),
    "slice": lambda value, start=0, end=None: value[start:end],
    "truncate": lambda text, length: text[:length],
    "print": lambda *values: "".join(map(show, values)),
    "println": lambda *values: " ".join(map(show, values)) + "\n",
    "printf": lambda form, *values: form.replace("%v", "%s") % tuple(map(_printable, values)),
    "eq": lambda first, *others: first in others,
    "ne": lambda first, second: first != second,
    "lt": lambda first, second: first < second,
    "le": lambda first, second: first <= second,
    "gt": lambda first, second: first > second,
    "ge": lambda first, second: first >= second,
    "and": lambda *values: next((value for value in values if not value), values[-1]),
    "or": lambda *values: next((value for value in values if value), values[-1]),
    "not": lambda value: not value,
}


def _printable(value: Any) -> Any:
    """Numbers stay numbers, for ``%d`` and ``%.2f``. All else becomes text."""
    return value if isinstance(value, (int, float)) and not isinstance(value, bool) else show(value)


def show(value: Any) -> str:
    """A value as Go prints it."""
    if isinstance(value, bool):
        return str(value).lower()
    if value is None:
        return "<no value>"
    if isinstance(value, Unset):
        return value.text
    if isinstance(value, Mapping):
        return "map[" + " ".join(f"{key}:{show(item)}" for key, item in sorted(value.items())) + "]"
    if isinstance(value, (list, tuple)):
        return "[" + " ".join(map(show, value)) + "]"
    return str(value)
