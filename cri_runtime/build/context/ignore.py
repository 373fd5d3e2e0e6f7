"""Decide which files a ``.dockerignore`` file excludes from the build context.

Patterns use the syntax of Go's ``filepath.Match``, plus ``**``. The last match wins, and ``!`` re-includes files. As in
Docker, a pattern that matches a directory applies to the files inside only if the pattern changed whether the directory
itself is excluded. For example, ``!docs`` after ``**/*.md`` re-includes nothing.

Source: the Dockerfile reference, ".dockerignore file". This module is pure (it does no I/O).
"""

import posixpath
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from knarr.cri_runtime.build.errors import BuildError
from knarr.formats import wildcards
from knarr.formats.patterns import PatternError, compile_set
from knarr.formats.text import NOT_UTF8, decode_source, has_invalid_bytes

DOCKERIGNORE = ".dockerignore"


class IgnoreError(ValueError):
    """A line of ``.dockerignore`` is not a valid pattern. The message includes the line number."""


@dataclass(frozen=True)
class _Rule:
    expression: str
    names: tuple[str, ...]
    keeps: bool


class Ignore:
    """The parsed rules of a ``.dockerignore`` file."""

    def __init__(self, lines: Iterable[str] = ()) -> None:
        """Read the file's lines. Raises IgnoreError."""
        self._rules = [rule for number, line in enumerate(lines, 1) if (rule := _rule(number, line))]
        try:
            self._matching = compile_set(rule.expression for rule in self._rules) if self._rules else None
        except PatternError as err:
            raise IgnoreError(f"line {len(self._rules)}: {err}") from None
        self._last_directory = "", frozenset[int]()
        """The last result of :meth:`_applied_to`, because consecutive files usually share their directory."""

    @classmethod
    def read(cls, content: bytes, name: object = DOCKERIGNORE) -> Ignore:
        """Parse a ``.dockerignore`` file. Raises BuildError, with ``name`` as the file name in the message."""
        try:
            return cls(decode_source(content).split("\n"))
        except (UnicodeDecodeError, IgnoreError) as err:
            raise BuildError(0, f"{name}: {err}") from None

    @classmethod
    def from_flags(cls, patterns: Iterable[str]) -> Ignore:
        """Read the patterns of ``COPY --exclude``. Raises IgnoreError.

        Unlike in a file, ``#`` does not begin a comment, and a pattern that begins with ``/`` matches nothing.
        """
        return cls(f" {pattern}" for pattern in patterns if not pattern.startswith(("/", "!/")))

    @property
    def patterns(self) -> list[str]:
        """The normalized patterns without comments and blank lines, in the form that a BuildKit client accepts."""
        return ["!" * rule.keeps + "/".join(rule.names) for rule in self._rules if rule.names != ("",)]

    def excludes(self, path: str) -> bool:
        """Whether the file or directory ``path`` (relative, with ``/``) is excluded."""
        if not self._rules:
            return False
        return self._decide(path, self._applied_to(path.rpartition("/")[0]))[0]

    def _applied_to(self, directory: str) -> frozenset[int]:
        """Return the indexes of the rules that excluded or re-included ``directory`` or any of its ancestors."""
        previous, applied = self._last_directory
        if directory != previous:
            applied = frozenset()
            for step in _parents(directory) if directory else ():
                applied = self._decide(step, applied)[1]
            self._last_directory = directory, applied
        return applied

    def _decide(self, path: str, applied: frozenset[int]) -> tuple[bool, frozenset[int]]:
        """Return whether ``path`` is excluded, and ``applied`` plus the rules that excluded or re-included it."""
        verdict = False
        for index in sorted(applied.union(self._matching(path) if self._matching else ())):
            rule = self._rules[index]
            if index in applied or rule.keeps == verdict:
                applied |= {index}
                verdict = not rule.keeps
        return verdict, applied

    def prunes(self, directory: str) -> bool:
        """Whether an excluded directory can be skipped, because no later pattern includes a file below it."""
        if not self.excludes(directory):
            return False
        names = directory.split("/")
        return not any(rule.keeps and _may_be_below(rule.names, names) for rule in self._rules)


def _rule(number: int, line: str) -> _Rule | None:
    text = line.strip()
    if not text or line.startswith("#"):
        return None
    if has_invalid_bytes(text):
        raise IgnoreError(f"line {number} is {NOT_UTF8}")
    keeps = text.startswith("!")
    if text == "!":
        raise IgnoreError(f'line {number}: "!" needs a pattern after it')
    pattern = posixpath.normpath(text.removeprefix("!").strip()).lstrip("/")
    try:
        return _Rule(wildcards.docker_expression(pattern), tuple(pattern.split("/")), keeps)
    except PatternError as err:
        raise IgnoreError(f'line {number}: syntax error in pattern "{text}": {err}') from err


def _parents(path: str) -> Sequence[str]:
    names = path.split("/")
    return ["/".join(names[:depth]) for depth in range(1, len(names) + 1)]


def _may_be_below(pattern: Sequence[str], names: Sequence[str]) -> bool:
    """Whether a pattern can match something below a directory."""
    if any(char in "|^{" for char in "".join(pattern)):  # see docker_expression()
        return True
    for component, name in zip(pattern, names, strict=False):
        if "**" in component or "[" in component or "\\" in component:  # these may stand for a slash
            return True
        if not wildcards.matches(component, name):
            return False
    return len(pattern) > len(names)
