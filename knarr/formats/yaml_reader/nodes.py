"""The node types of a parsed YAML document, and the parsing options."""

from typing import NamedTuple

Scalar = str | int | float | bool | None


class Dialect(NamedTuple):
    """The YAML parsing rules on which Go programs differ. tests/contract/ctl/test_yaml_spellings.py checks them against
    the real programs.
    """

    has_word_booleans: bool
    """Whether ``y``, ``yes``, ``on`` and their opposites are booleans, as in YAML 1.1."""
    converts_keys: bool
    """Whether keys are parsed as values and then converted back to strings, so that ``1.10`` becomes "1.1"."""
    last_key_wins: bool
    """Whether a repeated key or a later merge (``<<``) overrides an earlier value.

    If not, a repeated key is an error, and a merge only supplies defaults.
    """
    tags: tuple[str, ...] = ()
    """The custom YAML tags that the program supports. Other non-standard tags are ignored with a warning."""


KUBERNETES = Dialect(has_word_booleans=True, converts_keys=True, last_key_wins=True)
"""The dialect of kubectl, Helm and Kubernetes components, which convert YAML to JSON with go-yaml version 2."""
GO_YAML_3 = Dialect(has_word_booleans=False, converts_keys=False, last_key_wins=False)
"""The dialect of go-yaml version 3 and later, used by kind, Compose, Skaffold, and kustomize (for resources)."""


class Node:
    """A parsed scalar, list or mapping, with merge keys and aliases already resolved.

    ``tag`` is the explicit tag, if any. ``style`` is a scalar's quote character, ``|`` or ``>``, or ``FLOW`` for a
    collection in brackets, and is otherwise empty. ``text`` is a scalar's source text, such as "1.10" for the value
    1.1.
    """

    __slots__ = ("line", "style", "tag", "text", "value")

    def __init__(
        self, value: Scalar | list[Node] | dict[str, Member], line: int, tag: str, style: str, text: str = ""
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
