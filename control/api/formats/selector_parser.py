"""Parse label and field selectors into terms, with Kubernetes' error messages.

Source: apimachinery, labels/selector.go and fields/selector.go.

This module is pure (it does no I/O).
"""

import re

SYMBOLS = "=!(),<>"
TOKEN = re.compile(rf"(==|!=|[{SYMBOLS}]|[^{SYMBOLS}\s]+)")
OPERATORS = {"in": "In", "notin": "NotIn", "=": "In", "==": "In", "!=": "NotIn", ">": "Gt", "<": "Lt"}
BINARY = "in, notin, =, ==, !=, gt, lt"
FIELD_PART = re.compile(r"(?:[^\\,]|\\.|\\$)+", re.DOTALL)
"""Matches one comma-separated term of a field selector. A comma can be escaped with a backslash."""
FIELD_TERM = re.compile(r"(.*?)(!=|==|=)(.*)", re.DOTALL)
FIELDS_LENGTH_MAX = 32_768

LabelTerm = tuple[str, str, frozenset[str]]
"""A label requirement as (key, operator, values). The operator is In, NotIn, Exists, DoesNotExist, Gt or Lt."""


class SelectorError(ValueError):
    """The selector cannot be parsed; the message shows where."""


def label_terms(text: str) -> list[LabelTerm]:
    """The terms of a label selector. Raises SelectorError."""
    tokens = [*TOKEN.findall(text), ""]
    terms = list[LabelTerm]()
    at = 0
    while tokens[at]:
        if not _starts_term(tokens[at]):
            raise SelectorError(f"found '{tokens[at]}', expected: !, identifier, or 'end of string'")
        try:
            term, at = _label_term(tokens, at)
        except SelectorError as err:
            raise SelectorError(f"unable to parse requirement: {err}") from None
        terms.append(term)
        if not tokens[at]:
            break
        if tokens[at] != ",":
            raise SelectorError(f"found '{tokens[at]}', expected: ',' or 'end of string'")
        at += 1
        if not _starts_term(tokens[at]):
            raise SelectorError(f"found '{tokens[at]}', expected: identifier after ','")
    return terms


def _is_name(token: str) -> bool:
    return bool(token) and token[0] not in SYMBOLS


def _starts_term(token: str) -> bool:
    """Whether a term can start with this token."""
    return token == "!" or _is_name(token)


def _label_term(tokens: list[str], at: int) -> tuple[LabelTerm, int]:
    """Parse the term at ``tokens[at]``. Return the term and the index of the next token."""
    is_absent = tokens[at] == "!"
    at += is_absent
    key = tokens[at]
    if not _is_name(key):
        raise SelectorError(f"found '{key}', expected: identifier")
    at += 1
    if is_absent or tokens[at] in ("", ","):
        return (key, "DoesNotExist" if is_absent else "Exists", frozenset()), at
    symbol = tokens[at]
    if symbol not in OPERATORS:
        raise SelectorError(f"found '{symbol}', expected: {BINARY}")
    at += 1
    if symbol in ("in", "notin"):
        values, at = _values(tokens, at)
    elif tokens[at] in ("", ","):
        values = {""}
    elif _is_name(tokens[at]):
        values = {tokens[at]}
        at = at + 1
    else:
        raise SelectorError(f"found '{tokens[at]}', expected: identifier")
    return (key, OPERATORS[symbol], frozenset(values)), at


def _values(tokens: list[str], at: int) -> tuple[set[str], int]:
    """Parse a parenthesized list of values, which may be empty strings.

    Return the values and the next token's index.
    """
    if tokens[at] != "(":
        raise SelectorError(f"found '{tokens[at]}' expected: '('")
    if tokens[at + 1] not in (")", ",") and not _is_name(tokens[at + 1]):
        raise SelectorError(f"found '{tokens[at + 1]}', expected: ',', ')' or identifier")
    values = set[str]()
    previous = "("
    while previous != ")":
        at += 1
        token = tokens[at]
        if _is_name(token) and not _is_name(previous):
            values.add(token)
        elif token not in (",", ")"):
            expected = "',' or ')'" if _is_name(previous) else "',', or identifier"
            raise SelectorError(f"found '{token}', expected: {expected}")
        elif not _is_name(previous):
            values.add("")
        previous = token
    return values, at + 1


def field_terms(text: str) -> list[tuple[str, bool, str]]:
    """The terms of a field selector as (field, equal, value). Raises SelectorError."""
    if len(text) > FIELDS_LENGTH_MAX:
        raise SelectorError(f"invalid selector: a field selector may have at most {FIELDS_LENGTH_MAX} characters")
    terms = []
    for part in filter(str.strip, FIELD_PART.findall(text)):
        match = FIELD_TERM.fullmatch(part)
        if match is None:
            raise SelectorError(f"invalid selector: '{text}'; can't understand '{part}'")
        terms.append((match[1].strip(), match[2] != "!=", _unescape(match[3].strip())))
    return terms


def name_selector(name: str) -> str:
    """Return a field selector that matches ``name``. It escapes "=" and ",", which a ClusterRole's name may contain."""
    return "metadata.name=" + re.sub(r"[\\,=]", r"\\\g<0>", name)


def _unescape(value: str) -> str:
    if stray := re.search(r"\\(?![\\,=]).?", re.sub(r"\\[\\,=]", "  ", value)):
        raise SelectorError(f"invalid field selector: invalid escape sequence: {stray[0]}")
    if "=" in re.sub(r"\\[\\,=]", "  ", value):
        raise SelectorError(f"invalid field selector: unescaped character in value: {ord('=')}")
    return re.sub(r"\\([\\,=])", r"\1", value)
