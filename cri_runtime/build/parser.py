"""Parse the text of a Dockerfile into nodes: directives, comments, continued lines, flags, here-documents.

:mod:`.instructions` interprets the arguments of the nodes.

Source: the Dockerfile reference, "Format", "Parser directives", "Here-Documents".

This module is pure (it does no I/O).
"""

import re
import shlex
from collections.abc import Iterator
from dataclasses import dataclass, field, replace

from knarr.containers.image_names import base_name
from knarr.cri_runtime.build.errors import DockerfileError, docker_warning
from knarr.cri_runtime.build.expansion import has_open_quote, split_words
from knarr.formats import go_json
from knarr.formats.text import decode_source, has_invalid_bytes

_DIRECTIVE = re.compile(r"#\s*([A-Za-z][A-Za-z0-9]*)\s*=\s*(.+?)\s*\Z")
_KNOWN_DIRECTIVES = ("syntax", "escape", "check")
_HEREDOC = re.compile(r"\d*<<(-?+)\s*([^<]+)")
"""Matches a word that starts a here-document. As in BuildKit, everything after ``<<`` is the delimiter."""
_SHELL_HEREDOC = re.compile(r"""\d*<<-?\s*(['"]?)[A-Za-z_.][\w.-]*+\1(?=[>|&;]|\Z)""")
"""Matches the start of a here-document as a shell would. For example, the delimiter in ``<<EOF>file`` is ``EOF``."""
_HEREDOC_INSTRUCTIONS = ("RUN", "COPY", "ADD")
_BLANKS = re.compile(r"[ \t\v\f]+")
_DOCKER_LINE_BYTES_MAX = 65535
_NO_CHECKS = "the check directive has no effect: this builder runs no build checks"
BYTES_MAX = 4 << 20


@dataclass(frozen=True)
class Heredoc:
    """A here-document in the Dockerfile: ``COPY <<EOF /x``."""

    name: str
    content: str
    expand: bool
    """Whether variables in the content are expanded. This is false if the delimiter was quoted."""
    original: str = field(default="", compare=False)
    """The original content, before ``<<-`` strips the leading tabs."""


@dataclass(frozen=True)
class Node:
    """One instruction, not yet interpreted."""

    keyword: str
    """The instruction's name in upper case, such as ``RUN``."""
    flags: tuple[tuple[str, str | None], ...]
    """The instruction's ``--name=value`` flags as ordered pairs. The value is None for a flag without ``=``."""
    text: str
    """The arguments, joined to one line."""
    line: int
    """The line where the instruction begins, 1-based."""
    heredocs: tuple[Heredoc, ...] = ()
    trailing_blanks: str = ""
    """The white space after the arguments, which ONBUILD stores in the image."""
    docker_error: str = ""
    """The reason why BuildKit cannot find the here-documents, or an empty string if it can."""


@dataclass(frozen=True)
class Dockerfile:
    """A parsed Dockerfile."""

    nodes: tuple[Node, ...]
    escape: str
    """The character that continues lines and escapes others: backslash or backtick."""
    warnings: tuple[str, ...] = ()
    """Warnings about directives that have no effect, and about text that BuildKit cannot read."""
    syntax: str = ""
    """The image in the ``syntax`` directive."""


def parse(data: bytes) -> Dockerfile:
    """Parse a Dockerfile. Raises DockerfileError with the line."""
    if len(data) > BYTES_MAX:
        raise DockerfileError(0, f"the Dockerfile is larger than {BYTES_MAX} bytes")
    lines = _text(data).split("\n")
    directives = _directives(lines)
    escape = directives.get("escape", "\\")
    nodes = tuple(_nodes(lines, escape))
    warnings = list(_encoding_warnings(data))
    if nodes and not nodes[-1].keyword:
        warnings.append(docker_warning(nodes[-1].line, f"this line has only a {escape} and no instruction follows"))
        nodes = nodes[:-1]
    if not nodes:
        raise DockerfileError(0, "the Dockerfile is empty: it needs at least a FROM")
    for node in nodes:
        flags = [name + (value or "") for name, value in node.flags]
        documents = [document.content for document in node.heredocs]
        if has_invalid_bytes("".join([node.keyword, *flags, node.text, *documents])):
            raise DockerfileError(node.line, "this is not UTF-8 text: save the Dockerfile in that encoding")
    wants_checks = re.search(r"error\s*=\s*(1|t)|experimental", directives.get("check", ""), re.IGNORECASE)
    if wants_checks:
        warnings.append(_NO_CHECKS)
    return Dockerfile(nodes, escape, tuple(warnings), directives.get("syntax", ""))


