"""Validate custom objects against their schema, with the error messages of Kubernetes' own validator.

Source: kube-openapi, validation/validate and validation/errors; apiextensions-apiserver, schema/listtype.
"""

import json
import math
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, NamedTuple

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.checks.field_errors import ROOT, FieldErrors
from knarr.control.api.checks.string_formats import FORMATS, has_format
from knarr.control.api.custom.correlation import ABSENT, LIST_KEYS, LIST_TYPE, is_unchanged, old_items, old_member
from knarr.control.api.errors import Cause
from knarr.control.api.serialization.pruning import EMBEDDED, INT_OR_STRING
from knarr.control.api.serialization.scalars import JSON, canonical
from knarr.control.api.validation.embedded import validate_embedded
from knarr.formats import patterns

NUMBER_FORMATS = {"integer": ("int32", "int64"), "number": ("float", "double")}
GO_FORMATS = {"integer": "int64", "number": "float64"}
FLOAT32_MAX = 3.4028235e38


def check(value: JSON, schema: dict[str, Any], path: str, errors: FieldErrors, old: JSON = ABSENT) -> int:
    """Validate ``value`` against ``schema``, skipping any parts that are unchanged from ``old``.

    Return a score that grows with the number of checks that applied. If all branches of an anyOf or oneOf fail, the
    errors of the highest-scoring branch are reported, as in Kubernetes.
    """
    check_budget()
    if is_unchanged(value, old, schema):
        return 0
    format_ = known_format(schema) if "format" in schema else ""
    has_type = _check_type(value, schema, format_, path, errors)
    if "enum" in schema and (value is None or not any(_same(value, allowed) for allowed in schema["enum"])):
        errors.not_supported(path or ROOT, value, [_text(allowed) for allowed in schema["enum"]], in_order=True)
    if value is None:
        return has_type
    matches = 4 + (1 + has_type if format_ or "type" in schema else 0) + _check_logic(value, schema, path, errors)
    if isinstance(value, str):
        _check_string(value, schema, path, errors)
        return matches + 1 + bool(format_)
    if isinstance(value, dict):
        return matches + 1 + _check_object(value, schema, path, errors, old)
    if isinstance(value, list):
        return matches + 2 + _check_list(value, schema, path, errors, old)
    if isinstance(value, bool):
        return matches
    _check_range(value, schema.get("type", ""), format_, path, errors)
    _check_number(value, schema, path, errors)
    return matches + 2


def check_part(value: JSON, schema: dict[str, Any], path: str, errors: FieldErrors, old: JSON = ABSENT) -> None:
    """Validate part of an object, such as its status, using paths relative to ``path`` in the message texts."""
    found = FieldErrors()
    check(value, schema, "", found, old)
    errors.causes += [
        replace(cause, field=path if cause.field in ("", ROOT) else f"{path}.{cause.field}") for cause in found.causes
    ]


def check_nulls(value: JSON, schema: dict[str, Any], path: str, errors: FieldErrors) -> None:
    """Report each null that the schema neither allows nor replaces with a default."""
    if value is None and "default" not in schema:
        _check_type(value, schema, "", path, errors)
    elif isinstance(value, list):
        for index, item in enumerate(value):
            check_nulls(item, schema.get("items", {}), f"{path}[{index}]", errors)
    elif isinstance(value, dict):
        for key, item in value.items():
            if isinstance(child := schema.get("properties", {}).get(key, schema.get("additionalProperties")), dict):
                check_nulls(item, child, _join(path, key), errors)


def known_format(schema: dict[str, Any]) -> str:
    """Return the schema's ``format``, or "" if Kubernetes does not recognize that format for the schema's type."""
    type_ = schema.get("type", "string")
    format_ = str(schema["format"])
    known = FORMATS if type_ == "string" else NUMBER_FORMATS.get(type_, ())
    return format_ if format_.replace("-", "") in known else ""


def _same(one: JSON, other: JSON) -> bool:
    """Compare two values as JSON, so that true does not equal 1."""
    check_budget()
    return canonical(one) == canonical(other)


def _text(value: JSON) -> str:
    return value if isinstance(value, str) else json.dumps(value)


