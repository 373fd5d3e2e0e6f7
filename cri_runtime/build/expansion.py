"""Expand the shell-like words of a Dockerfile: quotes, escapes and variables.

Source: the Dockerfile reference, "Environment replacement": ``$v``, ``${v}``, ``${v:-word}``, ``${v:+word}``,
``${v:?word}`` and the same without a colon, ``${v#pattern}``, ``##``, ``%``, ``%%``, ``/pattern/new`` and ``//``.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Mapping
from typing import Any

from knarr.formats import patterns
from knarr.formats.text import to_unicode

_NAME = re.compile(r"\d+|\w+|[@*#?$!-]")
_OPERATORS = ("##", "%%", "//", ":-", ":+", ":?", "#", "%", "/", "-", "+", "?")
_MATCH_LENGTH_MAX = 16 << 10
LENGTH_MAX = 4 << 20
"""Maximum length of an expanded text. Variables that repeat other variables could otherwise fill the memory."""


class WordError(ValueError):
    """A quote or brace is not closed, a required variable is not set, or the expanded text is too long."""


def expand(text: str, variables: Mapping[str, str], escape: str = "\\") -> str:
    """Replace the variables in a word, and remove quotes and escapes. Raises WordError."""
    word = _Expander(text, variables, escape).run()
    if "\0" in word:
        raise WordError(f"{text[:80]!r} contains a NUL character")
    return word


def expand_only(text: str, variables: Mapping[str, str]) -> str:
    """Replace the variables in a here-document. Quotes are kept, and the escape character is always the backslash.

    Raises WordError.
    """
    return _Expander(text, variables, "\\", quotes=False).run()


def split_words(text: str, escape: str = "\\") -> list[str]:
    """Split at blanks outside quotes. Quotes and escapes are kept for :func:`expand`.

    A quote that is not closed extends to the end of the text.
    """
    escaped = f"{re.escape(escape)}."
    return re.findall(rf"""(?:{escaped}|'[^']*'?|"(?:{escaped}|[^"])*+"?|\S)++""", text)


def has_open_quote(text: str, escape: str = "\\") -> bool:
    """Return whether the text ends inside an unclosed quote."""
    # A word that is appended inside quotes does not become a separate word.
    return split_words(f"{text}  end", escape)[-1] != "end"


class _Expander:
    """Expands the variables, quotes and escapes in a word, in a single pass."""

    def __init__(self, text: str, variables: Mapping[str, str], escape: str, quotes: bool = True) -> None:
        self._text = text
        self._variables = variables
        self._escape = escape
        self._quotes = quotes
        self._at = 0
        self._keeps_escapes = False

    def run(self) -> str:
        try:
            return self._until("")
        except RecursionError:
            raise WordError("variables are nested too deeply") from None

    def _read_operand(self, stop: str, keeps_escapes: bool) -> str:
        """Read the operand in an expression such as ``${name:-operand}`` or ``${name#operand}``.

        Patterns need ``keeps_escapes``, so that escaped wildcards stay literal.
        """
        outer = self._keeps_escapes
        self._keeps_escapes = keeps_escapes
        word = self._until(stop)
        self._keeps_escapes = outer
        return word

    def _until(self, stop: str, in_double: bool = False) -> str:
        """Expand the text up to the next unquoted ``stop`` character, or to the end if ``stop`` is empty."""
        out = ""
        while self._at < len(self._text):
            char = self._text[self._at]
            self._at += 1
            if char == stop:
                return out
            if char == self._escape:
                out += self._read_escape(in_double)
            elif char == "$":
                out += self._variable()
            elif char == "'" and self._quotes and not in_double:
                out += self._read_single_quoted()
            elif char == '"' and self._quotes and not in_double:
                out += self._until('"', in_double=True)
            else:
                out += char
            _check_length(len(out))
        if stop:
            raise WordError(f"a {stop} is missing in {self._text[:80]}")
        return out

    def _read_escape(self, in_double: bool) -> str:
        char = self._text[self._at : self._at + 1]
        self._at += 1
        is_literal = in_double and char not in ('"', "$", self._escape)
        return self._escape + char if is_literal or self._keeps_escapes else char

    def _read_single_quoted(self) -> str:
        end = self._text.find("'", self._at)
        if end < 0:
            raise WordError(f"a ' is not closed in {self._text[:80]}")
        out = self._text[self._at : end]
        self._at = end + 1
        return out

    def _variable(self) -> str:
        if self._text[self._at : self._at + 1] == "{":
            self._at += 1
            return self._read_braced()
        match = _NAME.match(self._text, self._at)
        if match is None:
            return "$"
        self._at = match.end()
        return self._variables.get(match[0], "")

    def _read_braced(self) -> str:
        match = _NAME.match(self._text, self._at)
        if match is None:
            raise WordError("${ is not followed by a variable name")
        name = match[0]
        self._at = match.end()
        if self._text[self._at : self._at + 1] == "}":
            self._at += 1
            return self._variables.get(name, "")
        operator = next((op for op in _OPERATORS if self._text.startswith(op, self._at)), None)
        if operator is None:
            raise WordError(f"${{{name}: unknown modifier, or a }} is missing")
        self._at += len(operator)
        if operator in ("/", "//"):
            pattern = self._read_operand("/", keeps_escapes=True)
            new = self._read_operand("}", keeps_escapes=True)
            return _replace(self._variables.get(name, ""), pattern, new, all_of_it=operator == "//")
        word = self._read_operand("}", keeps_escapes=operator[0] in "#%")
        return self._apply_modifier(name, operator, word)

    def _apply_modifier(self, name: str, operator: str, word: str) -> str:
        value = self._variables.get(name)
        if operator in ("#", "##", "%", "%%"):
            return _trim(value or "", word, operator)
        present = bool(value) if operator.startswith(":") else value is not None
        match operator[-1]:
            case "-":
                return value or "" if present else word
            case "+":
                return word if present else ""
            case _:
                if not present:
                    raise WordError(f"{name}: {word or 'is not set'}")
                return value or ""


