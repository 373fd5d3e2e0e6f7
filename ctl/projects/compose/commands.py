"""Splits the string form of ``command`` and ``entrypoint`` into arguments, as Docker Compose does.

No shell runs the string, and the rules differ from those of a shell in three ways:

- The command ends at the first operator outside quotes, such as ``&&`` or ``>``.
- A backslash escapes any character, also in double quotes, and it turns ``n`` and ``t`` into a newline and a tab.
- ``$(...)`` and text in backticks are not run. They stay in one argument, even if they contain spaces.

This module is pure (it does no I/O).
"""

import re

from knarr.ctl.projects.compose.scalars import Warned

_QUOTED = r"""'[^']*+'|"(?:\\.|[^\\"])*+\""""
_SUBSTITUTION = r"\\?\$\((?:\\.|[^\\()])*+\)"
_BACKTICKS = rf"""`(?:{_QUOTED}|\\.|[^\\`'"])*+`"""
_PART = re.compile(rf"""{_QUOTED}|{_SUBSTITUTION}|{_BACKTICKS}|\\.|[^ \t\r\n\\'"`();&|<>]""", re.DOTALL)
_TOKEN = re.compile(rf"(?P<word>(?:{_PART.pattern})++)|(?P<operator>[;&|<>]+)|[^ \t\r\n]", re.DOTALL)
_USE_SHELL = "to run it in a shell, write sh -c '...'"


def split_command(value: object) -> object:
    """Split a command string into arguments, with a warning if a part is dropped. Return other values unchanged.

    Raises ValueError. The messages do not repeat the command, because variables may have put secrets in it.
    """
    if not isinstance(value, str):
        return value
    if "\u00a0" in value.partition(" ")[0]:
        raise ValueError("a no-break space (U+00A0) follows the program's name: replace it with a space")
    arguments: list[str] = []
    for token in _TOKEN.finditer(value):
        if token["operator"]:
            if value[token.start() :].strip() == ";":
                break
            return Warned(arguments, f"'{token[0]}' and everything after it is dropped: {_USE_SHELL}")
        if token[0] in "()":
            raise ValueError(f"'{token[0]}' is not allowed outside quotes: {_USE_SHELL}")
        if token[0] == "\\":
            raise ValueError("the command ends with a backslash: remove it")
        if not token["word"]:
            raise ValueError(f"the quote {token[0]} is not closed")
        argument = _PART.sub(_unquote, token[0])
        is_descriptor = re.match("[0-9]", argument) and value.startswith(">", token.end())  # as in 2>&1
        if not is_descriptor:
            arguments.append(argument)
    return arguments


def _unquote(match: re.Match[str]) -> str:
    part = match[0]
    if part.startswith("'"):
        return part[1:-1]
    if part.startswith("`"):
        return re.sub(rf"(?s){_QUOTED}|\\.", _unquote, part)
    if part.startswith('"'):
        part = part[1:-1]
    return re.sub(r"(?s)\\(.)", lambda escape: {"n": "\n", "t": "\t"}.get(escape[1], escape[1]), part)
