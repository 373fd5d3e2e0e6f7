"""Parse an expression into a tree. Source: cel-spec, "Language Definition", Syntax and Macros."""

import re
from collections.abc import Callable, Iterator
from functools import lru_cache
from typing import Any, NamedTuple

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.cel.budget import ExpressionError
from knarr.control.api.cel.library import OVERLOADS
from knarr.control.api.cel.values import INT_MAX, INT_MIN, RESERVED, UINT_MAX, Uint

LENGTH_MAX, DEPTH_MAX = 100_000, 250
KEYWORD_LITERALS = {"true": True, "false": False, "null": None}
TOKEN = re.compile(
    r"""(?P<space>[ \t\r\n\f]+|//[^\n]*)
      | (?P<raw>[bB]?[rR](?:'''.*?'''|\"\"\".*?\"\"\"|'[^'\r\n]*'|"[^"\r\n]*"))
      | (?P<text>[bB]?(?:'''(?:\\.|[^\\])*?'''|\"\"\"(?:\\.|[^\\])*?\"\"\"
          |'(?:\\.|[^'\\\r\n])*'|"(?:\\.|[^"\\\r\n])*"))
      | (?P<double>\d*\.\d+(?:[eE][+-]?\d+)?|\d+[eE][+-]?\d+)
      | (?P<int>(?:0x[0-9a-fA-F]+|\d+)[uU]?)
      | (?P<name>[A-Za-z_]\w*)
      | (?P<sign>[=!<>]=|&&|\|\||.)""",
    re.VERBOSE | re.DOTALL | re.ASCII,
)
ESCAPE = re.compile(r"\\(?:([0-3][0-7]{2})|[xX]([0-9a-fA-F]{2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.))|[^\\]+", re.S)
ESCAPES = dict(zip("abfnrtv\\'\"`?", "\a\b\f\n\r\t\v\\'\"`?", strict=True))
PRECEDENCE = {"||": 1, "&&": 2, **dict.fromkeys(("<", "<=", ">", ">=", "==", "!=", "in"), 3), "+": 4, "-": 4}
PRECEDENCE |= dict.fromkeys("*/%", 5)
MACROS = {
    **{(name, 2): 1 for name in ("all", "exists", "exists_one", "map", "filter", "sortBy", "optMap", "optFlatMap")},
    **{(name, 3): 2 for name in ("all", "exists", "exists_one", "existsOne")},
    **{(f"transform{what}", count): 2 for what in ("List", "Map", "MapEntry") for count in (3, 4)},
    ("map", 3): 1,
}
"""Maps (macro name, argument count) to the number of leading arguments that declare variables."""


class Node(NamedTuple):
    """A part of an expression, at the offset ``at`` of its text.

    ==================== ============================ ==========================================
    kind                 value                        parts
    ==================== ============================ ==========================================
    literal, name        the value, the name
    select, has, maybe   the field                    the operand; ``maybe`` is ``.?``
    call, method         the function or operator     the arguments, a method's receiver first
    logic                ``&&`` or ``||``             all operands
    choice                                            the three operands of ``?:``
    list, map, struct    the type's name              the entries
    entry                whether it is optional       the value, after the key if there is one
    macro                its name and its variables   the receiver, a filter if any, the body
    ==================== ============================ ==========================================
    """

    kind: str
    at: int
    value: Any
    parts: tuple[Node, ...] = ()
    depth: int = 0

    def walk(self) -> Iterator[Node]:
        """Yield this node and all its descendants."""
        stack = [self]
        while stack:
            node = stack.pop()
            stack += node.parts
            yield node


@lru_cache(maxsize=2048)
def parse(text: str) -> Node:
    """Parse an expression. Raises ExpressionError."""
    if len(text) > LENGTH_MAX:
        raise ExpressionError(f"expression code point size exceeds limit: size: {len(text)}, limit {LENGTH_MAX}")
    try:
        return _Parser(text).parse_all()
    except RecursionError:
        raise ExpressionError("expression recursion limit exceeded: reduce the nesting of brackets") from None


def format_error(text: str, at: int, message: str) -> str:
    """Format an error with its source line, and a caret below the offset ``at``."""
    start = text.rfind("\n", 0, at) + 1
    line = text[start:].partition("\n")[0]
    number = text.count("\n", 0, at) + 1
    return f"ERROR: <input>:{number}:{at - start + 1}: {message}\n | {line}\n | {'.' * (at - start)}^"


