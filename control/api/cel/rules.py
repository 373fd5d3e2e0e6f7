"""The rules of schemas (``x-kubernetes-validations``): check them in a definition, and evaluate them for objects.

Source: Kubernetes' page "Extend the Kubernetes API with CustomResourceDefinitions", Validation rules.
"""

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, NamedTuple

from control.api.cel.budget import REQUEST_COST_MAX, Budget, Failed, TooCostly
from control.api.cel.checker import check
from control.api.cel.library import OVERLOADS
from control.api.cel.program import NO_OVERLOAD, evaluate, message_of
from control.api.cel.schemas import REQUEST_BYTES_MAX, Schema, as_resource, bytes_min, type_of, value_of
from control.api.cel.syntax import parse
from control.api.cel.types import BOOL, STRING, Type, optional_of
from control.api.cel.values import NONE, Optional
from control.api.custom.correlation import ABSENT, LIST_TYPE, is_unchanged, old_items
from control.api.custom.definitions import RULES, schemas_below
from control.api.scalars import JSON
from control.api.validation.faults import Faults

SCHEMA_COST_MAX = 10 * REQUEST_COST_MAX
"""The limit for the estimates of all rules of a schema. One rule may have a tenth of it."""
PATH_STEP = re.compile(r"\.([^.\[\]]+)|\['((?:[^'\\]|\\.)*)'\]")
NO_FURTHER = "no further validation rules will be run"


@lru_cache(maxsize=2048)
def _names_in(rule: str) -> frozenset[str] | None:
    """The variables that a rule uses. None if it cannot run: only definitions that nobody checked have such rules."""
    try:
        nodes = [*parse(rule).walk()]
    except Failed:
        return None
    if any(node.kind in ("call", "method") and node.value not in OVERLOADS for node in nodes):
        return None
    return frozenset(node.value for node in nodes if node.kind == "name")


def unread(schema: Schema, path: str = "") -> Iterator[str]:
    """``path: rule`` for each rule that cannot run."""
    yield from (f"{path or '.'}: {rule['rule']}" for rule in schema.get(RULES, ()) if _names_in(rule["rule"]) is None)
    for step, below in schemas_below(schema):
        yield from unread(below, f"{path}.{step}")


def _field_path(schema: Schema, text: str) -> str | None:
    """A rule's ``fieldPath`` as errors show it. None if it leads to no field of the schema."""
    path, at = "", 0
    while step := PATH_STEP.match(text, at):
        name, at = step[1] or re.sub(r"\\(.)", r"\1", step[2]), step.end()
        if name in schema.get("properties", ()):
            path, schema = f"{path}.{name}", schema["properties"][name]
        elif isinstance(schema.get("additionalProperties"), dict):
            path, schema = f"{path}[{name}]", schema["additionalProperties"]
        else:
            return None
    return path if at == len(text) else None


# -- definitions -------------------------------------------------------------------------------------------------


class _Place(NamedTuple):
    """A part of a schema.

    ``copies`` is how many values of it an object can have, None if the schema sets no limit. ``unordered`` is the path
    of the outermost list around it whose items have no keys. The previous value of such an item is unknown.
    """

    schema: Schema
    path: str
    copies: int | None = 1
    unordered: str = ""


def validate_rules(schema: Schema, path: str, faults: Faults) -> None:
    """Report the rules of a structural schema that do not compile, or that could cost too much."""
    costs: dict[str, int] = {}
    waiting = [_Place(as_resource(schema), path)]
    while waiting:
        place = waiting.pop()
        for index, rule in enumerate(place.schema.get(RULES, ())):
            costs |= _validate_rule(rule, f"{place.path}.{RULES}[{index}]", place, faults)
        if "default" in place.schema and not faults.causes:
            default = place.schema["default"]  # it must obey the rules, also as its own previous value
            check_rules(default, default, place.schema, faults, f"{place.path}.default", ratchets=False)
        waiting += reversed([*_places_below(place)])
    for at, cost in costs.items():
        if cost > REQUEST_COST_MAX:
            faults.forbidden(at, _too_costly(f"estimated {at.rpartition('.')[2]} cost", cost / REQUEST_COST_MAX))
    if (total := sum(costs.values())) > SCHEMA_COST_MAX:
        whole = "for entire OpenAPIv3 schema"
        for at in sorted(costs, key=costs.__getitem__, reverse=True)[:4]:
            if costs[at] >= SCHEMA_COST_MAX // 100:
                faults.forbidden(at, f"contributed to estimated rule cost total exceeding cost limit {whole}")
        faults.forbidden(path, _too_costly(f"{RULES} estimated rule cost total {whole}", total / SCHEMA_COST_MAX))


def _places_below(place: _Place) -> Iterator[_Place]:
    schema = place.schema
    for step, below in schemas_below(schema):
        most = {"items": schema.get("maxItems"), "additionalProperties": schema.get("maxProperties")}.get(step, 1)
        count = None if place.copies is None or most is None else place.copies * most
        is_unordered = step == "items" and schema.get(LIST_TYPE) != "map"
        yield _Place(below, f"{place.path}.{step}", count, place.unordered or (place.path if is_unordered else ""))


