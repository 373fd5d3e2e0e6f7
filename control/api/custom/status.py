"""The status of a CRD: its accepted names, and the validation rules that cannot be evaluated.

Source: apiextensions-apiserver, controller/status.
"""

from collections.abc import Iterable

from knarr.control.api.groups import SERVED
from knarr.control.api.meta import condition_is, find_condition, set_condition
from knarr.control.api.serialization.encode import encode
from knarr.protos.k8s.apiextensions_v1_pb2 import CustomResourceDefinition
lazy from knarr.control.api.custom.cel_rules import unevaluated_rules

RESOURCES, KINDS = ("plural", "singular", "shortNames"), ("kind", "listKind")
"""The fields of a CRD's ``spec.names`` that hold resource names and kind names.

Each set of names must be unique within an API group.
"""

RULES_CONDITION = "ValidationRulesRead"
"""A knarr-specific CRD condition that says whether all CEL rules can be evaluated.

It appears only on CRDs whose rules were not checked when they were stored.
"""
RULES_SHOWN_MAX = 3


def report_unevaluated_rules(definition: CustomResourceDefinition) -> None:
    """Record in a CRD's status which of its CEL rules this server does not evaluate."""
    conditions = definition.status.conditions
    if find_condition(conditions, RULES_CONDITION) is None:
        return
    rules: list[str] = []
    for version in definition.spec.versions:
        rules += (f"{version.name}{rule}" for rule in unevaluated_rules(encode(version.schema.openAPIV3Schema)))
    if rules:
        more = f", and {len(rules) - RULES_SHOWN_MAX} more" if len(rules) > RULES_SHOWN_MAX else ""
        message = (
            f"x-kubernetes-validations that this server does not evaluate: {', '.join(rules[:RULES_SHOWN_MAX])}{more}"
        )
        set_condition(conditions, RULES_CONDITION, "False", "NotEvaluated", message)
    else:
        set_condition(conditions, RULES_CONDITION, "True", "Evaluated", "")


def warnings_of(definition: CustomResourceDefinition) -> list[str]:
    """Return a warning for the client if the CRD has CEL rules that cannot be evaluated."""
    condition = find_condition(definition.status.conditions, RULES_CONDITION)
    return [condition.message] if condition is not None and condition.status == "False" else []


def accept_names(definition: CustomResourceDefinition, others: Iterable[CustomResourceDefinition]) -> None:
    """Update a CRD's ``acceptedNames`` and its NamesAccepted and Established conditions.

    A CRD keeps the names that it already has, but cannot take a name that a CRD in ``others`` uses.
    """
    requested = definition.spec.names
    accepted = definition.status.acceptedNames
    resources, kinds = _names_in_use(definition.spec.group, others)
    reason = ""
    message = ""
    for field in (*RESOURCES, *KINDS):
        value = getattr(requested, field)
        current = getattr(accepted, field)
        names = [value] if isinstance(value, str) else value
        current_names = [current] if isinstance(current, str) else current
        conflicts = [
            name for name in names if name not in current_names and name in (kinds if field in KINDS else resources)
        ]
        if conflicts:
            reason = f"{field[0].upper()}{field[1:]}Conflict"
            message = ", ".join(f'"{name}" is already in use' for name in conflicts)
        elif isinstance(value, str):
            setattr(accepted, field, value)
        else:
            accepted.shortNames[:] = value
    accepted.categories[:] = requested.categories
    conditions = definition.status.conditions
    if reason:
        set_condition(conditions, "NamesAccepted", "False", reason, message)
    else:
        set_condition(conditions, "NamesAccepted", "True", "NoConflicts", "no conflicts found")
    if condition_is(conditions, "Established"):
        return
    if reason:
        set_condition(conditions, "Established", "False", "NotAccepted", "not all names are accepted")
    else:
        accepted_text = "the initial names have been accepted"
        set_condition(conditions, "Established", "True", "InitialNamesAccepted", accepted_text)


def _names_in_use(group: str, definitions: Iterable[CustomResourceDefinition]) -> tuple[set[str], set[str]]:
    """The names of resources and the names of kinds that are taken in a group."""
    taken = [definition.status.acceptedNames for definition in definitions if definition.spec.group == group]
    resources = {name for names in taken for name in (names.plural, names.singular, *names.shortNames)}
    kinds = {name for names in taken for name in (names.kind, names.listKind)}
    for kind in (kind for kind in SERVED if kind.group == group):
        resources |= {kind.plural, kind.singular, *kind.short_names}
        kinds |= {kind.kind, f"{kind.kind}List"}
    return resources, kinds
