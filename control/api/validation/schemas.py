"""Validate the schemas of a CustomResourceDefinition.

A schema must be structural: it defines every field outside of allOf, anyOf, oneOf and not.
Source: apiextensions-apiserver, schema/validation.go and apis/apiextensions/validation.
"""

import copy
from collections.abc import Iterable, Iterator
from typing import Any

from knarr.control.api.checks.field_errors import NULL, FieldErrors
from knarr.control.api.custom.correlation import LIST_KEYS, LIST_TYPE
from knarr.control.api.custom.definitions import child_schemas
from knarr.control.api.serialization.fields import enum_of
from knarr.control.api.serialization.pruning import EMBEDDED, INT_OR_STRING, META, PRESERVE, prune
from knarr.control.api.validation.custom import check_part, known_format
from knarr.formats.patterns import PatternError, regex
from knarr.protos.k8s.apiextensions_v1_pb2 import JSONSchemaProps, ValidationRule

Schema = dict[str, Any]
MAP_TYPE = "x-kubernetes-map-type"
TYPES = enum_of(JSONSchemaProps, "type")
UNSUPPORTED_KEYWORDS = ("id", "additionalItems", "patternProperties", "definitions", "dependencies", "$ref")
ROOT_KEYWORDS = (
    *("Description", "Type", "Format", "Title", "Maximum", "ExclusiveMaximum", "Minimum", "ExclusiveMinimum"),
    *("MaxLength", "MinLength", "Pattern", "MaxItems", "MinItems", "UniqueItems", "MultipleOf", "Required", "Items"),
    *("Properties", "ExternalDocs", "Example", "XPreserveUnknownFields", "XValidations"),
)
"""The keywords allowed at the root of a schema if the status subresource is enabled, spelled as Go field names."""
STRUCTURAL_KEYWORDS = ("type", "default", "title", "description", "nullable", "additionalProperties")
"""The keywords that are forbidden inside allOf, anyOf, oneOf and not. Kubernetes extensions are forbidden too."""
UNSET = {
    **dict.fromkeys(("additionalProperties", "default", LIST_TYPE, MAP_TYPE), "undefined"),
    **dict.fromkeys(("nullable", PRESERVE, EMBEDDED, INT_OR_STRING), "false"),
}
"""The word for "not set" in the error message about each forbidden keyword. The default is "empty"."""
REASONS = enum_of(ValidationRule, "reason")
"""The reasons that a CEL rule can report for an object that violates it."""
INT_OR_STRING_TYPES = [{"type": "integer"}, {"type": "string"}]
IN_ROOT = "must not specify anything other than name and generateName, but metadata is implicitly specified"


def check_schema(schema: Schema, path: str, errors: FieldErrors, has_status: bool = False) -> None:
    """Validate a CRD's OpenAPI schema.

    The structure is checked only if all keywords are supported, and the defaults only if the structure is valid.
    """
    if has_status:
        _check_root_with_status(schema, path, errors)
    if schema.get("nullable"):
        errors.forbidden(f"{path}.nullable", "nullable cannot be true at the root")
    nodes = [*_walk(schema, path)]
    known = len(errors.causes)
    if not any(_is_unsupported(node) for _, node in nodes):
        _check_root(schema, path, errors)
        _check(schema, path, "at the root", errors)
        for at, node in nodes if len(errors.causes) == known else ():
            if "default" in node:
                _check_default(node, at, errors)
    for at, node in nodes:
        _check_keywords(node, at, errors)
        _check_list_type(node, at, errors)
        _check_rules(node.get("x-kubernetes-validations", ()), f"{at}.x-kubernetes-validations", errors)
    for name in META:
        for at, node in _walk(schema.get("properties", {}).get(name, {}), f"{path}.properties[{name}]"):
            if "default" in node:
                errors.forbidden(f"{at}.default", f"must not be set in top-level {name}")
            if node.get(EMBEDDED):
                errors.forbidden(f"{at}.{EMBEDDED}", "must not be used inside of resource meta")
    if not errors.causes and any("$schema" in node for _, node in nodes):
        errors.invalid(path, "", "OpenAPIV3Schema 'schema' is not supported")


