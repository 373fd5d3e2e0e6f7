"""The JSONPath dialect of kubectl: text with ``{expressions}``, filters, slices, ``range`` and ``end``.

    {.metadata.name}   {['metadata'].labels.app\\.kubernetes\\.io/name}   {.items[0]}  {.items[-1:]}  {.items[*].x}
    {..image}          {.items[?(@.status.phase=="Running")].metadata.name}        {.items[0,2]}  {.a['x','y']}
    {range .items[*]}{.metadata.name}{"\\t"}{.status.phase}{"\\n"}{end}

Values print as kubectl prints them: text as it is, mappings and lists as JSON, several results joined by a space.

An expression is a chain of steps, each of which turns the values found so far into the next ones. This explains some
surprises that scripts rely on: spaces, ``@`` and ``$`` do nothing, and a quoted text replaces the values before it.
docs/reference/differences.md lists the expressions that only knarr accepts.

This module is pure (it does no I/O).
"""

import json
import operator
import re

from knarr.concurrency.cpu_budget import check_budget

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence
    from typing import Any

    Step = Callable[[list[Any]], list[Any]]
    """One step of a JSONPath expression. It takes the values selected so far and returns the next selection."""

RESULTS_MAX, RANGES_MAX = 5_000_000, 100
"""The maximum number of values that one step may select, and the maximum nesting depth of ``{range}``."""
_QUOTED = r""""(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'"""
_NAME = r"(?:\\.|[^\s.,\[\]$@{}])*"
_ACTION = re.compile(rf"""\{{((?:{_QUOTED}|\\.|[^}}])*+)\}}""")
_STEP = re.compile(
    rf"""[ @$]+
    | \.\.(?!\.\.)(?P<descent>(?=\w){_NAME}|)
    | \.(?!\.)(?P<field>{_NAME})
    | \[\?\((?P<filter>(?:{_QUOTED}|[^)"'\n])*)\)\]
    | \[(?P<bracket>[^\]\n]*)\]
    | (?P<text>{_QUOTED})
    | (?P<constant>[-+]?[0-9]{{1,19}}(?:\.[0-9]*)?(?![0-9])|true\b|false\b)""",
    re.VERBOSE,
)
_COMPARISON = re.compile(r"([^!<>=]+)([!<>=]+)(.+)")
_RELATIONS: dict[str, Callable[[Any, Any], bool]] = {
    "==": operator.eq,
    "!=": operator.ne,
    "<": operator.lt,
    "<=": operator.le,
    ">": operator.gt,
    ">=": operator.ge,
}
_JSON_ESCAPES = {ord(char): f"\\u{ord(char):04x}" for char in "<>&\u2028\u2029"}


class JSONPathError(ValueError):
    """The template does not parse, or indexes a value that is not a list or is too short."""


class _Range:
    """A parsed ``{range PATH}BODY{end}`` loop."""

    def __init__(self, path: Step) -> None:
        self.path = path
        self.body: list[Step | _Range] = []


def render(template: str, document: object) -> str:
    """Render a JSONPath template against ``document``. Raises JSONPathError if the template is invalid."""
    return "".join(
        " ".join(value if isinstance(value, str) else to_json(value) for value in values)
        for values in evaluate(template, document)
    )


def evaluate(template: str, document: object) -> Iterator[list[Any]]:
    """Yield a list of values for each literal and each expression in a template. Raises JSONPathError."""
    return _evaluate(_parse_template(template), document)


def find(expression: str, document: Any) -> list[Any]:
    """Return the values that one JSONPath expression selects. Braces and the leading dot are optional."""
    return parse_expression(expression)([document])


def parse_expression(expression: str) -> Step:
    """Compile one JSONPath expression, such as ``.spec.replicas``. Raises JSONPathError if it is invalid."""
    text = expression.strip()
    if text.startswith("{") and text.endswith("}"):
        text = text[1:-1].strip()
    return _parse_path(text if text[:1] in (".", "[", "$", "@") else f".{text}")


def to_json(value: object, indent: int | None = None) -> str:
    """Encode a value as JSON the way Go does, with sorted keys and with HTML special characters escaped."""
    separators = (",", ": " if indent else ":")
    text = json.dumps(value, indent=indent, separators=separators, ensure_ascii=False, sort_keys=True)
    return text.translate(_JSON_ESCAPES)


def show(value: object) -> str:
    """Format a JSON value for display. Strings are not quoted, and null becomes an empty string."""
    if value is None:
        return ""
    if isinstance(value, bool):
        return "true" if value else "false"
    if isinstance(value, (dict, list)):
        return json.dumps(value, separators=(",", ":"), ensure_ascii=False, sort_keys=True)
    return str(value)