def dotted_name(node: Node) -> str:
    """Return the dotted name that a node represents, such as ``a.b.c``, or "" if the node is not a name."""
    if node.kind == "select" and (head := dotted_name(node.parts[0])):
        return f"{head}.{node.value}"
    return str(node.value) if node.kind == "name" else ""


class _Parser:
    """A recursive descent parser. ``_kind``, ``_word`` and ``_at`` hold the next token's type, text and offset."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._tokens = (token for token in TOKEN.finditer(text) if token.lastgroup != "space")
        self._kind = ""
        self._word = ""
        self._at = 0
        self._next()

    def parse_all(self) -> Node:
        node = self._expression()
        if self._kind != "end":
            raise self._unexpected_token_error("an operator")
        return node

    def _next(self) -> str:
        word = self._word
        token = next(self._tokens, None)
        self._kind, self._word, self._at = (
            (str(token.lastgroup), token[0], token.start()) if token else ("end", "<EOF>", len(self._text))
        )
        return word

    def _accept(self, symbol: str) -> bool:
        return self._word == symbol and bool(self._next())

    def _expect(self, symbol: str) -> None:
        if not self._accept(symbol):
            raise self._unexpected_token_error(f"'{symbol}'")

    def _unexpected_token_error(self, expected: str) -> ExpressionError:
        return self._error(self._at, f"Syntax error: mismatched input '{self._word}' expecting {expected}")

    def _error(self, at: int, message: str) -> ExpressionError:
        return ExpressionError(format_error(self._text, at, message))

    def _node(self, kind: str, at: int, value: Any, *parts: Node) -> Node:
        check_budget()
        depth = 1 + max((part.depth for part in parts), default=0)
        if depth > DEPTH_MAX:
            raise self._error(at, f"expression recursion limit exceeded: {DEPTH_MAX}")
        return Node(kind, at, value, parts, depth)

    def _expression(self) -> Node:
        node = self._binary(1)
        at = self._at
        if not self._accept("?"):
            return node
        then = self._binary(1)
        self._expect(":")
        return self._node("choice", at, None, node, then, self._expression())

    def _binary(self, min_precedence: int) -> Node:
        node = self._unary()
        while (level := PRECEDENCE.get(self._word, 0)) >= min_precedence:
            at = self._at
            symbol = self._next()
            operands = [node, self._binary(level + 1)]
            if symbol in ("&&", "||"):
                while self._accept(symbol):
                    operands.append(self._binary(level + 1))
                node = self._node("logic", at, symbol, *operands)
            else:
                node = self._node("call", at, "@in" if symbol == "in" else f"_{symbol}_", *operands)
        return node

    def _unary(self) -> Node:
        if self._word not in ("!", "-"):
            return self._member(self._primary())
        at = self._at
        sign = self._next()
        if sign == "-" and self._kind in ("int", "double") and self._word[-1] not in "uU":
            return self._member(self._number(at, -1))
        return self._node("call", at, f"{sign}_", self._unary())

    def _member(self, node: Node) -> Node:
        while True:
            at = self._at
            if self._accept("."):
                kind = "maybe" if self._accept("?") else "select"
                name = self._field()
                is_call = kind == "select" and self._word == "("
                node = self._method(node, name) if is_call else self._node(kind, at, name, node)
            elif self._accept("["):
                node = self._node("call", at, "_[?_]" if self._accept("?") else "_[_]", node, self._expression())
                self._expect("]")
            elif dotted_name(node) and self._accept("{"):
                node = self._node(
                    "struct", at, dotted_name(node), *self._parse_items("}", lambda: self._entry(self._label))
                )
            else:
                return node

    def _field(self) -> str:
        if self._kind != "name" or self._word in (*KEYWORD_LITERALS, "in"):
            raise self._unexpected_token_error("the name of a field")
        return self._next()

    def _label(self) -> Node:
        return Node("literal", self._at, self._field())

    def _method(self, receiver: Node, name: str) -> Node:
        at = self._at
        _ = self._next()
        args = self._parse_items(")", self._expression)
        prefix = dotted_name(receiver)
        count = 1 if (prefix, name, len(args)) == ("cel", "bind", 3) else MACROS.get((name, len(args)), 0)
        if not count:
            if f"{prefix}.{name}" in OVERLOADS:
                return self._node("call", at, f"{prefix}.{name}", *args)
            return self._node("method", at, name, receiver, *args)
        for variable in args[:count]:
            if variable.kind != "name":
                raise self._error(variable.at, "argument must be a simple name")
        names = tuple(variable.value for variable in args[:count])
        if len(set(names)) < count:
            raise self._error(args[1].at, f"duplicate variable name: {names[0]}")
        parts = args[count:] if name == "bind" else [receiver, *args[count:]]
        return self._node("macro", at, (name.replace("existsOne", "exists_one"), names), *parts)

    def _primary(self) -> Node:
        at = self._at
        if self._kind in ("int", "double"):
            return self._number(at, 1)
        if self._kind in ("raw", "text"):
            return Node("literal", at, self._string())
        if self._word in KEYWORD_LITERALS:
            return Node("literal", at, KEYWORD_LITERALS[self._next()])
        if self._accept("("):
            node = self._expression()
            self._expect(")")
            return node
        if self._accept("["):
            return self._node("list", at, "", *self._parse_items("]", lambda: self._entry(None)))
        if self._accept("{"):
            return self._node("map", at, "", *self._parse_items("}", lambda: self._entry(self._expression)))
        self._accept(".")
        if self._kind != "name" or self._word == "in":
            raise self._unexpected_token_error("a value, a name or a bracket")
        name = self._next()
        if name in RESERVED:
            raise self._error(at, f"reserved identifier: {name}")
        return self._function(name) if self._word == "(" else Node("name", at, name)

    def _function(self, name: str) -> Node:
        at = self._at
        _ = self._next()
        args = self._parse_items(")", self._expression)
        if name != "has" or len(args) != 1:
            return self._node("call", at, name, *args)
        if args[0].kind != "select":
            raise self._error(args[0].at, "invalid argument to has() macro")
        return args[0]._replace(kind="has", at=at)

    def _entry(self, read_key: Callable[[], Node] | None) -> Node:
        is_optional = self._accept("?")
        if read_key is None:
            return self._node("entry", self._at, is_optional, self._expression())
        key = read_key()
        at = self._at
        self._expect(":")
        return self._node("entry", at, is_optional, key, self._expression())

    def _parse_items[T](self, end: str, read: Callable[[], T]) -> list[T]:
        """Parse comma-separated items, and the closing bracket."""
        items: list[T] = []
        while self._word != end or (items and end == ")"):
            items.append(read())
            if not self._accept(","):
                break
        self._expect(end)
        return items

    def _number(self, at: int, sign: int) -> Node:
        if self._kind == "double":
            if (double := float(self._next())) == float("inf"):
                raise self._error(at, "invalid double literal")
            return Node("literal", at, sign * double)
        word = self._next()
        digits = word.rstrip("uU")
        is_unsigned = word[-1] in "uU"
        number = sign * int(digits, 16 if "x" in digits else 10) if len(digits) < 100 else UINT_MAX + 1
        if not INT_MIN <= number <= (UINT_MAX if is_unsigned else INT_MAX):
            raise self._error(at, f"invalid {'uint' if is_unsigned else 'int'} literal")
        return Node("literal", at, Uint(number) if is_unsigned else number)

    def _string(self) -> str | bytes:
        at = self._at
        is_raw = self._kind == "raw"
        word = self._next()
        quoted = word.lstrip("bBrR")
        is_bytes = word[0] in "bB"
        width = 3 if quoted[:3] in ("'''", '"""') else 1
        body = quoted[width:-width].replace("\r\n", "\n").replace("\r", "\n")
        try:
            data = body.encode() if is_raw else b"".join(_unescape(part, is_bytes) for part in ESCAPE.finditer(body))
        except KeyError, ValueError, OverflowError:
            raise self._error(at, "Syntax error: invalid escape sequence in a string") from None
        return data if is_bytes else data.decode()


def _unescape(part: re.Match[str], is_bytes: bool) -> bytes:
    """Convert an escape sequence or a run of plain text to bytes. An invalid escape raises KeyError or ValueError."""
    octal, byte, short, long, letter = part.groups()
    if octal or byte:
        code = int(octal, 8) if octal else int(byte, 16)
        return bytes([code]) if is_bytes else chr(code).encode()
    if short or long:
        if is_bytes:
            raise ValueError
        return chr(int(short or long, 16)).encode()
    return (ESCAPES[letter] if letter else part[0]).encode()
