"""A YAML document as it is written, and the options for reading one."""

from typing import NamedTuple

Scalar = str | int | float | bool | None


class Dialect(NamedTuple):
    """Where Go's programs differ. tests/contract/ctl/test_yaml_spellings.py compares the reader with them."""

    has_word_booleans: bool
    """Whether ``y``, ``yes``, ``on`` and their opposites are booleans, as in YAML 1.1."""
    converts_keys: bool
    """Whether a key is the JSON text of its value, so that ``1.10`` is "1.1". Otherwise it stays as it is written."""
    last_key_wins: bool
    """Whether a key may be set again, also by a later ``<<``. Otherwise that is an error, and ``<<`` gives defaults."""
    tags: tuple[str, ...] = ()
    """The program's own tags. Any other tag that YAML does not define is ignored with a warning."""


KUBERNETES = Dialect(has_word_booleans=True, converts_keys=True, last_key_wins=True)
"""kubectl, helm and Kubernetes' components, which convert YAML to JSON with version 2 of Go's library."""
GO_YAML_3 = Dialect(has_word_booleans=False, converts_keys=False, last_key_wins=False)
"""kind, Compose, Skaffold, and kustomize for its resources, which use version 3 or later."""


class Node:
    """A scalar, a list or a mapping. The keys of ``<<`` are merged, and an alias is the node of its anchor.

    ``tag`` is empty unless one is written. ``style`` is a scalar's quote, ``|`` or ``>``, and ``FLOW`` for a list or
    mapping in brackets; otherwise it is empty. ``text`` is a scalar as it is written: 1.10, where the value is 1.1.
    """

    __slots__ = ("line", "style", "tag", "text", "value")

    def __init__(
        self, value: "Scalar | list[Node] | dict[str, Member]", line: int, tag: str, style: str, text: str = ""
    ) -> None:
        self.value = value
        self.line = line
        self.tag = tag
        self.style = style
        self.text = text

    @property
    def is_scalar(self) -> bool:
        """Whether the node is neither a list nor a mapping."""
        return not isinstance(self.value, (list, dict))


FLOW = "flow"


class Member(NamedTuple):
    """A key of a mapping, and its value."""

    key: Node
    value: Node
