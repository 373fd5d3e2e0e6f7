"""CEL rules in schemas (``x-kubernetes-validations``): validate them in a CRD, and evaluate them for objects.

Source: Kubernetes' page "Extend the Kubernetes API with CustomResourceDefinitions", Validation rules.
"""

import re
from collections.abc import Iterator
from functools import lru_cache
from typing import Any, NamedTuple

from knarr.control.api.cel.budget import REQUEST_COST_MAX, Budget, CostLimitExceeded, ExpressionError, NoOverload
from knarr.control.api.cel.checker import check
from knarr.control.api.cel.cost import estimate_cost
from knarr.control.api.cel.library import OVERLOADS
from knarr.control.api.cel.program import evaluate, message_of
from knarr.control.api.cel.syntax import parse
from knarr.control.api.cel.types import BOOL, STRING, Type, optional_of
from knarr.control.api.cel.values import NONE, Optional
from knarr.control.api.checks.field_errors import ROOT, FieldErrors
from knarr.control.api.custom.cel_types import REQUEST_BYTES_MAX, Schema, as_resource, bytes_min, type_of, value_of
from knarr.control.api.custom.correlation import ABSENT, LIST_TYPE, is_unchanged, old_items
from knarr.control.api.custom.definitions import RULES, child_schemas
from knarr.control.api.serialization.scalars import JSON

SCHEMA_COST_MAX = 10 * REQUEST_COST_MAX
"""The limit for the estimated cost of all rules of a schema. A single rule may use a tenth of it."""
PATH_STEP = re.compile(r"\.([^.\[\]]+)|\['((?:[^'\\]|\\.)*)'\]")
NO_FURTHER = "no further validation rules will be run"


@lru_cache(maxsize=2048)
def _names_in(rule: str) -> frozenset[str] | None:
    """Return the variables that a CEL rule uses, or None if the rule has a syntax error or calls an unknown function.

    Only a CRD that was never validated can contain such a rule.
    """
    try:
        nodes = [*parse(rule).walk()]
    except ExpressionError:
        return None
    if any(node.kind in ("call", "method") and node.value not in OVERLOADS for node in nodes):
        return None
    return frozenset(node.value for node in nodes if node.kind == "name")


def unevaluated_rules(schema: Schema, path: str = "") -> Iterator[str]:
    """Yield ``path: rule`` for each rule that cannot run."""
    yield from (f"{path or '.'}: {rule['rule']}" for rule in schema.get(RULES, ()) if _names_in(rule["rule"]) is None)
    for step, child in child_schemas(schema):
        yield from unevaluated_rules(child, f"{path}.{step}")


def _field_path(schema: Schema, text: str) -> str | None:
    """Format a rule's ``fieldPath`` for error messages. Return None if the schema has no such field."""
    path = ""
    at = 0
    while step := PATH_STEP.match(text, at):
        name = step[1] or re.sub(r"\\(.)", r"\1", step[2])
        at = step.end()
        if name in schema.get("properties", ()):
            path = f"{path}.{name}"
            schema = schema["properties"][name]
        elif isinstance(schema.get("additionalProperties"), dict):
            path = f"{path}[{name}]"
            schema = schema["additionalProperties"]
        else:
            return None
    return path if at == len(text) else None


# -- definitions -------------------------------------------------------------------------------------------------


class _SchemaNode(NamedTuple):
    """A subschema and its position in a CRD's schema.

    ``copies`` is the maximum number of times that the value can occur in one object, or None if unbounded.
    ``unordered`` is the path of the outermost enclosing list without map keys. Rules inside such a list cannot use
    ``oldSelf``.
    """

    schema: Schema
    path: str
    copies: int | None = 1
    unordered: str = ""


