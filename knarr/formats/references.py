"""Expands the ``$(NAME)`` references of pods and of kustomize. This module is pure (it does no I/O)."""

import re
from collections.abc import Callable

EXPANDED_MAX = 8 << 20
"""The number of characters that the references in one list of texts may insert in total.

Linux starts no program whose arguments and environment exceed 6 MiB.
"""
_REFERENCE = re.compile(r"\$\$|\$\(([^)]*)\)")


class ExpansionError(ValueError):
    """The references insert too much text, as happens if each variable repeats the previous one several times."""


class Expander:
    """Expands texts that share one limit. ``lookup`` returns a variable's value, or None if it is not defined."""

    def __init__(self, lookup: Callable[[str], str | bytes | None]) -> None:
        self._lookup = lookup
        self._inserted = 0

    def expand(self, text: str) -> str:
        """Replace ``$$`` with ``$``, and each reference to a known variable with its value. Raises ExpansionError."""
        end = text.rfind(")") + 1  # the rest has no reference, and searching it would take quadratic time
        return _REFERENCE.sub(self._replace, text[:end]) + text[end:].replace("$$", "$")

    def _replace(self, match: re.Match[str]) -> str:
        value = "$" if match[1] is None else self._lookup(match[1])
        if value is None:
            return match[0]
        self._inserted += len(value)
        if self._inserted > EXPANDED_MAX:
            limit = f"$(NAME) references insert more than {EXPANDED_MAX >> 20} MiB"
            raise ExpansionError(f"{limit}, at {match[0][:80]}: look for variables that repeat each other")
        return value if isinstance(value, str) else value.decode(errors="replace")


def referenced_names(text: str) -> set[str]:
    """The names in the ``$(NAME)`` references of ``text``."""
    return {match[1] for match in _REFERENCE.finditer(text, 0, text.rfind(")") + 1) if match[1] is not None}
