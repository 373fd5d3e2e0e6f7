"""Parses the text of a Go template into a tree.

As in Go, an unknown function or variable is an error here, even in a branch that would never run.

This module is pure (it does no I/O).
"""

import re
from collections import deque
from collections.abc import Container, Iterator, Sequence
from math import isfinite
from typing import NamedTuple

from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.printing.go_format import unquote

LITERAL = r""""(?:[^"\\\n]|\\.)*"|`[^`]*`|'(?:[^'\\\n]|\\.)+'"""
ACTION = re.compile(rf"\{{\{{(-\s)?(?:/\*.*?\*/|((?:{LITERAL}|[^\"`'])*?))(\s-)?\}}\}}", re.DOTALL)
NUMBER = r"[-+]?\.?\d(?:[eE][-+]|[\w.])*"
FIELDS = r"(?:\.[^\W\d][\w-]*)"
"""The pattern for a field access such as ``.Name``. Unlike Go, it allows hyphens in the name."""
KEYWORD = re.compile(r"\s*(if|range|with|define|block|template|break|continue|else|end)(?=[\s.(]|$)")
TOKEN = re.compile(rf"{LITERAL}|{NUMBER}|(?:\)|\$\w*|\w+){FIELDS}*|{FIELDS}+|:=|\S")
"""Matches one token in a template action. Trailing field accesses are part of the token, as in ``$x.A`` or ``).B``."""
SEPARATORS = ("(", "|", ",", ":=", "=")
CONSTANTS = {"true": True, "false": False, "nil": None}


class Constant(NamedTuple):
    """A string, a number, ``true``, ``false`` or ``nil``."""

    value: object


class Function(NamedTuple):
    """The name of a function."""

    name: str


class Lookup(NamedTuple):
    """A chain of field accesses that starts at the dot, a variable or a parenthesized pipeline."""

    start: str | Pipeline
    fields: Sequence[str]


Operand = Constant | Function | Lookup


class Pipeline(NamedTuple):
    """A template pipeline such as ``$a, $b := command | command``. ``is_assignment`` is true for ``=``."""

    commands: Sequence[Sequence[Operand]] = ()
    variables: Sequence[str] = ()
    is_assignment: bool = False


class Action(NamedTuple):
    """A template action such as ``{{if pipeline}}body{{else}}otherwise{{end}}``. A plain pipeline has no keyword."""

    keyword: str
    pipeline: Pipeline = Pipeline()
    body: Nodes = ()
    otherwise: Nodes = ()
    name: str = ""


Nodes = Sequence[str | Action]
Tokens = deque[str]


class Template(NamedTuple):
    """The nodes of a template, and those of the named templates that it defines."""

    nodes: Nodes
    definitions: dict[str, Nodes]


class _Tag(NamedTuple):
    """The text between ``{{`` and ``}}``, split after its keyword if it has one."""

    keyword: str
    rest: str


def parse(template: str, functions: Container[str]) -> Template:
    """Parse a template that may call these functions. Raises CtlError."""
    parser = _Parser(template, functions)
    nodes, end = parser.nodes(is_in_range=False, is_top_level=True)
    if end:
        fail(f"template: {{{{{end.keyword}}}}} is not expected")
    return Template(nodes, parser.definitions)


def _split(template: str) -> Iterator[str | _Tag]:
    """Split a template into literal text and ``{{...}}`` tags, applying whitespace trimming and dropping comments."""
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
            yield _tag(match[2])
        at = match.end()
        trims = bool(match[3])


def _tag(text: str) -> _Tag:
    match = KEYWORD.match(text)
    return _Tag(match[1], text[match.end() :].strip()) if match else _Tag("", text)


def _tokenize(text: str) -> Tokens:
    tokens: Tokens = deque()
    for match in TOKEN.finditer(text):
        following = text[match.end() : match.end() + 1].strip()
        if match[0] not in SEPARATORS and following not in ("", ")", "|", ",", ":"):
            fail(f"template: {text.strip()}: {following} is not expected directly after {match[0]}")
        tokens.append(match[0])
    return tokens