def validate_rules(schema: Schema, path: str, errors: FieldErrors) -> None:
    """Report the rules of a structural schema that do not compile, or that could cost too much."""
    costs: dict[str, int] = {}
    stack = [_SchemaNode(as_resource(schema), path)]
    while stack:
        node = stack.pop()
        for index, rule in enumerate(node.schema.get(RULES, ())):
            costs |= _validate_rule(rule, f"{node.path}.{RULES}[{index}]", node, errors)
        if "default" in node.schema and not errors.causes:
            default = node.schema["default"]  # a default must satisfy the rules, also as its own previous value
            check_rules(default, default, node.schema, errors, f"{node.path}.default", ratchets=False)
        stack += reversed([*_child_nodes(node)])
    for rule_path, cost in costs.items():
        if cost > REQUEST_COST_MAX:
            errors.forbidden(
                rule_path, _cost_error(f"estimated {rule_path.rpartition('.')[2]} cost", cost / REQUEST_COST_MAX)
            )
    if (total := sum(costs.values())) > SCHEMA_COST_MAX:
        suffix = "for entire OpenAPIv3 schema"
        for rule_path in sorted(costs, key=costs.__getitem__, reverse=True)[:4]:
            if costs[rule_path] >= SCHEMA_COST_MAX // 100:
                errors.forbidden(rule_path, f"contributed to estimated rule cost total exceeding cost limit {suffix}")
        errors.forbidden(path, _cost_error(f"{RULES} estimated rule cost total {suffix}", total / SCHEMA_COST_MAX))


def _child_nodes(node: _SchemaNode) -> Iterator[_SchemaNode]:
    schema = node.schema
    for step, child in child_schemas(schema):
        max_count = {"items": schema.get("maxItems"), "additionalProperties": schema.get("maxProperties")}.get(step, 1)
        count = None if node.copies is None or max_count is None else node.copies * max_count
        is_unordered = step == "items" and schema.get(LIST_TYPE) != "map"
        yield _SchemaNode(child, f"{node.path}.{step}", count, node.unordered or (node.path if is_unordered else ""))


def _validate_rule(rule: Schema, path: str, node: _SchemaNode, errors: FieldErrors) -> dict[str, int]:
    """Validate one CEL rule, and return the estimated cost of each of its expressions, keyed by field path."""
    self = type_of(node.schema, "selfType")
    if self is None:
        errors.invalid(f"{path}.rule", rule["rule"], "a rule needs a schema with a type")
        return {}
    if _field_path(node.schema, rule.get("fieldPath", "")) is None:
        errors.invalid(f"{path}.fieldPath", rule["fieldPath"], "must be a valid path")
        return {}
    variables = {"self": self, "oldSelf": optional_of(self) if rule.get("optionalOldSelf") else self}
    cost = _estimate(rule, "rule", variables, path, errors)
    if cost is None:
        return {}
    count = REQUEST_BYTES_MAX // (bytes_min(node.schema) + 1) if node.copies is None else node.copies
    costs = {f"{path}.rule": cost * count}
    if rule.get("messageExpression"):
        costs[f"{path}.messageExpression"] = _estimate(rule, "messageExpression", variables, path, errors) or 0
    if "oldSelf" not in (_names_in(rule["rule"]) or ()):
        if "optionalOldSelf" in rule:
            detail = "may not be set if oldSelf is not used in rule"
            errors.invalid(f"{path}.optionalOldSelf", rule["optionalOldSelf"], detail)
    elif node.unordered:
        detail = f"oldSelf cannot be used on the uncorrelatable portion of the schema within {node.unordered}"
        errors.invalid(f"{path}.rule", rule["rule"], detail)
    return costs


def _estimate(rule: Schema, field: str, variables: dict[str, Type], path: str, errors: FieldErrors) -> int | None:
    """Return the estimated cost of the CEL expression in ``rule[field]``, or None if the expression is invalid."""
    prefix, expected = ("", BOOL) if field == "rule" else (f"{field} ", STRING)
    try:
        checked = check(rule[field], variables)
    except ExpressionError as err:
        errors.invalid(f"{path}.{field}", rule, f"{prefix}compilation failed: {err}")
        return None
    if checked.type != expected:
        errors.invalid(f"{path}.{field}", rule, f"{prefix or 'cel expression '}must evaluate to a {expected}")
        return None
    return estimate_cost(checked, variables["self"])


def _cost_error(subject: str, factor: float) -> str:
    if factor > 100:
        factor_text = "more than 100"
    elif factor < 1.5:
        factor_text = f"{factor:f}"
    else:
        factor_text = f"{factor:.1f}"
    remedy = "adding maxItems, maxProperties, and maxLength where arrays, maps, and strings are declared"
    return f"{subject} exceeds budget by factor of {factor_text}x (try simplifying the rule, or {remedy})"


