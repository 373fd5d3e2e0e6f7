"""Builds nodes from libyaml's events, within the limits of ``knarr.formats.limits``.

PyYAML's own composer recurses in C, so that a deep document crashes the process. It also refuses to redefine an anchor.
"""

import re
from collections.abc import Iterator
from typing import Any, NamedTuple

import yaml

from knarr.formats.limits import ALIASED_BYTES_MAX, ALIASED_NODES_MAX, DEPTH_MAX, TOO_DEEP
from knarr.formats.text import NOT_UTF8
from knarr.formats.yaml_reader import scalars
from knarr.formats.yaml_reader.errors import LimitError, Warn, YamlError, check_invisible, syntax_error
from knarr.formats.yaml_reader.nodes import FLOW, Dialect, Member, Node

_Parser: Any = getattr(yaml, "CBaseLoader", yaml.BaseLoader)
_MERGE = "<<"
_INVALID = "\U0010ffff"
"""The noncharacter that libyaml receives in place of a byte that is not UTF-8, which it would refuse in a comment."""


def compose(
    text: str, dialect: Dialect, warn: Warn | None = None, duplicates: list[str] | None = None
) -> Iterator[Node]:
    """Parse the text lazily, and yield the root node of each document. Raises YamlError.

    If ``duplicates`` is given, messages about repeated keys are appended to it instead of being passed to ``warn``.
    """
    if "\ufeff" in text:  # files that are joined keep their byte order marks
        text = re.sub("(?m)^(---.*\n)\ufeff", r"\1", text)
    text, invalid_count = (text, 0) if text.isascii() else re.subn("[\udc80-\udcff]", _INVALID, text)
    events = yaml.parse(text, _Parser)
    try:
        yield from _Composer(dialect, warn, duplicates).documents(
            map(_require_utf8, events) if invalid_count else events
        )
    except yaml.YAMLError as err:
        raise syntax_error(err, text) from None  # the library's text may quote a line with a secret


def _require_utf8(event: Any) -> Any:
    if _INVALID in getattr(event, "value", ""):  # only scalars have one
        raise YamlError(f"the value that begins in line {event.start_mark.line + 1} is {NOT_UTF8}")
    return event


class _Anchored(NamedTuple):
    """An anchored node, with its size and depth after all aliases are expanded."""

    node: Node
    node_count: int
    size_bytes: int
    height: int


class _Open:
    """A list or mapping that is still being parsed, with the running node and byte counts from when it began."""

    def __init__(self, start: Any, node_count: int, size_bytes: int) -> None:
        self.start = start
        self.node_count = node_count
        self.size_bytes = size_bytes
        self.height = 1
        self.children: list[Node] = []