def _type_of(value: JSON) -> str:
    if isinstance(value, float):
        return "integer" if value.is_integer() else "number"
    names = {dict: "object", list: "array", str: "string", bool: "boolean", int: "integer", type(None): "null"}
    return names[type(value)]


def _check_type(value: JSON, schema: dict[str, Any], format_: str, path: str, errors: FieldErrors) -> bool:
    expected = "integer,string" if schema.get(INT_OR_STRING) else schema.get("type", "")
    actual = _type_of(value)
    if (
        actual in expected.split(",")
        or (actual, expected) == ("integer", "number")
        or (value is None and schema.get("nullable"))
    ):
        return True
    if format_ and actual not in ("string", "array", "null"):
        expected = format_
        actual = GO_FORMATS.get(actual, "")
    if expected:
        errors.invalid_type(path, actual, f'{path} in body must be of type {expected}: "{actual}"')
    return not expected


def _check_range(value: float, type_: str, format_: str, path: str, errors: FieldErrors) -> None:
    limit = 2**31 if format_ == "int32" else 2**63
    if (type_ == "integer" and (value % 1 or not -limit <= value < limit)) or (
        format_ == "float" and abs(value) > FLOAT32_MAX
    ):
        description = f"with format {format_}" if format_ else "(default format)"
        errors.invalid(ROOT, "", f"Checked value must be of type {type_} {description} in {path}")


def _check_string(value: str, schema: dict[str, Any], path: str, errors: FieldErrors) -> None:
    if len(value) > schema.get("maxLength", len(value)):
        errors.too_long(path, schema["maxLength"])
    elif len(value) < schema.get("minLength", 0):
        errors.invalid(path, value, f"{path} in body should be at least {schema['minLength']} chars long")
    elif pattern := schema.get("pattern"):
        _check_pattern(value, pattern, path, errors)
    if (format_ := schema.get("format")) and not has_format(value, format_):
        errors.invalid_type(path, value, f"{path} in body must be of type {format_}: {json.dumps(value)}")


def _check_pattern(value: str, pattern: str, path: str, errors: FieldErrors) -> None:
    try:
        compiled = patterns.regex(pattern)
    except patterns.PatternError:
        return  # an earlier release stored it; the response has a warning (``Custom.unenforced``)
    try:
        if not patterns.has_match(compiled, value):
            errors.invalid(path, value, f"{path} in body should match '{pattern}'")
    except patterns.PatternError as err:
        errors.invalid(path, None, f"{path} in body cannot be matched: {err}")


def _check_number(value: float, schema: dict[str, Any], path: str, errors: FieldErrors) -> None:
    limits: tuple[tuple[str, str, str, Callable[[float], bool]], ...] = (
        ("maximum", "exclusiveMaximum", "less than", lambda limit: value > limit),
        ("minimum", "exclusiveMinimum", "greater than", lambda limit: value < limit),
    )
    for name, exclusive, words, is_over in limits:
        limit = schema.get(name)
        if limit is not None and (is_over(limit) or (schema.get(exclusive) and value == limit)):
            relation = words if schema.get(exclusive) else f"{words} or equal to"
            errors.invalid(path, value, f"{path} in body should be {relation} {_text(_plain(limit))}")
    factor = schema.get("multipleOf")
    if factor is not None and isinstance(value, int):
        factor = int(factor)  # so Kubernetes refuses every integer if the factor is below 1
    if factor is not None and factor <= 0:
        errors.invalid(
            path, _plain(factor), f"factor MultipleOf declared for {path} must be positive: {_plain(factor)}"
        )
    elif factor and not _is_multiple(value, factor):
        errors.invalid(path, value, f"{path} in body should be a multiple of {_text(_plain(factor))}")


def _is_multiple(value: float, factor: float) -> bool:
    """Return whether ``value`` is a multiple of ``factor``, allowing for floating-point rounding errors."""
    if isinstance(value, int):
        return value % factor == 0
    quotient = value / factor
    return math.isfinite(quotient) and math.isclose(quotient, round(quotient))


def _plain(number: float) -> float:
    return int(number) if number == int(number) else number


