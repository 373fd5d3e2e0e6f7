"""Breaks long messages between words, and keeps commands and URLs on one line so that they can be copied.

Messages are plain text, and some come from servers, so commands are recognized by their form. A command starts with a
well-known program, a flag or a variable assignment, or follows "run:". It ends where the sentence continues. Text that
is mistaken for a command only moves to the next line as a whole.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterator, Sequence
from unicodedata import east_asian_width

_COMMAND_START = re.compile(
    r"[('`\"]?(\w*ctl|docker|helm|kind|kubeadm|kustomize|tilt|skaffold|git|make|pipx?|uv|\S*python[\d.]*|ssh|scp|curl"
    r"|sudo|apt|apt-get|dnf|brew|modprobe|usermod|systemd-run|ulimit|ip|iptables|nft|ufw|firewall-cmd|u?mount|kill"
    r"|cd|cp|mv|rm|ln|mkdir|touch|chmod|chown|sed|echo|printf|eval|env|export|unset|--?[a-z]\S*|[A-Z_]+=.*)"
)
_PROSE = re.compile(
    r"the|an|is|are|was|has|have|does|can|cannot|must|needs|not|no|only|and|or|but|because|if|to|of|for|in|with|that|it"
)
"""Matches words that are common in sentences, and rare as the arguments of a command."""
_WORD = re.compile(r"""\s*(?:(?<!\w)(['"`]).*?\1(?!\w)|\S)+""")
"""Matches a word with the spaces before it. A quotation counts as one word, but an apostrophe does not start one."""
_PLAIN_WORD = re.compile(r"\s*\S+")
_CLAUSE_END = re.compile(r"""[\w'")/][.,;:]$""")
_LIST_MARKER = re.compile(r"\s*(- |\d+\) |# |(?i:ok|note|warning|error): )?")


def wrap(text: str, columns: int) -> str:
    """Wrap each line of ``text``. A command or a word that is wider than ``columns`` gets a line of its own."""
    return "\n".join(part for line in text.split("\n") for part in _wrap_line(line, columns))


def _wrap_line(line: str, columns: int) -> Iterator[str]:
    marker = _LIST_MARKER.match(line)
    if _width(line) <= columns or not marker:
        yield line
        return
    prefix = marker[0]
    indent = _indent_after(prefix)
    current = prefix
    for unit in _units(line[len(prefix) :], columns - len(indent), is_indented=prefix.isspace()):
        if current != prefix and _width(current + unit) > columns:
            yield current
            current = indent + unit.lstrip()
        else:
            current += unit
    yield current + line[len(line.rstrip()) :]  # a prompt ends with a space


def _indent_after(prefix: str) -> str:
    """Return the start of the continuation lines for a line that starts with ``prefix``."""
    if prefix.endswith("# "):
        return prefix
    if prefix.isspace():  # the line may be one item of a list without markers
        return f"{prefix}  "
    return " " * len(re.sub(r"\w+: ", "  ", prefix))


def _units(text: str, columns: int, is_indented: bool) -> Iterator[str]:
    """Split a line into the parts that must not be broken. Each part includes the spaces before it."""
    spaced = [match[0] for match in _WORD.finditer(text)]
    words = [word.strip() for word in spaced]
    start = 0
    while start < len(words):
        is_announced = start > 0 and words[start - 1].lower() == "run:"
        end = start + 1
        if is_announced or _COMMAND_START.fullmatch(words[start]):
            end = _end_of_command(words, start, is_certain=is_announced or (is_indented and start == 0))
            yield "".join(spaced[start:end])
        elif words[start] == "#":  # the rest of a broken shell comment would run as a command
            end = len(words)
            yield "".join(spaced[start:])
        elif _width(words[start]) > columns and not _COMMAND_START.fullmatch(words[start].split()[0]):
            yield from _PLAIN_WORD.findall(spaced[start])  # a long quotation
        else:
            yield spaced[start]
        start = end


def _end_of_command(words: Sequence[str], start: int, is_certain: bool) -> int:
    """Return the index after a command's last word. With ``is_certain``, later words such as "the" do not end it."""
    for index in range(start + 1, len(words)):
        previous = words[index - 1]
        word = words[index]
        is_chained = previous.endswith(";") and _COMMAND_START.fullmatch(word)
        if word.startswith(("(", "#")) or (_CLAUSE_END.search(previous) and not is_chained):
            return index
        if _PROSE.fullmatch(word) and not (is_certain and index > start + 1):
            return index
    return len(words)


def _width(text: str) -> int:
    return sum(2 if east_asian_width(char) in "WF" else 1 for char in text.expandtabs())