def _validate_rule(rule: Schema, path: str, place: _Place, faults: Faults) -> dict[str, int]:
    """Returns the estimated costs of the rule's expressions, by their paths."""
    self = type_of(place.schema, "selfType")
    if self is None:
        faults.invalid(f"{path}.rule", rule["rule"], "a rule needs a schema with a type")
        return {}
    if _field_path(place.schema, rule.get("fieldPath", "")) is None:
        faults.invalid(f"{path}.fieldPath", rule["fieldPath"], "must be a valid path")
    variables = {"self": self, "oldSelf": optional_of(self) if rule.get("optionalOldSelf") else self}
    cost = _estimate(rule["rule"], variables, BOOL, f"{path}.rule", faults)
    if cost is None:
        return {}
    count = REQUEST_BYTES_MAX // (bytes_min(place.schema) + 1) if place.copies is None else place.copies
    costs = {f"{path}.rule": cost * count}
    if text := rule.get("messageExpression"):
        at = f"{path}.messageExpression"
        costs[at] = _estimate(text, variables, STRING, at, faults) or 0
    if "oldSelf" not in (_names_in(rule["rule"]) or ()):
        if "optionalOldSelf" in rule:
            why = "may not be set if oldSelf is not used in rule"
            faults.invalid(f"{path}.optionalOldSelf", rule["optionalOldSelf"], why)
    elif place.unordered:
        why = f"oldSelf cannot be used on the uncorrelatable portion of the schema within {place.unordered}"
        faults.invalid(f"{path}.rule", rule["rule"], why)
    return costs


def _estimate(text: str, variables: dict[str, Type], wanted: Type, path: str, faults: Faults) -> int | None:
    """The cost of an expression, or None if it has a fault."""
    field = "" if wanted == BOOL else "messageExpression "
    try:
        type_, cost = check(text, variables)
    except Failed as err:
        faults.invalid(path, text, f"{field}compilation failed: {err}")
        return None
    if type_ != wanted:
        faults.invalid(path, text, f"{field or 'cel expression '}must evaluate to a {wanted}")
        return None
    return min(cost, 2**64)


def _too_costly(what: str, factor: float) -> str:
    shown = "more than 100" if factor > 100 else f"{factor:f}" if factor < 1.5 else f"{factor:.1f}"
    remedy = "adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared"
    return f"{what} exceeds budget by factor of {shown}x (try simplifying the rule, or {remedy})"


# -- objects -----------------------------------------------------------------------------------------------------


class _Value(NamedTuple):
    """A part of an object. ``old`` is its previous value, or None."""

    new: Any
    old: Any
    schema: Schema
    path: str
    parent: "_Value | None" = None

    def is_ratcheted(self) -> bool:
        """Whether the update leaves the value as it was. It may then break rules, which may be newer than it."""
        if self.old is None:
            return self.parent is not None and self.parent.is_ratcheted()
        return is_unchanged(self.new, self.old, self.schema)


def check_rules(new: JSON, old: JSON, schema: Schema, faults: Faults, path: str = "", ratchets: bool = True) -> None:
    """Report the rules that an object breaks. ``old`` is its previous version, or None.

    If ``ratchets``, an unchanged value that breaks a rule without ``oldSelf`` causes only a warning.
    """
    budget, waiting = Budget(), [_Value(value_of(new, schema), value_of(old, schema), schema, path)]
    while waiting:
        value = waiting.pop()
        for rule in value.schema.get(RULES, ()) if value.new is not None else ():
            try:
                _check_rule(rule, value, budget, faults, ratchets)
            except TooCostly as err:
                why = f"'{err}': {NO_FURTHER} due to call cost exceeds limit for rule: {_title(rule)}"
                faults.invalid(value.path, value.schema.get("type", ""), why)
                return
        waiting += reversed([*_values_below(value)])


def _values_below(value: _Value) -> Iterator[_Value]:
    new, old, schema, path, _ = value
    if isinstance(new, dict):
        before, properties = old if isinstance(old, dict) else {}, schema.get("properties", {})
        for key, item in new.items():
            if isinstance(below := properties.get(key, schema.get("additionalProperties")), dict):
                at = f"{path}.{key}".removeprefix(".") if key in properties else f"{path}[{key}]"
                yield _Value(item, before.get(key), below, at, value)
    elif isinstance(new, list) and "items" in schema:
        for index, (item, previous) in enumerate(zip(new, old_items(new, old, schema), strict=True)):
            yield _Value(item, None if previous is ABSENT else previous, schema["items"], f"{path}[{index}]", value)


def _title(rule: Schema) -> str:
    return str(rule.get("message") or rule["rule"]).strip()


def _check_rule(rule: Schema, value: _Value, budget: Budget, faults: Faults, ratchets: bool) -> None:
    """Raises TooCostly."""
    names, old = _names_in(rule["rule"]), value.old
    if rule.get("optionalOldSelf"):
        old = NONE if old is None else Optional(old)
    if names is None or (old is None and "oldSelf" in names):
        return
    variables = {"self": value.new, "oldSelf": old}
    try:
        if evaluate(rule["rule"], variables, budget) is True:
            return
    except TooCostly:
        raise
    except Failed as err:
        mismatch = f"'{err}': call arguments did not match a supported operator, function or macro signature for"
        why = mismatch if str(err) == NO_OVERLOAD else f"{err} evaluating"
        faults.invalid(value.path, value.schema.get("type", ""), f"{why} rule: {_title(rule)}")
        return
    message = message_of(rule.get("messageExpression", ""), variables, budget)
    message = message or f"{'' if rule.get('message') else 'failed rule: '}{_title(rule)}"
    path = (value.path + (_field_path(value.schema, rule.get("fieldPath", "")) or "")).removeprefix(".")
    shown = value.new if isinstance(value.new, str | int | float) else None
    if ratchets and "oldSelf" not in names and value.is_ratcheted():
        faults = faults.tolerated
    match rule.get("reason"):
        case "FieldValueForbidden":
            faults.forbidden(path, message)
        case "FieldValueRequired":
            faults.required(path, message)
        case "FieldValueDuplicate":
            faults.duplicate(path, value.schema.get("type", "") if shown is None else shown)
        case _:
            faults.invalid(path, shown, message)