def _evaluate(nodes: Sequence[Step | _Range], current: object) -> Iterator[list[Any]]:
    for node in nodes:
        if isinstance(node, _Range):
            for value in node.path([current]):
                yield from _evaluate(node.body, value)
        else:
            yield node([current])


# --- templates -----------------------------------------------------------------------------------------------------


def _parse_template(template: str) -> Sequence[Step | _Range]:
    bodies: list[list[Step | _Range]] = [[]]
    for number, text in enumerate(_ACTION.split(template)):
        if number % 2 == 0:
            if "{" in text:
                raise JSONPathError(f"jsonpath: unclosed '{{' in {template!r}")
            bodies[-1] += [_text(text)] if text else []
        elif keyword := re.match(r" *range\b", text):
            loop = _Range(_parse_path(text[keyword.end() :]))
            bodies[-1].append(loop)
            bodies.append(loop.body)
            if len(bodies) > RANGES_MAX + 1:
                raise JSONPathError(f"jsonpath: ranges are nested more than {RANGES_MAX} levels deep")
        elif text.strip() != "end":
            bodies[-1].append(_parse_path(text))
        elif len(bodies) > 1:
            bodies.pop()
        else:
            raise JSONPathError("jsonpath: {end} without {range}")
    # kubectl accepts a range without an end. After the loop, it evaluates whatever follows the last {end} once more.
    while len(bodies) > 1:
        body = bodies.pop()
        start = max((at + 1 for at, node in enumerate(body) if isinstance(node, _Range)), default=0)
        bodies[-1] += body[start:]
    return bodies[0]


def _text(text: str) -> Step:
    return lambda values: [text]


def _unquote(quoted: str) -> str:
    letters = dict(zip("abfnrtv\\'\"", "\a\b\f\n\r\t\v\\'\"", strict=True))

    def unescape(match: re.Match[str]) -> str:
        code = match[1]
        if len(code) > 1:
            return chr(int(code, 8) if code.isdigit() else int(code[1:], 16))
        if code not in letters:
            raise JSONPathError(f"jsonpath: unknown escape sequence {match[0]} in {quoted}")
        return letters[code]

    return re.sub(r"\\(x[\da-fA-F]{2}|u[\da-fA-F]{4}|[0-7]{3}|.)", unescape, quoted[1:-1])


# --- paths ---------------------------------------------------------------------------------------------------------


def _parse_path(text: str) -> Step:
    """Parse a chain of steps. Raises JSONPathError."""
    steps: list[Step] = []
    at = 0
    while at < len(text):
        match = _STEP.match(text, at)
        if match is None:
            problems = {"[": "unclosed", '"': "unterminated string", "'": "unterminated string"}
            raise JSONPathError(f"jsonpath: {problems.get(text[at], 'unexpected')} {text[at:]!r} in {text!r}")
        if match.lastgroup:
            steps += _steps_of(match.lastgroup, match[match.lastgroup])
        at = match.end()

    def follow(values: list[Any]) -> list[Any]:
        for step in steps:
            values = step(values)
            if len(values) > RESULTS_MAX:
                raise JSONPathError(f"jsonpath: more than {RESULTS_MAX:,} results: use fewer '..' or a longer path")
        return values

    return follow


def _steps_of(kind: str, text: str) -> list[Step]:
    """Compile one JSONPath token into evaluation steps. ``kind`` is the token's type, such as "field" or "filter"."""
    if kind == "descent":
        return [_descend, _field(text)] if text else [_descend]
    if kind == "field":
        return [_wildcard if text == "*" else _field(text)]
    if kind == "filter":
        return [_filter(text)]
    if kind == "bracket":
        choices = [_subscript(part.strip()) for part in text.split(",")]
        return [lambda values: [item for choice in choices for item in choice(values)]]
    if kind == "text":
        return [_text(_unquote(text))]
    if text.isalpha():
        return [lambda values: [text == "true"] * len(values)]
    return [lambda values: [float(text) if "." in text else int(text)] * len(values)]


def _field(escaped_name: str) -> Step:
    """Return a step that selects a field. As in kubectl, a missing field is skipped instead of being an error."""
    name = escaped_name.replace("\\", "")
    return lambda values: [value[name] for value in values if isinstance(value, dict) and name in value]