def _trim(value: str, pattern: str, operator: str) -> str:
    """Remove the shortest or longest prefix (``#``) or suffix (``%``) that matches the glob."""
    is_suffix = operator.startswith("%")
    step = -1 if is_suffix else 1  # a suffix is a prefix of the reversed value
    parts = _translate(pattern, ".*" if len(operator) == 2 else ".*?")[::step]
    match = _compile(parts, value).match(to_unicode(value)[::step])
    return value[::step][match.end() :][::step] if match else value


def _replace(value: str, pattern: str, new: str, all_of_it: bool) -> str:
    if all_of_it:
        # BuildKit passes the text to Go's regexp package, for which $name is a group of the match. There are no groups.
        new = re.sub(r"\$(?:(\$)|\w+|\{\w+\})", r"\1", new)
    pieces: list[str] = []
    end = 0
    for match in _compile(_translate(pattern, ".*"), value).finditer(to_unicode(value)):
        if pieces and (not all_of_it or match.end() == end):  # Go skips an empty match directly after another match
            break
        pieces.append(value[end : match.start()])
        end = match.end()
    _check_length(len(value) + len(new) * len(pieces))
    return new.join([*pieces, value[end:]])


def _check_length(length: int) -> None:
    if length > LENGTH_MAX:
        raise WordError(f"the expanded text is longer than {LENGTH_MAX} characters")


def _translate(pattern: str, star: str) -> list[str]:
    """Return a regular expression for each token of a pattern. Only ``*`` and ``?`` are wildcards, not ``[``."""
    parts = []
    for token in re.findall(r"\\?.", pattern, re.DOTALL):
        if token[0] == "\\" and token[1:] not in ("*", "?", "\\", "/", "}"):
            raise WordError(f'the pattern "{pattern}" has the invalid escape {token}: remove the backslash')
        parts.append({"*": star, "?": "."}.get(token) or re.escape(token[-1]))
    return parts


def _compile(parts: list[str], value: str) -> Any:
    """Compile the result of :func:`_translate`, unless matching it against ``value`` could take too long."""
    if max(len(parts), len(value)) > _MATCH_LENGTH_MAX:
        raise WordError(f"a value of more than {_MATCH_LENGTH_MAX} characters cannot be matched with a pattern")
    try:
        return patterns.regex("(?s)" + "".join(parts))
    except patterns.PatternError as err:
        raise WordError(str(err)) from None
