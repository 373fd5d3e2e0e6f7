"""CustomResourceDefinitions follow the Kubernetes rules for names, versions and objects."""

import copy
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.api import kinds
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.checks.string_formats import has_format
from knarr.control.api.codec import from_json, to_json
from knarr.control.api.custom.defaulting import set_defaults
from knarr.control.api.custom.definitions import kinds_of, priority
from knarr.control.api.custom.status import accept_names
from knarr.control.api.defaults import set_defaults as set_object_defaults
from knarr.control.api.fieldmanager import structure
from knarr.control.api.meta import find_condition
from knarr.control.api.printers.custom import CustomPrinter, cells_of
from knarr.control.api.serialization.encode import encode
from knarr.control.api.serialization.pruning import prune
from knarr.control.api.validation import validate
from knarr.control.api.validation.custom import check
from knarr.formats.patterns import regex

OBJECT = {"type": "object"}
SCHEMA: dict[str, Any] = {
    "type": "object",
    "properties": {
        "spec": {
            "type": "object",
            "required": ["cronSpec"],
            "properties": {
                "cronSpec": {"type": "string", "pattern": r"^(\d+|\*)$", "minLength": 1, "maxLength": 5},
                "replicas": {"type": "integer", "minimum": 1, "maximum": 10, "default": 1},
                "mode": {"type": "string", "enum": ["b", "a"]},
                "level": {"type": "string", "enum": ["a", None], "nullable": True},
                "port": {"x-kubernetes-int-or-string": True, "anyOf": [{"type": "integer"}, {"type": "string"}]},
                "tags": {"type": "array", "items": {"type": "string"}, "x-kubernetes-list-type": "set", "maxItems": 2},
                "ports": {
                    "type": "array",
                    "x-kubernetes-list-type": "map",
                    "x-kubernetes-list-map-keys": ["name"],
                    "items": {
                        "type": "object",
                        "required": ["name"],
                        "properties": {"name": {"type": "string"}, "number": {"type": "integer", "default": 80}},
                    },
                },
                "labels": {"type": "object", "additionalProperties": {"type": "string"}},
                "note": {"type": "string", "nullable": True},
                "free": {"type": "object", "x-kubernetes-preserve-unknown-fields": True, "properties": {"a": OBJECT}},
                "template": {
                    "type": "object",
                    "x-kubernetes-embedded-resource": True,
                    "x-kubernetes-preserve-unknown-fields": True,
                },
                "ratio": {"type": "number", "exclusiveMinimum": True, "minimum": 0, "multipleOf": 0.5},
                "host": {"type": "string", "format": "ipv4"},
                "one": {
                    "type": "object",
                    "properties": {"x": OBJECT, "y": OBJECT},
                    "oneOf": [{"required": ["x"]}, {"required": ["y"]}],
                },
            },
        }
    },
}


def definition(plural: str = "crontabs", kind: str = "CronTab", **overrides: Any) -> Any:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": SCHEMA}}
    names = {"plural": plural, "kind": kind, **overrides.pop("names", {})}
    spec = {"group": "stable.example.com", "scope": "Namespaced", "names": names, "versions": [version], **overrides}
    head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    obj = from_json({**head, "metadata": {"name": f"{plural}.{spec['group']}"}, "spec": spec})
    set_object_defaults(obj)
    obj.status.storedVersions.extend(version.name for version in obj.spec.versions if version.storage)
    return obj


def validation_errors(spec: Any, schema: dict[str, Any] = SCHEMA) -> list[str]:
    errors = FieldErrors()
    check({"spec": {"cronSpec": "1", **spec}}, schema, "", errors)
    return [f"{cause.field}: {cause.message}" for cause in errors.causes]


# -- objects -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "spec",
    [
        {},
        {"replicas": 2.0, "port": 80, "note": None, "mode": "a", "ratio": 1.5, "host": "1.2.3.4"},
        {"port": "http", "tags": ["a", "b"], "labels": {"a": "b"}, "one": {"x": {}}},
    ],
)
def test_valid_objects_pass(spec: Any) -> None:
    assert validation_errors(spec) == []