def _subscript(text: str) -> Step:
    """Parse one of the comma-separated parts between brackets."""
    if text.startswith("?"):
        raise JSONPathError(f"jsonpath: a filter is written [?(...)], not [{text}]")
    if re.fullmatch(_QUOTED, text):  # the name of a field, or else a path, as in ['metadata.name']
        field = _field(text[1:-1])
        return lambda values: field(values) or _parse_path(f".{text[1:-1]}")(values)
    if text == "*":
        return lambda values: _slice([_children(v) if isinstance(v, dict) else v for v in values], 0, None, 1)
    match = re.fullmatch(r"(-?\d{1,19})?(?::(-?\d{1,19})?)?(?::(-?\d{1,19})?)?", text, re.ASCII)
    if match is None:
        raise JSONPathError(f"jsonpath: invalid array index {text[:40]!r}")
    start = int(match[1] or 0)
    end = int(match[2]) if match[2] else None
    if ":" not in text:
        end = start + 1 or None  # [-1] is the same as [-1:]
    return lambda values: _slice(values, start, end, int(match[3] or 1))


def _slice(values: list[Any], start: int, end: int | None, stride: int) -> list[Any]:
    """Slice each list in ``values``. Unlike in Python, an out-of-range bound is an error."""
    items = []
    for value in values:
        if value is None:
            continue
        length = len(_require_list(value))
        first, stop = (bound + length if bound < 0 else bound for bound in (start, length if end is None else end))
        if first == stop:
            break  # after an empty part, kubectl ignores the remaining lists
        if not 0 <= first < stop <= length:
            index = stop - 1 if 0 <= first < length else first
            raise JSONPathError(f"array index out of bounds: index {index}, length {length}")
        if stride <= 0:
            raise JSONPathError("jsonpath: the step of a slice must be greater than 0")
        items += value[first:stop:stride]
    return items


def _require_list(value: object) -> list[Any]:
    check_budget()
    if not isinstance(value, list):
        raise JSONPathError(f"{to_json(value)[:40]} is not an array or slice")
    return value


def _wildcard(values: list[Any]) -> list[Any]:
    return [child for value in values for child in _children(value)]


def _children(value: Any) -> list[Any]:
    """The values of a mapping, the items of a list, or, as in kubectl, the bytes of a string."""
    check_budget()
    if isinstance(value, dict):
        return list(value.values())
    if isinstance(value, str):
        return list(value.encode())
    return value if isinstance(value, list) else []


def _descend(values: list[Any]) -> list[Any]:
    """Implement the ``..`` operator by collecting all non-empty objects, lists and strings at any depth."""
    descendants: list[Any] = []
    for value in values:
        if children := _children(value):
            descendants.append(value)
            descendants += [] if isinstance(value, str) else _descend(children)
    return descendants


# --- filters -------------------------------------------------------------------------------------------------------


def _filter(text: str) -> Step:
    alternatives = [[_condition(part) for part in _split(choice, "&&")] for choice in _split(text, "||")]

    def is_match(item: object) -> bool:
        return any(all(condition(item) for condition in conditions) for conditions in alternatives)

    return lambda values: [item for value in values for item in _require_list(value) if is_match(item)]


def _split(text: str, separator: str) -> list[str]:
    """Split a text at each separator that is not between quotes."""
    return re.findall(rf"((?:{_QUOTED}|.)+?)(?:{re.escape(separator)}|$)", text) or [""]


def _condition(text: str) -> Callable[[object], bool]:
    match = _COMPARISON.fullmatch(text)
    if match is None:
        path = _parse_path(text)
        return lambda item: _exists(path, item)
    left = _parse_path(match[1])
    right = _parse_operand(match[3])
    return lambda item: bool(lefts := left([item])) and _compare(lefts, match[2], right([item]))


def _parse_operand(text: str) -> Step:
    """Parse the right side of a comparison.

    As in kubectl, an unquoted word is accepted here, and causes an error only when the comparison is evaluated.
    """
    word = text.strip()
    if not re.fullmatch(r"(?!true$|false$)[A-Za-z_][\w-]*", word):
        return _parse_path(text)

    def fail(values: list[Any]) -> list[Any]:
        raise JSONPathError(f'jsonpath: unrecognized identifier {word}: write "{word}" in quotes')

    return fail


def _exists(path: Step, item: object) -> bool:
    try:
        return bool(path([item]))
    except JSONPathError:
        return True  # kubectl counts the value at which the path has failed


def _compare(lefts: list[Any], relation: str, rights: list[Any]) -> bool:
    if not rights:
        return False
    if len(lefts) > 1 or len(rights) > 1:
        raise JSONPathError("jsonpath: a filter can only compare one element at a time")
    if relation not in _RELATIONS:
        raise JSONPathError(f"jsonpath: unknown operator {relation} in a filter: use one of {' '.join(_RELATIONS)}")
    left = lefts[0]
    right = rights[0]
    comparable = (str, int, float, bool) if relation in ("==", "!=") else (str, int, float)
    if type(left) is not type(right) or type(left) not in comparable:
        operands = f"{to_json(left)[:40]} {relation} {to_json(right)[:40]}"
        raise JSONPathError(f"jsonpath: incompatible types for comparison: {operands}")
    return _RELATIONS[relation](left, right)