def _encoding_warnings(data: bytes) -> Iterator[str]:
    if b"\0" in data[:4]:
        yield docker_warning(0, "the Dockerfile is not saved as UTF-8")
    elif b"\n" not in data and b"\r" in data.strip():
        yield docker_warning(0, "the lines of the Dockerfile end with CR instead of LF")
    for number, line in enumerate(data.split(b"\n"), 1):
        if len(line) > _DOCKER_LINE_BYTES_MAX:
            yield docker_warning(number, f"the line is longer than {_DOCKER_LINE_BYTES_MAX} bytes")


def _text(data: bytes) -> str:
    """Decode the text according to its byte order mark, or as UTF-8 if there is none.

    Invalid bytes are preserved, because they may be part of a comment.
    """
    try:
        return decode_source(data)
    except UnicodeDecodeError as err:
        raise DockerfileError(0, str(err)) from err


def _check_syntax(line: int, image: str) -> None:
    """Raise DockerfileError if the ``syntax`` directive selects a BuildKit frontend that is not for Dockerfiles."""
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
        node = split_instruction(joined, start + 1, escape)
        inner = split_instruction(node.text, node.line, escape) if node.keyword == "ONBUILD" else node
        if inner.keyword in _HEREDOC_INSTRUCTIONS and "<<" in inner.text and json_list(inner.text) is None:
            node, at = _with_heredocs(node, lines, at)
        yield node


def _is_blank_or_comment(line: str) -> bool:
    stripped = line.strip()
    return not stripped or stripped.startswith("#")


def split_fields(text: str, splits_max: int = 0) -> list[str]:
    """Split at ASCII blanks, even if they are in quotes."""
    return _BLANKS.split(text, maxsplit=splits_max)


def split_instruction(text: str, line: int, escape: str) -> Node:
    """Split an instruction into its keyword, flags and arguments. Quotes and escapes are removed from the flags."""
    keyword, *rest = split_fields(text.strip(), 1)
    arguments = "".join(rest).strip()
    flags = []
    for word in split_words(arguments, escape) if arguments.startswith("--") else ():
        if not word.startswith("--"):
            break
        arguments = arguments.removeprefix(word).lstrip()
        if word == "--":
            break
        name, equals, value = _unquote_flag(word[2:], escape).partition("=")
        flags.append((name, value if equals else None))
    return Node(keyword.upper(), tuple(flags), arguments, line, trailing_blanks=text[len(text.rstrip()) :])


def _unquote_flag(word: str, escape: str) -> str:
    kept = []
    quote = ""
    for token in re.findall(f"{re.escape(escape)}?.", word):
        if token == quote:
            quote = ""
        elif token in ("'", '"') and not quote:
            quote = token
        else:
            kept.append(token[-1])
    return "".join(kept)


def json_list(text: str) -> list[object] | None:
    """Parse the arguments of an instruction as a JSON list. Return None if they are not one."""
    try:
        return list(go_json.loads(text)) if text.startswith("[") else None
    except ValueError:
        return None


def heredoc_name(word: str) -> str | None:
    """Return the name of the here-document that a word such as ``<<"EOF"`` begins, or None for any other word."""
    match = _HEREDOC.fullmatch(word)
    try:
        names = shlex.split(match[2]) if match else []
    except ValueError:
        return None
    return names[0] if len(names) == 1 and names[0] else None


def _with_heredocs(node: Node, lines: list[str], at: int) -> tuple[Node, int]:
    """Add the here-documents that begin at ``lines[at]`` to a node. Also return the index of the line after them.

    If BuildKit's rules lead to an error, the line is read as a shell would read it.
    """
    text = re.sub(r"<<[ \t]+", "<<", node.text)
    if has_open_quote(text):  # that may be valid for the shell, for example in a comment
        words = [word for word in text.split() if heredoc_name(word) in lines]
        reason = "a line with an unclosed quote cannot begin a here-document" if words else ""
    else:
        words = [word for word in split_words(text) if heredoc_name(word)]
        try:
            return _read_heredocs(node, words, lines, at)
        except DockerfileError:
            reason = f"it takes {' and '.join(words)} for the start of a here-document, which never ends"
    words = [match[0] for word in words if (match := _SHELL_HEREDOC.match(word))]
    return _read_heredocs(replace(node, docker_error=reason), words, lines, at)


def _read_heredocs(node: Node, words: list[str], lines: list[str], at: int) -> tuple[Node, int]:
    heredocs = []
    for word in words:
        name = heredoc_name(word) or ""
        indentation = "\t" if "<<-" in word else ""
        end = next((end for end in range(at, len(lines)) if lines[end].lstrip(indentation) == name), None)
        if end is None:
            raise DockerfileError(node.line, f'the here-document "{name}" is not terminated: no line is just {name}')
        body = [f"{line}\n" for line in lines[at:end]]
        content = "".join(line.lstrip(indentation) for line in body)
        is_quoted = "'" in word or '"' in word
        heredocs.append(Heredoc(name, content, expand=not is_quoted, original="".join(body)))
        at = end + 1
    return replace(node, heredocs=tuple(heredocs)), at