@pytest.mark.parametrize(
    ("spec", "field", "message"),
    [
        ({"replicas": "2"}, "replicas", 'Invalid value: "string": {at} must be of type integer: "string"'),
        ({"replicas": True}, "replicas", 'Invalid value: "boolean": {at} must be of type integer: "boolean"'),
        ({"replicas": 11}, "replicas", "Invalid value: 11: {at} should be less than or equal to 10"),
        ({"replicas": 0}, "replicas", "Invalid value: 0: {at} should be greater than or equal to 1"),
        ({"ratio": -0.5}, "ratio", "Invalid value: -0.5: {at} should be greater than 0"),
        ({"ratio": 0.7}, "ratio", "Invalid value: 0.7: {at} should be a multiple of 0.5"),
        ({"cronSpec": "x"}, "cronSpec", r"""Invalid value: "x": {at} should match '^(\d+|\*)$'"""),
        ({"cronSpec": ""}, "cronSpec", 'Invalid value: "": {at} should be at least 1 chars long'),
        ({"cronSpec": "123456"}, "cronSpec", "Too long: may not be more than 5 bytes"),
        ({"mode": "c"}, "mode", 'Unsupported value: "c": supported values: "b", "a"'),
        ({"tags": ["a", "a"]}, "tags[1]", 'Duplicate value: "a"'),
        ({"tags": ["a", "b", "c"]}, "tags", "Too many: 3: must have at most 2 items"),
        ({"ports": [{"name": "a"}, {"name": "a"}]}, "ports[1]", 'Duplicate value: {"name":"a"}'),
        ({"ports": [{}]}, "ports[0].name", "Required value"),
        ({"labels": {"a": 1}}, "labels.a", 'Invalid value: "integer": {at} must be of type string: "integer"'),
        ({"host": "x"}, "host", 'Invalid value: "x": {at} must be of type ipv4: "x"'),
    ],
)
def test_schema_violations_use_the_kubernetes_messages(spec: Any, field: str, message: str) -> None:
    at = f"spec.{field}"
    assert validation_errors(spec) == [f"{at}: {message.replace('{at}', f'{at} in body')}"]


def test_null_is_reported_as_a_duplicate_or_unsupported_value() -> None:
    assert "spec.tags[1]: Duplicate value: null" in validation_errors({"tags": [None, None]})
    errors = FieldErrors()
    errors.not_supported("mode", None, ["a"])
    assert [cause.message for cause in errors.causes] == ['Unsupported value: null: supported values: "a"']


def test_a_missing_required_field_is_reported() -> None:
    errors = FieldErrors()
    check({"spec": {}}, SCHEMA, "", errors)
    assert [(cause.field, cause.message) for cause in errors.causes] == [("spec.cronSpec", "Required value")]


def test_unknown_fields_are_pruned_and_reported() -> None:
    value = {
        "spec": {
            "cronSpec": "1",
            "replicsa": 1,
            "ports": [{"name": "a", "x": 1}],
            "labels": {"any": "b"},
            "free": {"kept": {"too": 1}, "a": {"not": 1}},
            "template": {"apiVersion": "v1", "metadata": {"x": 1, "name": "n"}, "any": 1},
        },
        "other": 1,
    }
    dropped = ["other", "spec.free.a.not", "spec.ports[0].x", "spec.replicsa", "spec.template.metadata.x"]
    assert prune(value, SCHEMA) == dropped
    assert value["spec"]["free"] == {"kept": {"too": 1}, "a": {}}  # type: ignore[index]
    assert value["spec"]["template"] == {"apiVersion": "v1", "metadata": {"name": "n"}, "any": 1}  # type: ignore[index]


def test_defaults_fill_absent_fields_and_nulls_that_are_not_allowed() -> None:
    value: Any = {"spec": {"replicas": None, "mode": None, "note": None, "ports": [{"name": "a"}]}}
    set_defaults(value, SCHEMA)
    assert value == {"spec": {"replicas": 1, "note": None, "ports": [{"name": "a", "number": 80}]}}
    empty: Any = {}
    set_defaults(empty, SCHEMA)
    assert empty == {}, "what is below an absent field is not made"


JSON = st.recursive(
    st.none() | st.booleans() | st.integers(-5, 15) | st.sampled_from(["", "a", "1", "*"]),
    lambda inner: (
        st.lists(inner, max_size=3)
        | st.dictionaries(st.sampled_from([*SCHEMA["properties"]["spec"]["properties"], "a", "name", "x"]), inner)
    ),
    max_leaves=12,
)


@given(JSON)
def test_pruning_and_defaulting_are_idempotent(spec: Any) -> None:
    value = {"spec": spec}
    prune(value, SCHEMA)
    set_defaults(value, SCHEMA)
    second_pass = copy.deepcopy(value)
    assert prune(second_pass, SCHEMA) == []
    set_defaults(second_pass, SCHEMA)
    assert second_pass == value
    validation_errors(spec if isinstance(spec, dict) else {})  # validation must not raise on any input


