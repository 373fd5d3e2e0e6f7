"""Generates random text from a grammar. Pure.

In a pattern, ``⟨a¦b⟩`` is one of the alternatives, ``«a»`` is optional, and ``@name`` is one of the patterns of the
rule with that name. The notation is not ASCII, because shell commands and templates use all of ASCII's brackets.
"""

import random
import re
from collections.abc import Mapping, Sequence

OPTIONAL_SHARE = 0.35
INNERMOST_CHOICE = re.compile(r"⟨([^⟨⟩«»]*)⟩|«([^⟨⟩«»]*)»")


def expand(pattern: str, rules: Mapping[str, Sequence[str]], rng: random.Random) -> str:
    """Return one of the texts that the pattern describes."""

    def choose(match: re.Match[str]) -> str:
        if match[1] is not None:
            return rng.choice(match[1].split("¦"))
        return match[2] if rng.random() < OPTIONAL_SHARE else ""

    while INNERMOST_CHOICE.search(pattern):
        pattern = INNERMOST_CHOICE.sub(choose, pattern)
    return re.sub(r"@([a-z]+)", lambda match: expand(rng.choice(rules[match[1]]), rules, rng), pattern)
