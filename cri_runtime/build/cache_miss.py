"""Explain why a step was not in the cache: compare its inputs with those of the same step in the last build.

This module is pure (it does no I/O).
"""

from collections.abc import Mapping

BELOW = "below"
TEXT = "instruction"
FILE = "file "
_NAMES_SHOWN_MAX = 3


def explain_miss(before: Mapping[str, str], now: Mapping[str, str], use_cache: bool = True) -> str:
    """Return a message that explains why a build step missed the cache.

    ``before`` and ``now`` are the step's inputs in the previous build and the current build. Their keys are ``below``
    (the parent layers), ``instruction`` and ``file PATH``. RUN steps also have ``command``, ``variable NAME``,
    ``user``, ``directory``, ``network`` and ``mount PATH``.
    """
    if not use_cache:
        return "the cache was disabled"
    if not before:
        return "no step at this position was built before"
    changed = {key for key in {*before, *now} if before.get(key) != now.get(key)}
    if TEXT in changed:
        return f"the instruction was: {before.get(TEXT, '')}"
    files = sorted(key.removeprefix(FILE) for key in changed if key.startswith(FILE))
    others = sorted(key for key in changed if not key.startswith(FILE) and key != BELOW)
    reasons = [f"{_format_names(files)} changed"] if files else []
    reasons += [f"{_format_names(others)} changed"] if others else []
    if BELOW in changed:
        reasons.append("an earlier step or the base image changed")
    return ", and ".join(reasons) or "its layer is no longer in the store"


def _format_names(names: list[str]) -> str:
    shown = ", ".join(names[:_NAMES_SHOWN_MAX])
    return f"{shown} and {len(names) - _NAMES_SHOWN_MAX} more" if len(names) > _NAMES_SHOWN_MAX else shown