def schema_warnings(root: JSONSchemaProps) -> Iterator[str]:
    """Yield warnings about a CRD's schema: for unknown formats, and for lists of type ``set`` with non-scalar items."""
    pending = [root]
    while pending:
        schema = pending.pop()
        if schema.format and not known_format({"type": schema.type or "string", "format": schema.format}):
            yield f'unrecognized format "{schema.format}"'
        if schema.xKubernetesListType == "set" and (type_ := schema.items.schema.type) in ("object", "array"):
            unsupported = "is not supported by server-side apply or CEL validation rules"
            yield f'x-kubernetes-list-type: set for items of type "{type_}" {unsupported}'
        for field, value in schema.ListFields():
            if field.name == "properties":
                pending += value.values()
            elif field.name in ("items", "additionalProperties", "not"):
                pending.append(value if field.name == "not" else value.schema)
            elif field.name in ("allOf", "anyOf", "oneOf"):
                pending += value


def _walk(schema: Schema, path: str) -> Iterator[tuple[str, Schema]]:
    stack: list[tuple[str, Any]] = [(path, schema)]
    while stack:
        path, schema = stack.pop()
        yield path, schema
        stack += reversed([(f"{path}.{at}", child) for at, child in (*child_schemas(schema), *_subschemas(schema))])


def _is_unsupported(schema: Schema) -> bool:
    has_keyword = not schema.keys().isdisjoint((*UNSUPPORTED_KEYWORDS, "$schema"))
    return has_keyword or isinstance(schema.get("items"), list) or schema.get(PRESERVE) is False


def _check_root_with_status(schema: Schema, path: str, errors: FieldErrors) -> None:
    location = "at the root of the schema if the status subresource is enabled"
    keywords = {name.replace("-kubernetes", "").replace("-", "").lower() for name in schema}
    if schema.get("type", "object") != "object":
        errors.invalid(f"{path}.type", schema["type"], f'only "object" is allowed as the type {location}')
    elif keywords - {*map(str.lower, ROOT_KEYWORDS)}:
        errors.invalid(path, None, f"only [{' '.join(ROOT_KEYWORDS)}] fields are allowed {location}")


def _check_root(schema: Schema, path: str, errors: FieldErrors) -> None:
    if schema.get("type", "object") != "object":
        errors.invalid(f"{path}.type", schema["type"], "must be object at the root")
    if "additionalProperties" in schema:
        errors.forbidden(f"{path}.additionalProperties", "must not be used at the root")
    metadata = schema.get("properties", {}).get("metadata", {})
    others = set(metadata) - {"type", "properties", "default", "example", "externalDocs"}
    if others or set(metadata.get("properties", ())) - {"name", "generateName"}:
        errors.forbidden(f"{path}.properties[metadata]", IN_ROOT)
    _check_meta_types(schema, path, errors)
    for at, subschema in _subschemas(schema):
        _check_declared(subschema, f"{path}.{at}", schema, path, errors)


def _check_meta_types(schema: Schema, path: str, errors: FieldErrors) -> None:
    for name, expected in zip(META, ("string", "string", "object"), strict=True):
        member = schema.get("properties", {}).get(name)
        if member is not None and member.get("type") != expected:
            errors.invalid(f"{path}.properties[{name}].type", member.get("type", ""), f"must be {expected}")


def _check_declared(nested: Any, nested_path: str, schema: Any, path: str, errors: FieldErrors) -> None:
    """Check that each field used inside allOf, anyOf, oneOf or not is also declared in the main schema."""
    declared = dict(child_schemas(schema))
    for at, subschema in _subschemas(nested):
        _check_declared(subschema, f"{nested_path}.{at}", schema, path, errors)
    for at, child in child_schemas(nested):
        if at in declared:
            _check_declared(child, f"{nested_path}.{at}", declared[at], f"{path}.{at}", errors)
        elif at != "additionalProperties":
            errors.required(f"{path}.{at}", f"because it is defined in {nested_path}.{at}")


def _check(schema: Schema, path: str, location: str, errors: FieldErrors) -> None:
    _check_type(schema, path, location, errors)
    _check_pattern(schema, path, errors)
    type_declarations = _int_or_string(schema)
    for at, subschema in _subschemas(schema):
        if not at.startswith(type_declarations):
            _check_nested(subschema, f"{path}.{at}", errors)
    for key, child in schema.get("properties", {}).items():
        _check(child, f"{path}.properties[{key}]", "for specified object fields", errors)
    if isinstance(others := schema.get("additionalProperties"), dict):
        _check(others, f"{path}.additionalProperties", "for specified object fields", errors)
    if isinstance(items := schema.get("items"), dict):
        _check(items, f"{path}.items", "for specified array items", errors)