@pytest.mark.parametrize(
    ("pattern", "text", "matches"),
    [
        ("^a$", "a", True),
        ("^a$", "a\n", False),
        ("^[[:alpha:]]+$", "abc", True),
        ("^[]a]+$", "]a", True),
        ("^[^]]+$", "]", False),
        ("^(?i)abc$", "ABC", True),
        (r"^\[a\$\]$", "[a$]", True),
        (r"^\d$", "٣", False),
        (r"a\z", "a", True),
        (r"^\p{Greek}+$", "αβ", True),
        ("^(a+)+$", "a" * 64 + "b", False),
    ],
)
def test_patterns_follow_go_semantics(pattern: str, text: str, matches: bool) -> None:
    assert bool(regex(pattern).search(text)) is matches


def test_formats() -> None:
    good = {"date-time": "2024-02-01T00:00:00Z", "date": "2024-02-01", "email": "a@b.c", "uri": "http://a/b", "x": "?"}
    bad = {"date-time": "2024", "date": "2024-02-30", "email": "a", "uri": "a b", "uuid": "1", "cidr": "10.0.0.0"}
    assert all(has_format(text, name) for name, text in good.items())
    assert not any(has_format(text, name) for name, text in bad.items())


# -- definitions -------------------------------------------------------------------------------------------------


def test_a_valid_crd_registers_its_kind_until_it_is_removed() -> None:
    crd = definition(names={"shortNames": ["ct"]})
    assert validate(crd) == [] and kinds_of(crd) == ()
    assert encode(crd.spec.versions[0].schema.openAPIV3Schema) == SCHEMA
    accept_names(crd, [])
    try:
        kinds.define("d", kinds_of(crd))
        kind = kinds.by_name("ct")
        assert kind is kinds.by_kind("stable.example.com/v1", "CronTab") is kinds.by_name("crontabs.stable.example.com")
        data = {
            "apiVersion": "stable.example.com/v1",
            "kind": "CronTab",
            "metadata": {"name": "a"},
            "spec": {"replicas": 1.0},
        }
        obj = from_json(data)
        assert to_json(obj) == data and kinds.by_message(obj) is kind and type(obj) is kind.message
        assert kind.message.FromString(obj.SerializeToString()) == obj
        assert CustomPrinter(kind).header(False) == ["NAME", "AGE"] and cells_of(kind, obj, 0) == ["a", None]
    finally:
        kinds.define("d", ())
    assert to_json(obj) == data, "objects outlive their kind"
    with pytest.raises(kinds.UnknownKind):
        kinds.by_name("ct")


def test_a_custom_kind_does_not_shadow_a_built_in_kind() -> None:
    crd = definition("pods", "Pod")
    accept_names(crd, [])
    try:
        kinds.define("d", kinds_of(crd))
        assert kinds.by_name("pods").group == ""
        custom = kinds.by_name("pods.stable.example.com")
        obj = from_json({"apiVersion": "stable.example.com/v1", "kind": "Pod", "metadata": {"name": "a"}, "spec": {}})
        assert custom.native == "" and kinds.by_message(obj) is custom
        assert [cause.field for cause in validate(obj)] == ["metadata.namespace", "spec.cronSpec"]
    finally:
        kinds.define("d", ())


def test_conflicting_names_are_not_accepted() -> None:
    first, second = (
        definition(names={"shortNames": ["ct"]}),
        definition("others", "Other", names={"shortNames": ["ct"]}),
    )
    accept_names(first, [])
    accept_names(second, [first])
    condition: Any = find_condition(second.status.conditions, "NamesAccepted")
    assert (condition.status, condition.reason, condition.message) == (
        *("False", "ShortNamesConflict"),
        '"ct" is already in use',
    )
    assert kinds_of(second) == () and second.status.acceptedNames.kind == "Other"
    accept_names(second, [])
    assert [kind.short_names for kind in kinds_of(second)] == [("ct",)]


def test_versions_sort_by_priority() -> None:
    expected = ["v10", "v2", "v1", "v11beta2", "v10beta3", "v3beta1", "v12alpha1", "v11alpha2", "foo1", "foo10"]
    assert sorted(set(expected), key=priority) == expected


