"""The error for invalid YAML, with hints for common mistakes."""

import re
from collections.abc import Callable

import yaml

from knarr.formats.yaml_reader.nodes import Member

Warn = Callable[[str], object]

_INVISIBLE = {
    "\u00a0": "a no-break space (U+00A0)",
    "\u200b": "a zero-width space (U+200B)",
    "\u3000": "an ideographic space (U+3000)",
    "\ufeff": "a byte order mark (U+FEFF)",
}
"""Characters that look blank in text copied from a web page, but that YAML does not treat as whitespace."""
_AFTER_COLON = rf"[\s-]*+[\w./-]+:[{''.join(_INVISIBLE)}]"
_HINTS = {
    r"\s*\t": "is indented with a tab: YAML requires spaces",
    _AFTER_COLON: "has a no-break space after the colon: YAML requires a regular space",
    r"\s*```": "is a Markdown code fence: remove it",
    r"\s*//": "is a comment in another language: YAML comments begin with #",
}
"""The error messages for common YAML mistakes, keyed by a pattern that matches the start of the line."""


class YamlError(ValueError):
    """The YAML text is invalid. The message includes the line number but no values, because they may be secrets."""

    def __init__(self, message: str, key: str = "") -> None:
        super().__init__(f"{key}: {message}" if key else message)
        self.message = message
        self.key = key


class LimitError(YamlError):
    """The text is nested too deeply, or its aliases make it too large."""


def syntax_error(err: yaml.YAMLError, text: str) -> YamlError:
    """Convert a PyYAML error to a YamlError, with a hint if it looks like a common mistake."""
    mark = getattr(err, "problem_mark", None)
    if mark is None:
        return YamlError(f"not YAML: {' '.join(str(err).split())}")
    lines = text.split("\n")
    for number in (mark.line, mark.line - 1, 0):  # the mistake may be in a line before the error
        line = lines[number] if 0 <= number < len(lines) else ""
        for pattern, message in _HINTS.items():
            if re.match(pattern, line):
                return YamlError(f"not YAML: line {number + 1} {message}")
    problem = " ".join(filter(None, (getattr(err, "problem", None), getattr(err, "context", None))))
    return YamlError(f"not YAML: line {mark.line + 1}, column {mark.column + 1}: {problem}")


def check_invisible(member: Member) -> None:
    """Raise YamlError if a character such as a no-break space is used as indentation or after a colon."""
    key, value = member
    if not value.style and not value.text.isascii() and re.match(_AFTER_COLON, value.text):
        raise YamlError(f"line {value.line} {_HINTS[_AFTER_COLON]}", key.text)
    if not key.style and key.text[:1] in _INVISIBLE:
        raise YamlError(f"not YAML: line {key.line} is indented with {_INVISIBLE[key.text[0]]}: YAML requires spaces")