def _subschemas(schema: Schema) -> Iterator[tuple[str, Schema]]:
    for name in ("allOf", "anyOf", "oneOf"):
        yield from ((f"{name}[{index}]", subschema) for index, subschema in enumerate(schema.get(name, ())))
    if "not" in schema:
        yield "not", schema["not"]


def _int_or_string(schema: Schema) -> tuple[str, ...]:
    """Return the paths of subschemas that use the standard integer-or-string ``anyOf``, which may set ``type``."""
    first: Schema = next(iter(schema.get("allOf", ())), {})
    candidates = (("anyOf", schema), ("allOf[0]", first))
    return tuple(at for at, candidate in candidates if candidate.get("anyOf") == INT_OR_STRING_TYPES)


def _check_type(schema: Schema, path: str, location: str, errors: FieldErrors) -> None:
    type_ = schema.get("type")
    if schema.get(EMBEDDED):
        _check_meta_types(schema, path, errors)
        if "additionalProperties" in schema:
            errors.forbidden(f"{path}.additionalProperties", f"must not be used if {EMBEDDED} is set")
        _require(schema, "type", "object", f"{EMBEDDED} is true", path, errors)
    elif not type_ and not schema.get(INT_OR_STRING) and not schema.get(PRESERVE):
        errors.required(f"{path}.type", f"must not be empty {location}")
    if schema.get(EMBEDDED) and not schema.get(PRESERVE) and not schema.get("properties"):
        message = f"must not be empty if {EMBEDDED} is true without {PRESERVE}"
        errors.required(f"{path}.properties", message)
    if type_ == "array" and "items" not in schema:
        errors.required(f"{path}.items", "must be specified")
    for name in (PRESERVE, EMBEDDED):
        if schema.get(INT_OR_STRING) and schema.get(name):
            errors.invalid(f"{path}.{name}", True, "must be false if x-kubernetes-int-or-string is true")


def _check_keywords(schema: Schema, path: str, errors: FieldErrors) -> None:
    errors.one_of(f"{path}.type", schema.get("type", ""), TYPES, required=False)
    if isinstance(schema.get("items"), list):
        errors.forbidden(f"{path}.items", "items must be a schema object and not an array")
    if schema.get("properties") and schema.get("additionalProperties", True) is not True:
        errors.forbidden(f"{path}.additionalProperties", "additionalProperties and properties are mutual exclusive")
    if schema.get(PRESERVE) is False:
        errors.invalid(f"{path}.{PRESERVE}", False, "must be true or undefined")
    for name in UNSUPPORTED_KEYWORDS:
        if name in schema:
            errors.forbidden(f"{path}.{name}", f"{name} is not supported")
    if schema.get("uniqueItems"):
        message = "uniqueItems cannot be set to true since the runtime complexity becomes quadratic"
        errors.forbidden(f"{path}.uniqueItems", message)


def _check_pattern(schema: Schema, path: str, errors: FieldErrors) -> None:
    try:
        if "pattern" in schema:
            regex(schema["pattern"])
    except PatternError as err:
        message = f"must be a valid regular expression, but isn't: {err}"
        errors.invalid(f"{path}.pattern", schema["pattern"], message)


def _check_rules(rules: Iterable[Schema], path: str, errors: FieldErrors) -> None:
    """Check the fields of CEL rules, but not their expressions."""
    for index, rule in enumerate(rules):
        at = f"{path}[{index}]"
        message = rule.get("message", "")
        expression = rule.get("rule", "").strip()
        if not expression:
            errors.required(f"{at}.rule", "rule is not specified")
        elif message and not message.strip():
            errors.invalid(f"{at}.message", message, "must be non-empty if specified")
        elif "\n" in message.strip():
            errors.invalid(f"{at}.message", message, "must not contain line breaks")
        elif "\n" in expression and not message:
            errors.required(f"{at}.message", "message must be specified if rule contains line breaks")
        if "reason" in rule and rule["reason"] not in REASONS:
            errors.not_supported(f"{at}.reason", rule["reason"], REASONS)


