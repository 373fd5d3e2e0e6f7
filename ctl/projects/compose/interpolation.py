"""Variable interpolation in Compose files (``${NAME:-default}``), and env file parsing.

This module is pure (it does no I/O).
"""

import re
from collections import ChainMap
from collections.abc import Callable, Iterator, Mapping
from typing import Self

from knarr.ctl.projects.compose.limits import DEPTH_MAX, TEXT_MAX
from knarr.formats.text import NOT_UTF8, has_invalid_bytes

Warn = Callable[[str], None]

_REFERENCE = re.compile(r"\$(?:(\$)|([A-Za-z_]\w*)|\{)", re.ASCII)
_BRACE = re.compile("[{}]")
_BRACED = re.compile(r"([A-Za-z_]\w*)(?:(:?)([-+?])(.*))?", re.ASCII | re.DOTALL)
_SKIPPED = re.compile(r"(?:\s+|#.*)*")
_NAME = re.compile(r"(?:export[ \t]+)?([\w.\[\]-]+)[^\S\n]*(?:([=:])[^\S\n]*|$)", re.MULTILINE)
_VALUE = re.compile(r"""'((?:\\.|[^\\'])*)'|"((?:\\.|[^\\"])*)"|(?!['"])([^\n]*)""", re.DOTALL)
_ESCAPES = dict(zip('abfnrtv\\"', '\a\b\f\n\r\t\v\\"', strict=True)) | {"$": "$$"}
_TOO_LONG = f"variables expand to more than {TEXT_MAX >> 20} MiB: look for variables that repeat each other"


class RequiredVariableError(ValueError):
    """Raised when the variable in ``${NAME:?reason}`` has no value."""

    def __init__(self, name: str, reason: str) -> None:
        remedy = reason or "set it in the environment or in .env"
        super().__init__(f"required variable {name} is missing a value: {remedy}")
        self.name = name
        self.reason = reason


class UnsetVariableWarning(str):
    """A warning message about an unset variable, which also carries the variable's name."""

    name: str

    @classmethod
    def about(cls, name: str) -> Self:
        """Create the warning for a variable, with the same wording as Docker Compose."""
        warning = cls(f'The "{name}" variable is not set. Defaulting to a blank string.')
        warning.name = name
        return warning


def interpolate(text: str, variables: Mapping[str, str], warn: Warn) -> str:
    """Expand ``$NAME`` and ``${NAME}`` as a shell does, and ``$$`` to ``$``. Raises ValueError."""
    result = ""
    at = 0
    while match := _REFERENCE.search(text, at):
        result += text[at : match.start()]
        at = match.end()
        if match[1]:
            result += "$"
        elif match[2]:
            result += _value(match[2], variables, warn)
        else:
            end = _closing_brace(text, at)
            result += _value(text[at:end], variables, warn)
            at = end + 1
        if len(result) > TEXT_MAX:
            raise ValueError(_TOO_LONG)
    return result + text[at:]


def find_variables(text: str) -> Iterator[tuple[str, str, str]]:
    """Yield (name, operator, operand) for each variable reference, such as ("A", "-", "b") for ``${A:-b}``.

    Raises ValueError if a brace is not closed.
    """
    for match in _REFERENCE.finditer(text):
        if match[2]:
            yield match[2], "", ""
        elif not match[1] and (braced := _BRACED.fullmatch(text, match.end(), _closing_brace(text, match.end()))):
            yield braced[1], braced[3] or "", braced[4] or ""


def _closing_brace(text: str, start: int) -> int:
    depth = 1
    for brace in _BRACE.finditer(text, start):
        depth += 1 if brace[0] == "{" else -1
        if not depth:
            return brace.start()
        if depth > DEPTH_MAX:
            raise ValueError(f"'${{' is nested more than {DEPTH_MAX} levels deep: move a part to a variable of its own")
    if (last := text.rfind("}", start)) >= 0:  # the default contains a single "{"
        return last
    raise ValueError("'${' has no '}': write $$ for a dollar sign")


def _value(expression: str, variables: Mapping[str, str], warn: Warn) -> str:
    """Evaluate the text inside ``${...}``, such as ``NAME:-default``."""
    if not (match := _BRACED.fullmatch(expression)):
        raise ValueError("invalid interpolation format: write ${NAME} or ${NAME:-default}, and $$ for a dollar sign")
    name, colon, operator, word = match.groups()
    value = variables.get(name)
    is_set = bool(value) if colon else value is not None
    if not operator and not is_set:
        warn(UnsetVariableWarning.about(name))
    if operator == "?" and not is_set:
        raise RequiredVariableError(name, interpolate(word, variables, warn))
    if operator == ("+" if is_set else "-"):
        return interpolate(word, variables, warn)
    return value or ""


def parse_env_file(text: str, variables: Mapping[str, str], warn: Warn) -> dict[str, str]:
    """Parse an env file. References are looked up in ``variables`` first, and then in the file's earlier lines.

    Raises ValueError with the line number. The message omits the value, which may be a secret.
    """
    result: dict[str, str] = {}
    known = ChainMap(dict(variables), result)
    at = size = 0
    while (at := _skip(text, at)) < len(text):
        try:
            if not (name := _NAME.match(text, at)):
                raise ValueError("expected NAME=VALUE, with no spaces in the name")
            if not (value := _VALUE.match(text, name.end())):
                raise ValueError("the quote is not closed")
            if name[2]:
                result[name[1]] = _unquote(value, known, warn)
            elif name[1] in variables:
                result[name[1]] = variables[name[1]]
            if (size := size + len(result.get(name[1], ""))) > TEXT_MAX:
                raise ValueError(_TOO_LONG)
        except ValueError as err:
            number = text.count("\n", 0, at) + 1
            raise ValueError(f"line {number}: {err}") from err
        at = value.end()
    return result


def _skip(text: str, at: int) -> int:
    """Skip any whitespace and comments from index ``at``, and return the index of the next character."""
    match = _SKIPPED.match(text, at)
    return match.end() if match else at


def _unquote(value: re.Match[str], variables: Mapping[str, str], warn: Warn) -> str:
    single, double, bare = value.groups()
    bare = bare and bare.partition(" #")[0].rstrip()
    if has_invalid_bytes(single or double or bare or ""):
        raise ValueError(f"the value is {NOT_UTF8}")
    if single is not None:
        return single.replace("\\'", "'")
    if double is not None:
        return interpolate(re.sub(r"\\(0[0-3][0-7]{2}|.)", _unescape, double), variables, warn)
    return interpolate(bare, variables, warn)


def _unescape(escape: re.Match[str]) -> str:
    return chr(int(escape[1], 8)) if len(escape[1]) > 1 else _ESCAPES.get(escape[1], escape[0])