def _check_object(value: dict[str, JSON], schema: dict[str, Any], path: str, errors: FieldErrors, old: JSON) -> int:
    matches = 0
    if len(value) < schema.get("minProperties", 0):
        message = f"{path} in body should have at least {schema['minProperties']} properties"
        errors.invalid(path, len(value), message)
    if len(value) > schema.get("maxProperties", len(value)):
        errors.too_many(path, len(value), schema["maxProperties"])
    properties = schema.get("properties", {})
    others = schema.get("additionalProperties")
    for key, item in value.items():
        child = properties.get(key, others)
        if isinstance(child, dict):
            matches += check(item, child, _join(path, key), errors, old_member(old, key))
        elif child is False:
            errors.invalid(path, key, f"{path}.{key} in body is a forbidden property")
    for key in schema.get("required", ()):
        if key not in value:
            errors.required(_join(path, key))
    if schema.get(EMBEDDED):
        validate_embedded(value, path, errors)
    return matches


def _join(path: str, key: str) -> str:
    return f"{path}.{key}" if path else key


def _check_list(value: list[JSON], schema: dict[str, Any], path: str, errors: FieldErrors, old: JSON) -> int:
    matches = 0
    if len(value) < schema.get("minItems", 0):
        errors.invalid(path, len(value), f"{path} in body should have at least {schema['minItems']} items")
    if len(value) > schema.get("maxItems", len(value)):
        errors.too_many(path, len(value), schema["maxItems"])
    for index, (item, previous) in enumerate(zip(value, old_items(value, old, schema), strict=True)):
        matches += check(item, schema.get("items", {}), f"{path}[{index}]", errors, previous)
        if schema.get(LIST_TYPE) == "map" and not isinstance(item, dict | None):
            errors.invalid(f"{path}[{index}]", item, "must be an object for an array of list-type map")
    seen = set()
    for index, key in _keys(value, schema):
        text = canonical(key)
        if text in seen:
            errors.duplicate(f"{path}[{index}]", key)
        seen.add(text)
    return matches


def _keys(value: list[JSON], schema: dict[str, Any]) -> Iterator[tuple[int, JSON]]:
    """Yield (index, key) for each item of a list with the list type ``set`` or ``map``. A set item is its own key."""
    type_ = schema.get(LIST_TYPE)
    keys = schema.get(LIST_KEYS, ())
    for index, item in enumerate(value):
        if type_ == "set":
            yield index, item
        elif type_ == "map" and isinstance(item, dict):
            yield index, {key: item[key] for key in keys if key in item}


def _check_logic(value: JSON, schema: dict[str, Any], path: str, errors: FieldErrors) -> int:
    """Validate the keywords anyOf, oneOf, allOf and not. Return a score for how closely the value matched."""
    matches = 0
    for keyword in ("anyOf", "oneOf", "allOf"):
        if keyword not in schema:
            continue
        branches = [_check_branch(value, subschema, path) for subschema in schema[keyword]]
        valid = [branch for branch in branches if not branch.causes]
        if requirement := _unmet_requirement(keyword, len(valid), len(branches)):
            errors.invalid(ROOT, "", f'"{path}" must validate {requirement}')
        if keyword != "allOf":
            branches = valid[:1] or [max(branches, key=lambda branch: branch.matches)]
        for branch in branches:
            errors.causes += branch.causes
            matches += branch.matches
    if "not" in schema and not _check_branch(value, schema["not"], path).causes:
        errors.invalid(ROOT, "", f'"{path}" must not validate the schema (not)')
    return matches


def _unmet_requirement(keyword: str, valid: int, total: int) -> str:
    if keyword == "anyOf":
        return "" if valid else "at least one schema (anyOf)"
    if keyword == "allOf":
        return "" if valid == total else f"all the schemas (allOf){'' if valid else '. None validated'}"
    found = f"{valid} valid alternatives" if valid else "none valid"
    return "" if valid == 1 else f"one and only one schema (oneOf). Found {found}"


class _Branch(NamedTuple):
    matches: int
    causes: list[Cause]


def _check_branch(value: JSON, schema: dict[str, Any], path: str) -> _Branch:
    errors = FieldErrors()
    return _Branch(check(value, schema, path, errors), errors.causes)
