"""Parse and evaluate label selectors and field selectors.

A label selector is a comma-separated list of terms such as ``a=b``, ``a!=b``, ``a in (x,y)``, ``a`` or ``!a``, all of
which must match. Field selectors support only ``=``, ``==`` and ``!=``.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

from knarr.control.api.formats.selector_parser import SelectorError, field_terms, label_terms
from knarr.protos.k8s.core_v1_pb2 import NodeSelector, NodeSelectorRequirement
from knarr.protos.k8s.meta_v1_pb2 import LabelSelector
from knarr.protos.k8s.policy_v1_pb2 import PodDisruptionBudget


@dataclass(frozen=True)
class Requirement:
    """One requirement of a label selector.

    ``op`` is In, NotIn, Exists, DoesNotExist, Gt or Lt. NotIn also matches if the label is missing.
    """

    key: str
    op: str
    values: frozenset[str] = frozenset()

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Whether ``labels`` meet the condition."""
        return _OPERATORS[self.op](labels.get(self.key), self.values)


def number(text: str) -> int | None:
    """Parse a signed 64-bit integer, or return None if the text is invalid or out of range."""
    value = int(text) if re.fullmatch(r"[+-]?[0-9]{1,19}", text) else None
    return value if value is not None and -(2**63) <= value < 2**63 else None


def _compare(value: str | None, values: frozenset[str], sign: int) -> bool:
    left, right = number(value or ""), number(next(iter(values), ""))
    return left is not None and right is not None and (left - right) * sign > 0


_OPERATORS: dict[str, Callable[[str | None, frozenset[str]], bool]] = {
    "In": lambda value, values: value is not None and value in values,
    "NotIn": lambda value, values: value is None or value not in values,
    "Exists": lambda value, values: value is not None,
    "DoesNotExist": lambda value, values: value is None,
    "Gt": lambda value, values: _compare(value, values, 1),
    "Lt": lambda value, values: _compare(value, values, -1),
}


@dataclass(frozen=True)
class Selector:
    """A label selector whose requirements must all be met. If ``nothing`` is true, the selector never matches."""

    requirements: tuple[Requirement, ...] = ()
    nothing: bool = False

    def matches(self, labels: Mapping[str, str]) -> bool:
        """Whether ``labels`` meet every requirement."""
        return not self.nothing and all(requirement.matches(labels) for requirement in self.requirements)

    @property
    def everything(self) -> bool:
        """Whether the selector matches all objects."""
        return not self.requirements and not self.nothing

    def __str__(self) -> str:
        return ",".join(_text(requirement) for requirement in self.requirements)


NOTHING = Selector(nothing=True)
"""A selector that matches no objects."""


def _text(requirement: Requirement) -> str:
    key = requirement.key
    values = sorted(requirement.values)
    joined = ",".join(values)
    if requirement.op in ("In", "NotIn") and len(values) == 1:
        return f"{key}{'=' if requirement.op == 'In' else '!='}{joined}"
    forms = {"In": f"{key} in ({joined})", "NotIn": f"{key} notin ({joined})", "Exists": key, "DoesNotExist": f"!{key}"}
    return forms.get(requirement.op) or f"{key}{'>' if requirement.op == 'Gt' else '<'}{joined}"


def parse_labels(text: str) -> Selector:
    """Parse a label selector. Empty text matches everything. Raises SelectorError."""
    return Selector(tuple(Requirement(*term) for term in label_terms(text)))


def from_labels(labels: Mapping[str, str]) -> Selector:
    """Build a selector from a label map, such as a Service's ``spec.selector``. An empty map matches nothing."""
    if not labels:
        return NOTHING
    return Selector(tuple(Requirement(key, "In", frozenset([value])) for key, value in sorted(labels.items())))


def from_message(selector: LabelSelector) -> Selector:
    """Convert a LabelSelector message, or raise SelectorError. An empty LabelSelector matches everything."""
    equal = [Requirement(key, "In", frozenset([value])) for key, value in sorted(selector.matchLabels.items())]
    others = [
        _check_operator(Requirement(item.key, item.operator, frozenset(item.values)), item.operator)
        for item in selector.matchExpressions
    ]
    return Selector((*equal, *others))


def selector_of(obj: object) -> str | None:
    """Return an object's ``spec.selector`` as a string, or None if the object has no selector."""
    selector: Any = getattr(getattr(obj, "spec", None), "selector", None)
    if isinstance(selector, Mapping) and selector:
        return str(from_labels(selector))
    return str(from_message(selector)) if hasattr(selector, "matchLabels") else None


def budget_selector(budget: PodDisruptionBudget) -> Selector:
    """Return a PodDisruptionBudget's selector.

    A missing selector matches no pods, but an empty selector matches all.
    """
    return from_message(budget.spec.selector) if budget.spec.HasField("selector") else NOTHING


def covers(budget: PodDisruptionBudget, labels: Mapping[str, str]) -> bool:
    """Whether a disruption budget covers pods with these labels."""
    return budget_selector(budget).matches(labels)


def _check_operator(requirement: Requirement, op: str) -> Requirement:
    if op not in _OPERATORS:
        raise SelectorError(f"unknown operator {op!r} for key {requirement.key!r}: use In, NotIn, Exists, DoesNotExist")
    return requirement


def node_selector_matches(selector: NodeSelector, labels: Mapping[str, str], fields: Mapping[str, str]) -> bool:
    """Whether a node's labels and fields (metadata.name) meet any term of a NodeSelector.

    A term without conditions, or with an unknown operator, matches no node.
    """
    return any(
        (term.matchExpressions or term.matchFields)
        and _all_match(term.matchExpressions, labels)
        and _all_match(term.matchFields, fields)
        for term in selector.nodeSelectorTerms
    )


def _all_match(items: Iterable[NodeSelectorRequirement], labels: Mapping[str, str]) -> bool:
    return all(
        item.operator in _OPERATORS and Requirement(item.key, item.operator, frozenset(item.values)).matches(labels)
        for item in items
    )


@dataclass(frozen=True)
class FieldSelector:
    """A field selector whose (field, equal, value) terms must all match. ``equal`` is False for ``!=``."""

    terms: tuple[tuple[str, bool, str], ...] = ()

    def matches(self, fields: Mapping[str, str]) -> bool:
        """Whether ``fields`` match every term; an absent field counts as an empty string."""
        return all((fields.get(name, "") == value) is equal for name, equal, value in self.terms)

    def required(self, name: str) -> str | None:
        """The value that a term requires for field ``name``, or None."""
        return next((value for field, equal, value in self.terms if equal and field == name), None)


def parse_fields(text: str) -> FieldSelector:
    """Parse a field selector. Empty text matches everything. Raises SelectorError."""
    return FieldSelector(tuple(field_terms(text)))


def required_value(field_selector: str, field: str) -> str:
    """Return the value that a field selector requires for ``field``, or "" if it is unconstrained or parsing fails."""
    try:
        return parse_fields(field_selector).required(field) or ""
    except SelectorError:
        return ""


__all__ = [
    "NOTHING",
    "FieldSelector",
    "Requirement",
    "Selector",
    "SelectorError",
    "budget_selector",
    "covers",
    "from_labels",
    "from_message",
    "node_selector_matches",
    "number",
    "parse_fields",
    "parse_labels",
    "required_value",
    "selector_of",
]
