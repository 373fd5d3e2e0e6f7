"""Generates pairs of a pattern and a text from a seed, and returns knarr's answer for a pair."""

import posixpath
import random
import re

from knarr.cri_runtime.build.context.ignore import Ignore, IgnoreError
from knarr.formats import patterns, wildcards

NOT_UTF8 = "\udce9"
"""The byte 0xE9, as Python represents it in a file name."""
_REGEX = r"""
    a a a b b b 1 1 . . * * + + ? ? | ( ) [ ] ^ $ - / é
    [a-b] [^a] (a|b) (?:ab) [[:digit:]] [[:^alpha:]] [[:word:]]+ \d \w \s \W \b \B \A \z \Z \. \pL \p{Greek}
    \PN \Q.*\E \x61 \x{e9} \141 \1 {2} {1,2} {,2} {2,1} {1001} (?i) (?s) (?m) (?U) (?P<n>a) (?<m>b) (?=a)
    (?!a) (?<=a) (?#a) (?x) *? ++ \C \e \n \ []a] [a-] [b-a] [\d-a] [\b]
"""
_WILDCARD = r"a a a b b 1 * * * * ? ? / / . - é ^ ! ] [ \ [ab] [^a] [!a] [a-b] [b-a] [^b-a] [a-] [\]] [*] [é] \* \a"
_DOCKER = _WILDCARD + r" ** ** **/ **/ /** [[:digit:]] \d \o + ( | $ {2}"
_DOUBLESTAR = r"a a b b 1 * * * ? ? / / . é , **/ **/ /** ** [ab] [^a] [!a] \* {a,b} {,a/} {a,{b,1}} {*.a,b}"
_PIECES = {"search": _REGEX, "fullmatch": _REGEX, "wildcard": _WILDCARD, "docker": _DOCKER, "doublestar": _DOUBLESTAR}
_KNOWN_DIFFERENCES = {
    # RE2 also tests for a word boundary between the bytes of one character.
    "search": r"\\B.*\0.*[^\0-\x7f]",
    # Docker checks a pattern only when it needs it, and reads stars inside a class or before a final backslash wrongly.
    "docker": r"^!|\[[^\]]*\*[*?\[]|\*.*(\\\0|\[a-\])",
    # doublestar backtracks only to its last star, and misses a match if several stars or a class must match nothing.
    "doublestar": r"\*\*\*|[^/]\*/\*\*|\}\*\*|\*\{,|\*.*\[[!^].*\0.*/",
}
"""The pairs that are left out. Each expression is matched against the pattern, a NUL character and the text."""
_TEXT = [*"aaaaabbb11//.*!A\nék٣α", NOT_UTF8]


def questions(rule: str, seed: int, count: int) -> list[tuple[str, str]]:
    """Return ``count`` pairs. Each pattern has several texts, so that fewer patterns need to be compiled."""
    chance = random.Random(seed)
    pairs = []
    while len(pairs) < count:
        pattern = "".join(chance.choices(_PIECES[rule].split(), k=chance.randint(1, 4)))
        for _ in range(5):
            text = "".join(chance.choices(_TEXT, k=chance.randint(0, 4)))
            if rule in ("docker", "doublestar"):  # their callers pass only clean, relative paths
                pattern, text = (posixpath.normpath(f"/{word}").lstrip("/") or "a" for word in (pattern, text))
            if not re.search(_KNOWN_DIFFERENCES.get(rule, "(?!)"), f"{pattern}\0{text}", re.DOTALL):
                pairs.append((pattern, text))
    return pairs[:count]


def answer(rule: str, pattern: str, text: str) -> str:
    """Return "1" for a match, "0" for none, and "E" for an invalid pattern."""
    if rule == "wildcard" and wildcards.is_malformed(pattern):
        return "E"
    functions = {
        "search": patterns.search,
        "fullmatch": patterns.fullmatch,
        "wildcard": wildcards.matches,
        "docker": lambda pattern, path: Ignore([pattern]).excludes(path),
        "doublestar": wildcards.matches_doublestar,
    }
    try:
        return str(int(functions[rule](pattern, text)))
    except patterns.PatternError, IgnoreError:
        return "E"
