"""Matches names against wildcards, by the rules of the three Go libraries that Docker and Kubernetes' tools use.

- :func:`matches` is ``filepath.Match``. Unlike in a shell, only ``^`` negates a class of characters.
- :func:`docker_expression` is the rule of ``.dockerignore``, from moby/patternmatcher.
- :func:`matches_doublestar` is the rule of Skaffold's sync patterns, from bmatcuk/doublestar.

A match takes at most the length of the pattern times the length of the name. This module is pure (it does no I/O).
"""

import re
from functools import lru_cache

from knarr.formats import patterns

_CHAR = r"\\.|[^\\\]-]"
_RANGE = re.compile(rf"({_CHAR})(?:-({_CHAR}))?", re.DOTALL)
_ITEM = rf"(?:(?:{_CHAR})(?:-(?:{_CHAR}))?)"
_TOKEN = re.compile(rf"(\[\^?+{_ITEM}++\])|(\[\^?+{_ITEM}*+|\\\Z)|(\\?.)", re.DOTALL)
"""Matches one token. Its three groups are a class, an incomplete class or escape, and any other character."""
_DOUBLESTAR = re.compile(r"((?<![^/{,])\*\*/|(?:/|(?<![^/{,]))\*\*(?![^,}]))|" + _TOKEN.pattern, re.DOTALL)
"""Like ``_TOKEN``, with a further group in front for a ``**`` that is a whole component of the path."""
_WILDCARDS = {"*": "[^/]*", "?": "[^/]"}


def has_glob(text: str) -> bool:
    """Whether ``text`` has a wildcard that is not escaped."""
    return any(token in ("*", "?", "[") for token in re.findall(r"\\?.", text))


def is_malformed(pattern: str) -> bool:
    """Whether a pattern has an incomplete class or escape. Go refuses it, but :func:`matches` takes it literally."""
    return any(incomplete for _, incomplete, _ in _TOKEN.findall(pattern))


def matches(pattern: str, name: str) -> bool:
    """Whether a pattern matches the whole name. ``*`` and ``?`` do not match a slash."""
    return _compile(pattern).fullmatch(name) is not None


@lru_cache(512)
def _compile(pattern: str) -> re.Pattern[str]:
    """Compile a pattern for Python's ``re``, which is much quicker to load and to call than RE2.

    As in Go, each part between two stars takes its earliest match. Atomic groups keep ``re`` from trying any other.
    """
    parts = [""]
    for members, incomplete, char in _TOKEN.findall(pattern):
        if char == "*":
            parts.append("")
        else:
            parts[-1] += _translate(members, incomplete, char)
    middle = "".join(f"(?>[^/]*?{part})" for part in parts[1:-1] if part)
    return re.compile(parts[0] + middle + (f"[^/]*{parts[-1]}" if parts[1:] else ""))


def _translate(members: str, incomplete: str, char: str) -> str:
    """Return the regular expression for the groups of one ``_TOKEN``."""
    if not members:
        return _WILDCARDS.get(char) or re.escape(incomplete or char[-1])
    is_negated = members[1] == "^"
    bounds = [(first[-1], (last or first)[-1]) for first, last in _RANGE.findall(members[1 + is_negated : -1])]
    ranges = "".join(f"{re.escape(low)}-{re.escape(high)}" for low, high in bounds if low <= high)
    if not ranges:  # a class may not be empty
        return r"[\s\S]" if is_negated else r"[^\s\S]"
    return f"[^{ranges}]" if is_negated else f"[{ranges}]"


def docker_expression(pattern: str) -> str:
    """Translate a pattern of ``.dockerignore`` for RE2, which must match the whole path. Raises PatternError.

    Docker passes classes, escapes and the characters ``|^{}`` to Go's ``regexp`` unchanged. Therefore ``[[:digit:]]``
    matches a digit, and ``*.pem|*.key`` matches both kinds of file. It checks the syntax of ``filepath.Match`` only up
    to the first star that follows some other character.
    """
    if is_malformed(re.split(r"(?<=[^*\\])\*(?![^\[]*\])", pattern, maxsplit=1)[0]):
        raise patterns.PatternError('a "[" or "\\" is not complete; write "\\[" or "\\\\" for the character itself')
    if plain := re.fullmatch(r"\*\*([^*?\[\]\\]*)|([^*?\[\]\\]*)(\*\*)?", pattern):
        if plain[1] is None:
            return re.escape(plain[2]) + ("(?s:.*)" if plain[3] else "")
        return ("(?s:.*/)?" if plain[1].startswith("/") else "(?s:.*)") + re.escape(plain[1].removeprefix("/"))

    def translate(token: re.Match[str]) -> str:
        if token[0].startswith("**"):
            return ".*" if token.end() == len(pattern) else "(?:.*/)?"
        return _WILDCARDS.get(token[0]) or (token[0] if token[0][0] == "\\" else "\\" + token[0])

    expression = "^" + re.sub(r"(?s)\*\*/?|\\.|[*?.+()$]", translate, pattern) + "$"
    patterns.regex(expression)
    return f"(?s:.*)(?:{expression})(?s:.*)" if "|" in pattern else expression


def matches_doublestar(pattern: str, path: str) -> bool:
    """Whether a pattern, which may also have ``**``, ``{a,b}`` and ``[!a]``, matches the whole path."""
    expression = ""
    depth = 0
    for stars, members, incomplete, char in _DOUBLESTAR.findall(pattern.replace("[!", "[^")):
        if stars:
            expression += {"**/": "(?:.*/)?", "/**": "(?:/.*)?", "**": ".*"}[stars]
        elif (char == "{" and "," in pattern) or (char in (",", "}") and depth):
            expression += {"{": "(?:", ",": "|", "}": ")"}[char]
            depth += (char == "{") - (char == "}")
        else:
            expression += _translate(members, incomplete, char)
    try:
        return patterns.fullmatch(f"(?s){expression}", path)
    except patterns.PatternError:  # such as a brace that is not closed
        return False