def _check_list_type(schema: Schema, path: str, errors: FieldErrors) -> None:
    for name, type_, known in (
        (LIST_TYPE, "array", enum_of(JSONSchemaProps, LIST_TYPE)),
        (MAP_TYPE, "object", enum_of(JSONSchemaProps, MAP_TYPE)),
    ):
        if name in schema:
            _require(schema, "type", type_, f"{name} is specified", path, errors)
            if schema[name] not in known:
                errors.not_supported(f"{path}.{name}", schema[name], known, in_order=True)
    list_type = schema.get(LIST_TYPE)
    items = schema.get("items")
    if LIST_KEYS in schema:
        _require(schema, LIST_TYPE, "map", f"{LIST_KEYS} is non-empty", path, errors)
    if list_type == "map":
        _check_map_list(schema.get(LIST_KEYS, []), items, path, errors)
    if list_type in ("map", "set") and isinstance(items, dict):
        if items.get("nullable"):
            errors.forbidden(f"{path}.items.nullable", f"cannot be nullable when {LIST_TYPE} is {list_type}")
        name, default = (MAP_TYPE, "granular") if items.get("type") == "object" else (LIST_TYPE, "atomic")
        if list_type == "set" and items.get("type") in ("object", "array") and items.get(name, default) != "atomic":
            message = f"must be atomic as item of a list with {LIST_TYPE}=set"
            errors.invalid(f"{path}.items.{name}", items.get(LIST_TYPE, NULL), message)


def _require(schema: Schema, keyword: str, expected: str, condition: str, path: str, errors: FieldErrors) -> None:
    if keyword not in schema:
        errors.required(f"{path}.{keyword}", f"must be {expected} if {condition}")
    elif schema[keyword] != expected:
        errors.invalid(f"{path}.{keyword}", schema[keyword], f"must be {expected} if {condition}")


def _check_map_list(keys: list[str], items: object, path: str, errors: FieldErrors) -> None:
    condition = f"if parent array's {LIST_TYPE} is map"
    if not keys:
        errors.required(f"{path}.{LIST_KEYS}", f"must not be empty if {LIST_TYPE} is map")
    if not isinstance(items, dict):
        errors.required(f"{path}.items", f"must have a schema if {LIST_TYPE} is map")
        return
    if items.get("type") != "object":
        errors.invalid(f"{path}.items.type", items.get("type", ""), f"must be object {condition}")
        return
    if len({*keys}) < len(keys):
        errors.invalid(f"{path}.{LIST_KEYS}", keys, "must not contain duplicate entries")
    for key in keys:
        member = items.get("properties", {}).get(key)
        at = f"{path}.items.properties[{key}]"
        if member is None:
            errors.invalid(f"{path}.{LIST_KEYS}", keys, "entries must all be names of item properties")
            continue
        if member.get("type") in ("array", "object"):
            errors.invalid(f"{at}.type", "object", f"must be a scalar type {condition}")
        if key not in items.get("required", ()) and "default" not in member:
            errors.required(
                f"{at}.default", f"this property is in {LIST_KEYS}, so it must have a default or be a required property"
            )
        if member.get("nullable"):
            errors.forbidden(f"{at}.nullable", f"this property is in {LIST_KEYS}, so it cannot be nullable")


def _check_default(schema: Schema, path: str, errors: FieldErrors) -> None:
    default = copy.deepcopy(schema["default"])
    if prune(default, schema):
        errors.invalid(f"{path}.default", schema["default"], "must not have unknown fields")
    check_part(schema["default"], schema, f"{path}.default", errors)


def _check_nested(schema: Schema, path: str, errors: FieldErrors) -> None:
    """Check that a schema inside allOf, anyOf, oneOf or not sets no types, defaults or Kubernetes extensions."""
    _check_pattern(schema, path, errors)
    for name in schema:
        if name in STRUCTURAL_KEYWORDS or name.startswith("x-kubernetes-"):
            errors.forbidden(f"{path}.{name}", f"must be {UNSET.get(name, 'empty')} to be structural")
    children = [(f"properties[{key}]", child) for key, child in schema.get("properties", {}).items()]
    if isinstance(items := schema.get("items"), dict):
        children.append(("items", items))
    for at, child in (*children, *_subschemas(schema)):
        if at == "properties[metadata]":
            errors.forbidden(f"{path}.{at}", "must not be specified in a nested context")
        _check_nested(child, f"{path}.{at}", errors)