class _Parser:
    """A recursive descent parser, which tracks the variables that are in scope."""

    def __init__(self, template: str, functions: Container[str]) -> None:
        self.definitions: dict[str, Nodes] = {}
        self._parts = _split(template)
        self._functions = functions
        self._variables = ["$"]

    def nodes(self, is_in_range: bool, is_top_level: bool = False) -> tuple[Nodes, _Tag | None]:
        """Parse up to the next ``{{else}}`` or ``{{end}}``.

        Return the nodes and the closing tag, or None at the end.
        """
        nodes: list[str | Action] = []
        for part in self._parts:
            if isinstance(part, str):
                nodes.append(part)
            elif part.keyword in ("else", "end"):
                return nodes, part
            elif part.keyword in ("if", "with", "range"):
                nodes.append(self._branch(part, is_in_range))
            elif part.keyword == "define":
                tokens = _tokenize(part.rest)
                if len(tokens) != 1 or not is_top_level:
                    fail("template: {{define}} takes only a name, and cannot be inside another block")
                self._define(_take_name(tokens))
            elif part.keyword in ("template", "block"):
                nodes.append(self._invocation(part))
            elif part.keyword:
                if part.rest or not is_in_range:
                    fail(f"template: {{{{{part.keyword}}}}} must be inside a range, and takes no argument")
                nodes.append(Action(part.keyword))
            else:
                nodes.append(Action("", self._whole_pipeline(_tokenize(part.rest))))
        return nodes, None

    def _branch(self, tag: _Tag, is_in_range: bool) -> Action:
        outer_variables = [*self._variables]
        is_range = tag.keyword == "range"
        pipeline = self._whole_pipeline(_tokenize(tag.rest), is_range)
        body, end = self.nodes(is_in_range or is_range)
        otherwise: Nodes = ()
        if end and end.keyword == "else" and not is_range and _tag(end.rest).keyword == tag.keyword:
            otherwise = [self._branch(_tag(end.rest), is_in_range)]  # the two branches share one {{end}}
        else:
            if end == _Tag("else", ""):
                otherwise, end = self.nodes(is_in_range)
            _require_end(end)
        self._variables = outer_variables
        return Action(tag.keyword, pipeline, body, otherwise)

    def _invocation(self, tag: _Tag) -> Action:
        tokens = _tokenize(tag.rest)
        name = _take_name(tokens)
        pipeline = self._whole_pipeline(tokens) if tokens or tag.keyword == "block" else Pipeline()
        if tag.keyword == "block":
            self._define(name)
        return Action("template", pipeline, name=name)

    def _define(self, name: str) -> None:
        outer_variables = self._variables
        self._variables = ["$"]
        body, end = self.nodes(is_in_range=False)
        _require_end(end)
        self._variables = outer_variables
        if _is_blank(self.definitions.get(name, ())):
            self.definitions[name] = body
        elif not _is_blank(body):
            fail(f'template: the template "{name}" is defined twice')

    def _whole_pipeline(self, tokens: Tokens, is_range: bool = False) -> Pipeline:
        pipeline = self._pipeline(tokens, is_range)
        if tokens:
            fail(f"template: {tokens[0]} is not expected")
        return pipeline

    def _pipeline(self, tokens: Tokens, is_range: bool = False) -> Pipeline:
        """Parse a pipeline, consuming tokens up to a closing parenthesis or the end of the action."""
        pattern = r"(\$\w* , )?\$\w* :?=" if is_range else r"\$\w* :?="
        match = re.match(pattern, " ".join(tokens))
        declaration = [tokens.popleft() for _ in match[0].split()] if match else []
        variables = declaration[::2]
        self._variables += variables
        commands: list[list[Operand]] = [[]]
        while tokens and not tokens[0].startswith(")"):
            if tokens[0] == "|":
                tokens.popleft()
                commands.append([])
            else:
                commands[-1].append(self._operand(tokens))
        if len(commands) > 1 and not commands[-1]:  # Go allows a | at the end
            commands.pop()
        if not all(commands):
            fail("template: an action is empty")
        if any(isinstance(first, Constant) or first == Lookup(".", []) for first, *_ in commands[1:]):
            fail("template: a function is expected after |")
        return Pipeline(commands, variables, "=" in declaration)

    def _operand(self, tokens: Tokens) -> Operand:
        token = tokens.popleft()
        if token == "(":
            pipeline = self._pipeline(tokens)
            if not tokens:
                fail("template: a ) is missing")
            return Lookup(pipeline, tokens.popleft().split(".")[1:])
        if token in CONSTANTS:
            return Constant(CONSTANTS[token])
        if re.match(f"{LITERAL}|{NUMBER}", token):
            return Constant(_literal(token))
        head, *fields = token.removesuffix(".").split(".")
        if head in self._functions:
            return Lookup(Pipeline([[Function(head)]]), fields) if fields else Function(head)
        if head and head not in self._variables:
            fail(f'template: function or variable "{head}" is not defined')
        return Lookup(head or ".", fields)


def _require_end(tag: _Tag | None) -> None:
    if tag is None:
        fail("template: an {{end}} is missing")
    if tag != _Tag("end", ""):
        fail("template: {{end}} is expected instead of {{" + " ".join(tag).strip() + "}}")


def _is_blank(nodes: Nodes) -> bool:
    return all(isinstance(node, str) and not node.strip() for node in nodes)


def _take_name(tokens: Tokens) -> str:
    if not (tokens and tokens[0].startswith(('"', "`"))):
        fail("template: define, block and template need a name in quotes")
    return str(_literal(tokens.popleft()))


def _literal(token: str) -> str | float:
    if token[0] == "`":
        return token[1:-1].replace("\r", "")
    try:
        if token[0] in "\"'":
            return unquote(token) if token[0] == '"' else ord(unquote(token))
        is_float = re.search("[.eE]", token) and "x" not in token.lower()
        number = float(token) if is_float else int(token[:100], 8 if re.fullmatch(r"[-+]?0\d+", token) else 0)
    except TypeError:
        fail(f"template: {token}: single quotes are for one character, so put a string in double quotes")
    except ValueError as err:
        fail(f"template: {token}: {err}")
    if not token.isascii() or not (isfinite(number) if is_float else len(token) <= 100 and -(2**63) <= number < 2**63):
        fail(f"template: {token[:40]} is not a number that fits into 64 bits")
    return number
