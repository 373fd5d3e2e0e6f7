"""Parse the text of a Dockerfile into nodes: directives, comments, continued lines, flags, here-documents. Pure.

:mod:`.instructions` interprets the arguments of the nodes.

Source: the Dockerfile reference, "Format", "Parser directives", "Here-Documents".
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from knarr.containers.image_names import base_name
from knarr.cri_runtime.build.errors import DockerfileError
from knarr.cri_runtime.build.expansion import WordError, split_words
from knarr.formats.text import decode_text

_DIRECTIVE = re.compile(r"#\s*([A-Za-z][A-Za-z0-9]*)\s*=\s*(.+?)\s*\Z")
_KNOWN_DIRECTIVES = ("syntax", "escape", "check")
_HEREDOC = re.compile(r"\d*<<(-?)(['\"]?)([A-Za-z_.][A-Za-z0-9_.-]*)\2(?!<)")
_HEREDOC_INSTRUCTIONS = ("RUN", "COPY", "ADD")
_FLAG = re.compile(r"""--[a-z][a-z-]*(?:=(?:"[^"]*"|'[^']*'|[^\s"'])*)?(?:\s+|\Z)""")
_QUOTED = re.compile(r"""(["'])(.*?)\1""")
_UNREADABLE = re.compile("[\udc80-\udcff]")
_NO_CHECKS = "the check directive has no effect: this builder runs no build checks"
BYTES_MAX = 4 << 20


@dataclass(frozen=True)
class Heredoc:
    """A here-document in the Dockerfile: ``COPY <<EOF /x``."""

    name: str
    content: str
    expand: bool
    """Whether variables are replaced: not if the name was quoted."""


@dataclass(frozen=True)
class Node:
    """One instruction, not yet interpreted."""

    keyword: str
    """In upper case."""
    flags: tuple[tuple[str, str], ...]
    """``--name=value`` before the arguments, in order; ``""`` for a flag without value."""
    text: str
    """The arguments, joined to one line."""
    line: int
    """The line where the instruction begins, 1-based."""
    heredocs: tuple[Heredoc, ...] = field(default=())


@dataclass(frozen=True)
class Dockerfile:
    """A parsed Dockerfile."""

    nodes: tuple[Node, ...]
    escape: str
    """The character that continues lines and escapes others: backslash or backtick."""
    warnings: tuple[str, ...] = ()
    """One for each directive that has no effect."""


def parse(data: bytes) -> Dockerfile:
    """Parse a Dockerfile. Raises DockerfileError with the line."""
    if len(data) > BYTES_MAX:
        raise DockerfileError(0, f"the Dockerfile is larger than {BYTES_MAX} bytes")
    lines = _text(data).split("\n")
    directives = _directives(lines)
    escape = directives.get("escape", "\\")
    nodes = tuple(_nodes(lines, escape))
    if not nodes:
        raise DockerfileError(0, "the Dockerfile is empty: it needs at least a FROM")
    for node in nodes:
        if _UNREADABLE.search("".join([node.text, *(document.content for document in node.heredocs)])):
            raise DockerfileError(node.line, "this is not UTF-8 text: save the Dockerfile in that encoding")
    wants_checks = re.search(r"error\s*=\s*(1|t)|experimental", directives.get("check", ""), re.IGNORECASE)
    return Dockerfile(nodes, escape, (_NO_CHECKS,) if wants_checks else ())


def _text(data: bytes) -> str:
    """Decode the text by its byte order mark, else as UTF-8. Undecodable bytes are kept: they may be in a comment."""
    try:
        return decode_text(data)
    except UnicodeDecodeError:
        return data.decode("utf-8", "surrogateescape").replace("\r\n", "\n")


def _check_syntax(line: int, image: str) -> None:
    """Refuse a file for another builder. The image names of all Dockerfile frontends begin with ``dockerfile``."""
    if not base_name(image.split()[0]).startswith("dockerfile"):
        raise DockerfileError(line, f'the frontend "{image}" is not supported: only Dockerfiles can be built')


def _directives(lines: list[str]) -> dict[str, str]:
    """The values of the directives, by name. They must be the first lines of the file."""
    directives: dict[str, str] = {}
    for number, line in enumerate(lines, 1):
        match = _DIRECTIVE.match(line.strip())
        if match is None or match[1].lower() not in _KNOWN_DIRECTIVES:
            break
        name = match[1].lower()
        value = match[2]
        if name in directives:
            raise DockerfileError(number, f"the {name} directive is specified twice")
        directives[name] = value
        if name == "syntax":
            _check_syntax(number, value)
        if name == "escape" and value not in ("\\", "`"):
            raise DockerfileError(number, f'the escape character must be "\\" or "`", not "{value}"')
    return directives


def _nodes(lines: list[str], escape: str) -> Iterator[Node]:
    continued = re.compile(rf"(?<!{re.escape(escape)}){re.escape(escape)}[ \t]*\Z")
    at = 0
    while at < len(lines):
        if _is_blank_or_comment(lines[at]):
            at += 1
            continue
        start = at
        parts = list[str]()
        while at < len(lines):
            line = lines[at]
            at = at + 1
            if parts and _is_blank_or_comment(line):
                continue
            match = continued.search(line)
            parts.append(line[: match.start()] if match else line)
            if match is None:
                break
        joined = "".join(parts)  # without a separator: a word may continue on the next line
        if not joined.strip():
            continue
        keyword, flags, text = _split(joined)
        heredocs: tuple[Heredoc, ...] = ()
        inner = _split(text)[0] if keyword == "ONBUILD" and text else keyword
        if inner in _HEREDOC_INSTRUCTIONS:
            heredocs, at = _heredocs(_words(text, escape), lines, at, start + 1)
        yield Node(keyword, flags, text, start + 1, heredocs)


def _is_blank_or_comment(line: str) -> bool:
    stripped = line.strip()
    return not stripped or stripped.startswith("#")


def _split(text: str) -> tuple[str, tuple[tuple[str, str], ...], str]:
    """Split an instruction into keyword, flags and arguments."""
    keyword, *rest = text.split(maxsplit=1)
    arguments = rest[0].rstrip() if rest else ""
    flags = []
    while match := _FLAG.match(arguments):
        name, _, value = match[0].strip()[2:].partition("=")
        flags.append((name, _QUOTED.sub(r"\2", value)))
        arguments = arguments[match.end() :]
    return keyword.upper(), tuple(flags), arguments


def _words(text: str, escape: str) -> list[str]:
    """Split the arguments into words, so that a quoted ``<<`` does not count as a here-document."""
    try:
        return split_words(text, escape)
    except WordError:  # the quotes may be valid for the shell, for example in a comment
        return text.split()


def _heredocs(words: list[str], lines: list[str], at: int, line: int) -> tuple[tuple[Heredoc, ...], int]:
    heredocs = []
    for dash, quote, name in (match.groups() for match in map(_HEREDOC.match, words) if match):
        body: list[str] = []
        while True:
            if at >= len(lines):
                raise DockerfileError(line, f'the here-document "{name}" is not terminated: no line is just {name}')
            current = lines[at]
            at = at + 1
            if dash:
                current = current.lstrip("\t")
            if current == name:
                break
            body.append(current + "\n")
        heredocs.append(Heredoc(name, "".join(body), expand=not quote))
    return tuple(heredocs), at


__all__ = ["Dockerfile", "Heredoc", "Node", "parse"]