@pytest.mark.parametrize(
    ("field", "message"),
    [
        ({}, "type: Required value: must not be empty for specified object fields"),
        ({"type": "array"}, "items: Required value: must be specified"),
        ({"type": "strin"}, 'type: Unsupported value: "strin": supported values: "array", "boolean", "integer", '),
        ({"type": "integer", "default": "x"}, 'default: Invalid value: "string": '),
        ({"type": "object", "default": {"b": 1}}, 'default: Invalid value: {"b":1}: must not have unknown fields'),
        ({"type": "object", "anyOf": [{"type": "object"}]}, "anyOf[0].type: Forbidden: must be empty to be structural"),
        ({"type": "string", "pattern": "("}, 'pattern: Invalid value: "(": must be a valid regular expression, but'),
        ({"type": "string", "$ref": "#/x"}, "$ref: Forbidden: $ref is not supported"),
    ],
)
def test_schemas_are_structural(field: dict[str, Any], message: str) -> None:
    errors = schema_errors({"type": "object", "properties": {"a": field}})
    assert len(errors) == 1 and errors[0].startswith(f"properties[a].{message}")


def schema_errors(schema: dict[str, Any]) -> list[str]:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    path = "spec.validation.openAPIV3Schema."
    return [f"{cause.field}: {cause.message}".replace(path, "") for cause in validate(definition(versions=[version]))]


def test_errors_name_the_version_only_where_versions_differ() -> None:
    good, bad = ({"type": "object", "properties": {"a": field}} for field in ({"type": "string"}, {}))

    def fields(*schemas: dict[str, Any]) -> list[str]:
        versions = [
            {"name": f"v{index}", "served": True, "storage": not index, "schema": {"openAPIV3Schema": schema}}
            for index, schema in enumerate(schemas)
        ]
        return [cause.field for cause in validate(definition(versions=versions))]

    assert fields(bad, bad) == ["spec.validation.openAPIV3Schema.properties[a].type"]
    assert fields(good, bad) == ["spec.versions[1].schema.openAPIV3Schema.properties[a].type"]


def test_the_root_must_be_an_object_and_may_not_redefine_metadata() -> None:
    assert schema_errors({"type": "string"}) == ['type: Invalid value: "string": must be object at the root']
    metadata = {"type": "object", "properties": {"labels": OBJECT}}
    assert schema_errors({"type": "object", "properties": {"metadata": metadata}})[0].startswith(
        "properties[metadata]: "
    )


def test_failed_alternatives_are_reported_without_a_field() -> None:
    assert validation_errors({"one": {"x": {}, "y": {}}}) == [
        '<nil>: Invalid value: "": "spec.one" must validate one and only one schema (oneOf). Found 2 valid alternatives'
    ]
    assert validation_errors({"port": 1.5})[:2] == [
        'spec.port: Invalid value: "number": spec.port in body must be of type integer,string: "number"',
        '<nil>: Invalid value: "": "spec.port" must validate at least one schema (anyOf)',
    ]


def test_an_invalid_crd_is_reported_by_field() -> None:
    crd = definition("Crontabs", "CronTab", group="example", scope="Namespace", versions=[])
    crd.metadata.name = "x"
    fields = {cause.field for cause in validate(crd)}
    assert fields == {
        "metadata.name",
        "spec.group",
        "spec.scope",
        "spec.names.plural",
        "spec.versions",
        "status.storedVersions",
    }


def test_the_schema_determines_the_granularity_of_field_ownership() -> None:
    type_ = structure.of_schema(SCHEMA)
    spec = {
        "tags": ["a"],
        "ports": [{"name": "a", "number": 1}],
        "labels": {"a": "b"},
        "free": {"x": {"y": [1]}},
        "cronSpec": "1",
    }
    owned = structure.owned_by(type_, {"spec": spec})["f:spec"]
    assert owned["f:tags"] == {'v:"a"': {}} and owned["f:cronSpec"] == {}
    assert owned["f:ports"] == {'k:{"name":"a"}': {".": {}, "f:name": {}, "f:number": {}}}
    assert owned["f:labels"] == {"f:a": {}} and owned["f:free"] == {"f:x": {".": {}, "f:y": {}}}


@pytest.mark.parametrize(
    ("name", "valid", "invalid"),
    [
        ("bsonobjectid", "507f1f77bcf86cd799439011", "507f1f77"),
        ("creditcard", "4111-1111-1111-1111", "4111-1111-1111-1112"),
        ("isbn", "978-0321751041", "0321751044"),
        ("isbn10", "0-8044-2957-X", "978-0321751041"),
        ("isbn13", "978-0321751041", "978-0321751042"),
        ("rgbcolor", "rgb(0, 128, 255)", "rgb(0,128,256)"),
        ("ssn", "111-11-1111", "111-111-111"),
    ],
)
def test_rare_formats(name: str, valid: str, invalid: str) -> None:
    assert has_format(valid, name)
    assert not has_format(invalid, name)