# -- objects -----------------------------------------------------------------------------------------------------


class _Value(NamedTuple):
    """A value within the object being validated. ``old`` is the value before the update, or None."""

    new: Any
    old: Any
    schema: Schema
    path: str
    parent: _Value | None = None

    def is_ratcheted(self) -> bool:
        """Return whether the update leaves the value unchanged.

        Unchanged values may violate rules that were added later.
        """
        if self.old is None:
            return self.parent is not None and self.parent.is_ratcheted()
        return is_unchanged(self.new, self.old, self.schema)


def check_rules(
    new: JSON, old: JSON, schema: Schema, errors: FieldErrors, path: str = "", ratchets: bool = True
) -> None:
    """Report the rules that an object violates. ``old`` is its previous version, or None.

    If ``ratchets``, an unchanged value that violates a rule without ``oldSelf`` causes only a warning.
    """
    budget = Budget()
    stack = [_Value(value_of(new, schema), value_of(old, schema), schema, path)]
    while stack:
        value = stack.pop()
        rules = value.schema.get(RULES, ()) if value.new is not None else ()
        for rule in rules:
            try:
                _check_rule(rule, value, budget, errors, ratchets)
            except CostLimitExceeded as err:
                detail = f"'{err}': {NO_FURTHER} due to call cost exceeds limit for rule: {_title(rule)}"
                errors.invalid(value.path or ROOT, value.schema.get("type", ""), detail)
                return
        stack += reversed([*_child_values(value)])


def _child_values(value: _Value) -> Iterator[_Value]:
    new, old, schema, path, _ = value
    if isinstance(new, dict):
        before = old if isinstance(old, dict) else {}
        properties = schema.get("properties", {})
        for key, item in new.items():
            if isinstance(child := properties.get(key, schema.get("additionalProperties")), dict):
                item_path = f"{path}.{key}".removeprefix(".") if key in properties else f"{path}[{key}]"
                yield _Value(item, before.get(key), child, item_path, value)
    elif isinstance(new, list) and "items" in schema:
        for index, (item, previous) in enumerate(zip(new, old_items(new, old, schema), strict=True)):
            yield _Value(item, None if previous is ABSENT else previous, schema["items"], f"{path}[{index}]", value)


def _title(rule: Schema) -> str:
    return str(rule.get("message") or rule["rule"]).strip()


def _check_rule(rule: Schema, value: _Value, budget: Budget, errors: FieldErrors, ratchets: bool) -> None:
    """Evaluate one CEL rule and report any violation. Raises CostLimitExceeded if the budget runs out."""
    names = _names_in(rule["rule"])
    old = value.old
    if rule.get("optionalOldSelf"):
        old = NONE if old is None else Optional(old)
    if names is None or (old is None and "oldSelf" in names):
        return
    variables = {"self": value.new, "oldSelf": old}
    try:
        if evaluate(rule["rule"], variables, budget) is True:
            return
    except CostLimitExceeded:
        raise
    except ExpressionError as err:
        mismatch = f"'{err}': call arguments did not match a supported operator, function or macro signature for"
        detail = mismatch if isinstance(err, NoOverload) else f"{err} evaluating"
        errors.invalid(value.path or ROOT, value.schema.get("type", ""), f"{detail} rule: {_title(rule)}")
        return
    message = message_of(rule.get("messageExpression", ""), variables, budget)
    message = message or f"{'' if rule.get('message') else 'failed rule: '}{_title(rule)}"
    path = (value.path + (_field_path(value.schema, rule.get("fieldPath", "")) or "")).removeprefix(".") or ROOT
    scalar = value.new if isinstance(value.new, str | int | float) else None
    if ratchets and "oldSelf" not in names and value.is_ratcheted():
        errors = errors.tolerated
    match rule.get("reason"):
        case "FieldValueForbidden":
            errors.forbidden(path, message)
        case "FieldValueRequired":
            errors.required(path, message)
        case "FieldValueDuplicate":
            errors.duplicate(path, value.schema.get("type", "") if scalar is None else scalar)
        case _:
            errors.invalid(path, scalar, message)