class _Composer:
    def __init__(self, dialect: Dialect, warn: Warn | None, duplicates: list[str] | None) -> None:
        self._dialect = dialect
        self._warn = warn
        self._duplicates = duplicates
        self._anchors: dict[str, _Anchored | _Open] = {}
        self._open: list[_Open] = []
        self._node_count = self._size_bytes = 0
        self._aliased_count = self._aliased_bytes = 0

    def documents(self, events: Any) -> Iterator[Node]:
        for event in events:
            if isinstance(event, yaml.ScalarEvent):
                node = self._scalar(event)
            elif isinstance(event, yaml.CollectionStartEvent):
                self._start(event)
                continue
            elif isinstance(event, yaml.CollectionEndEvent):
                node = self._end()
            elif isinstance(event, yaml.AliasEvent):
                node = self._alias(event)
            else:
                continue
            if self._open:
                self._open[-1].children.append(node)
            else:
                self._anchors.clear()
                yield node

    def _scalar(self, event: Any) -> Node:
        text = event.value
        node = Node(text, event.start_mark.line + 1, event.tag or "", event.style or "", text)
        if node.tag:
            self._check_tag(node)
            try:
                node.value = scalars.resolve_tagged(text, node.tag, self._dialect)
            except ValueError as err:
                raise YamlError(f"not YAML: line {node.line}: a value does not fit its type: {err}") from None
        elif not node.style:
            node.value = scalars.resolve(text, self._dialect)
        self._node_count += 1
        self._size_bytes += len(text)
        if event.anchor:
            self._anchors[event.anchor] = _Anchored(node, 1, len(text), 0)
        return node

    def _start(self, event: Any) -> None:
        if len(self._open) >= DEPTH_MAX:
            raise LimitError(f"yaml: line {event.start_mark.line + 1}: {TOO_DEEP}")
        opened = _Open(event, self._node_count, self._size_bytes)
        self._open.append(opened)
        self._node_count += 1
        if event.anchor:
            self._anchors[event.anchor] = opened

    def _end(self) -> Node:
        opened = self._open.pop()
        start = opened.start
        value = self._members(opened.children) if isinstance(start, yaml.MappingStartEvent) else opened.children
        node = Node(value, start.start_mark.line + 1, start.tag or "", FLOW if start.flow_style else "")
        if node.tag:
            self._check_tag(node)
        if self._anchors.get(start.anchor) is opened:  # a node inside may have redefined the anchor
            node_count = self._node_count - opened.node_count
            size_bytes = self._size_bytes - opened.size_bytes
            self._anchors[start.anchor] = _Anchored(node, node_count, size_bytes, opened.height)
        self._raise_parent(opened.height)
        return node

    def _alias(self, event: Any) -> Node:
        where = f"yaml: line {event.start_mark.line + 1}"
        anchored = self._anchors.get(event.anchor)
        if anchored is None:
            raise YamlError(f"not YAML: line {event.start_mark.line + 1}: found undefined alias")
        if isinstance(anchored, _Open):
            raise LimitError(f"{where}: anchor '{event.anchor}' value contains itself")
        self._node_count += anchored.node_count
        self._size_bytes += anchored.size_bytes
        self._aliased_count += anchored.node_count
        self._aliased_bytes += anchored.size_bytes
        # As in Go's library, aliases may account for 99 % of the nodes.
        count_max = min(max(1000, 0.99 * self._node_count), ALIASED_NODES_MAX)
        if self._aliased_count > count_max or self._aliased_bytes > ALIASED_BYTES_MAX:
            raise LimitError(f"{where}: document contains excessive aliasing")
        if len(self._open) + anchored.height > DEPTH_MAX:
            raise LimitError(f"{where}: {TOO_DEEP}")
        self._raise_parent(anchored.height)
        return anchored.node

    def _raise_parent(self, child_height: int) -> None:
        if self._open and self._open[-1].height <= child_height:
            self._open[-1].height = child_height + 1

    def _members(self, children: list[Node]) -> dict[str, Member]:
        members: dict[str, Member] = {}
        own: set[str] = set()
        for member in map(Member, children[::2], children[1::2], strict=False):
            key = member.key
            if key.text == _MERGE and not key.style:
                self._merge(member, members, own)
                continue
            name = self._name(key)
            check_invisible(member)
            if name in own:
                self._report_repeated(name, key.line)
            own.add(name)
            members[name] = member
        return members

    def _name(self, key: Node) -> str:
        value = key.value
        if isinstance(value, str):
            return value
        if isinstance(value, (list, dict)):
            raise YamlError(f"yaml: line {key.line}: a list or a map cannot be a key")
        if not self._dialect.converts_keys:
            return key.text
        if value is None:
            raise YamlError(f"yaml: line {key.line}: null cannot be a key")
        name = scalars.key_text(value)
        if name != key.text:
            self._report(f'line {key.line}: the key {key.text} is read as "{name}"; quote it to keep it')
        return name

    def _merge(self, merge: Member, members: dict[str, Member], own: set[str]) -> None:
        """Apply a merge key (``<<``) to ``members``. If several merged mappings define a key, the first one wins."""
        line = merge.key.line
        sources = merge.value.value if isinstance(merge.value.value, list) else [merge.value]
        merged: dict[str, Member] = {}
        for source in reversed(sources):
            if not isinstance(source.value, dict):
                raise YamlError(f"yaml: line {line}: the value of << must be a mapping, or a list of mappings")
            merged |= source.value
        for name, member in merged.items():
            if name in own and not self._dialect.last_key_wins:
                continue
            if name in own:
                self._report(f'line {line}: << replaces the key "{name}" above it; put << first to keep that value')
            members[name] = member

    def _check_tag(self, node: Node) -> None:
        if not node.tag.startswith(scalars.STANDARD_TAG) and node.tag not in ("!", *self._dialect.tags):
            self._report(f"line {node.line}: a word that begins with ! is a tag, and is ignored; quote or remove it")

    def _report_repeated(self, name: str, line: int) -> None:
        message = f'line {line}: key "{name}" already set in map'
        if self._duplicates is not None:
            self._duplicates.append(message)
        elif self._warn is not None and self._dialect.last_key_wins:
            self._warn(f"{message}; only the last value is used")
        else:
            raise YamlError(f"duplicate field (line {line})", name)

    def _report(self, message: str) -> None:
        if self._warn is None:
            raise YamlError(message)
        self._warn(message)
