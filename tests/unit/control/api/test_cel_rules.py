"""CEL validation rules: checking them in CustomResourceDefinitions, and enforcing them on objects."""

from typing import Any

import pytest

from knarr.control.api.admission.warnings import warnings_of as warnings_of_object
from knarr.control.api.checks.field_errors import FieldErrors
from knarr.control.api.codec import from_json
from knarr.control.api.custom.cel_rules import check_rules
from knarr.control.api.custom.definitions import RULES, kind_of
from knarr.control.api.custom.status import RULES_CONDITION, report_unevaluated_rules, warnings_of
from knarr.control.api.defaults import set_defaults
from knarr.control.api.validation import validate, validate_update

INTEGER = {"type": "integer"}
STRING = {"type": "string"}
SPEC = "spec.validation.openAPIV3Schema.properties[spec]"


def fields(**properties: Any) -> dict[str, Any]:
    return {"type": "object", "properties": properties}


def array(items: Any, list_type: str = "atomic", **more: Any) -> dict[str, Any]:
    keys = {"x-kubernetes-list-map-keys": ["name"]} if list_type == "map" else {}
    return {"type": "array", "items": items, "x-kubernetes-list-type": list_type, **keys, **more}


def with_rule(schema: dict[str, Any], rule: str, **more: Any) -> dict[str, Any]:
    return {**schema, RULES: [{"rule": rule, **more}]}


NAMED = {**fields(name={**STRING, "maxLength": 9}, port=INTEGER), "required": ["name"]}
SAMPLE = fields(
    **{"min": INTEGER, "max": INTEGER, "max-age": INTEGER, "namespace": STRING},
    weight={"type": "number"},
    limit={"x-kubernetes-int-or-string": True},
    note={**STRING, "nullable": True},
    data={**STRING, "format": "byte"},
    ttl={**STRING, "format": "duration"},
    day={**STRING, "format": "date"},
    end={**STRING, "format": "date-time"},
    tags=array(INTEGER, "set", maxItems=9),
    ports=array(NAMED, "map", maxItems=9),
    labels={"type": "object", "additionalProperties": STRING, "maxProperties": 9},
    inner={"type": "object", "x-kubernetes-embedded-resource": True, "x-kubernetes-preserve-unknown-fields": True},
)


def definition(spec: dict[str, Any]) -> Any:
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": fields(spec=spec)}}
    names = {"plural": "things", "kind": "Thing"}
    head = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition"}
    body = {"group": "a.test", "scope": "Cluster", "names": names, "versions": [version]}
    new = from_json({**head, "metadata": {"name": "things.a.test"}, "spec": body})
    set_defaults(new)
    return new


def violations(spec: dict[str, Any], new: Any, old: Any = None) -> list[str]:
    errors = FieldErrors()
    check_rules({"spec": new}, old and {"spec": old}, fields(spec=spec), errors)
    return [f"{cause.field}: {cause.message}" for cause in errors.causes]


@pytest.mark.parametrize(
    ("rule", "good", "bad"),
    [
        ("self.min <= self.max", {"min": 1, "max": 1}, {"min": 2, "max": 1}),
        ("self.?min.orValue(0) < 3", {}, {"min": 3}),
        ("self.max__dash__age < 5", {"max-age": 1}, {"max-age": 9}),
        ("self.__namespace__ == 'a'", {"namespace": "a"}, {"namespace": "b"}),
        ("self.weight / 2.0 == 0.5", {"weight": 1}, {"weight": 2}),
        ("type(self.limit) == string ? self.limit == '99%' : self.limit == 42", {"limit": 42}, {"limit": "1%"}),
        ("self.limit < 100 || self.limit == '50%'", {"limit": "50%"}, {"limit": 100}),
        ("!has(self.note)", {"note": None}, {"note": ""}),
        ("self.data == b'hi'", {"data": "aGk="}, {"data": "aGE="}),
        (
            "self.day + self.ttl < self.end",
            {"day": "2026-01-01", "ttl": "1h", "end": "2026-01-01T02:00:00Z"},
            {"day": "2026-01-01", "ttl": "3h", "end": "2026-01-01T02:00:00Z"},
        ),
        ("self.tags == [1, 2]", {"tags": [2, 1]}, {"tags": [1, 3]}),
        ("(self.tags + [1]).size() == 2", {"tags": [2, 1]}, {"tags": [2, 3]}),
        ("self.labels.all(key, self.labels[key] != key)", {"labels": {"a": "b"}}, {"labels": {"a": "a"}}),
        ("self.inner.kind == 'Pod'", {"inner": {"kind": "Pod"}}, {"inner": {"kind": "Job"}}),
    ],
)
def test_a_rule_rejects_values_that_violate_it(rule: str, good: Any, bad: Any) -> None:
    assert validate(definition(with_rule(SAMPLE, rule))) == []
    assert violations(with_rule(SAMPLE, rule), good) == []
    assert violations(with_rule(SAMPLE, rule), bad) == [f"spec: Invalid value: failed rule: {rule}"]


def test_a_rule_can_set_the_message_reason_and_field() -> None:
    rule = "self.min < self.max"
    bad = {"min": 2, "max": 1}
    assert violations(with_rule(SAMPLE, rule, message="too big"), bad) == ["spec: Invalid value: too big"]
    options = {"messageExpression": "'min is ' + string(self.min)", "reason": "FieldValueForbidden"}
    assert violations(with_rule(SAMPLE, rule, **options, fieldPath=".labels['a.b']"), bad) == [
        "spec.labels[a.b]: Forbidden: min is 2"
    ]
    fallback = with_rule(SAMPLE, rule, message="too big", messageExpression="self.note")
    assert violations(fallback, bad) == ["spec: Invalid value: too big"]
    assert violations(with_rule(SAMPLE, rule), {}) == [
        f'spec: Invalid value: "object": no such key: min evaluating rule: {rule}'
    ]


def test_a_transition_rule_compares_with_the_previous_value() -> None:
    a, b = {"name": "a", "port": 1}, {"name": "b", "port": 2}
    growing = array(with_rule(NAMED, "self.port >= oldSelf.port"), "map")
    assert violations(growing, [a]) == [] == violations(growing, [b, a], [a, b])
    assert [text.partition(":")[0] for text in violations(growing, [{**b, "port": 1}, a], [a, b])] == ["spec[0]"]
    assert violations(with_rule(array(NAMED, "map"), "self == oldSelf"), [b, a], [a, b]) == []
    create_only = with_rule(INTEGER, "oldSelf.hasValue() || self == 1", optionalOldSelf=True)
    assert (len(violations(create_only, 2)), len(violations(create_only, 2, 1))) == (1, 0)


def test_ratcheting_allows_an_unchanged_invalid_value() -> None:
    spec = fields(ports=array(with_rule(INTEGER, "self > 0")), other=INTEGER)
    assert violations(spec, {"ports": [0], "other": 2}, {"ports": [0], "other": 1}) == []
    assert len(violations(spec, {"ports": [0, 1]}, {"ports": [0]})) == 1


def test_exceeding_the_cost_limit_stops_validation() -> None:
    spec = array(with_rule(array(INTEGER), "self.all(a, self.all(b, a + b >= 0))"))
    (error,) = violations(spec, [[*range(2000)]] * 3)
    assert error.startswith("spec[0]") and "no further validation rules will be run due to call cost exceeds" in error


INVALID_RULES = [
    (with_rule(STRING, "self > 3"), "rule", "found no matching overload for '_>_' applied to '(string, int)'"),
    (with_rule(STRING, "self.size() >"), "rule", "Syntax error"),
    (with_rule(SAMPLE, "self.nothing == 1"), "rule", "undefined field 'nothing'"),
    (with_rule(SAMPLE, "self.inner.spec == 1"), "rule", "undefined field 'spec'"),
    (with_rule(SAMPLE, "self.min"), "rule", "cel expression must evaluate to a bool"),
    (with_rule(SAMPLE, "true", messageExpression="self.min"), "messageExpression", "must evaluate to a string"),
    (with_rule(SAMPLE, "true", fieldPath=".nothing"), "fieldPath", "must be a valid path"),
    (with_rule(SAMPLE, "true", optionalOldSelf=True), "optionalOldSelf", "may not be set if oldSelf is not used"),
    (
        array(fields(v=with_rule(INTEGER, "self >= oldSelf"))),
        "rule",
        f"uncorrelatable portion of the schema within {SPEC}",
    ),
    (with_rule(array(STRING), "self.all(x, self.exists(y, x.contains(y)))"), "rule", "by factor of more than 100x"),
    (with_rule(array(STRING, maxItems=40), "self.all(x, x.contains('a'))"), "rule", "by factor of 1.258308x"),
    (array(with_rule({**STRING, "maxLength": 100}, "self.matches('^a+$')")), "rule", "by factor of 4.4x"),
    ({**with_rule(INTEGER, "self > 0"), "default": 0}, "default", "failed rule: self > 0"),
]


@pytest.mark.parametrize(("spec", "field", "message"), INVALID_RULES)
def test_a_crd_with_an_invalid_rule_is_rejected(spec: dict[str, Any], field: str, message: str) -> None:
    cause = validate(definition(spec))[0]
    assert cause.field.startswith(SPEC) and cause.field.endswith(f".{field}")
    assert message in cause.message


def test_a_stored_crd_with_an_invalid_rule_stays_usable() -> None:
    spec = fields(a=with_rule(INTEGER, "nobody(self)"), b=with_rule(INTEGER, "self > 0"))
    stored = definition(spec)
    stored.status.conditions.add(type=RULES_CONDITION, status="False", message="all rules")
    assert validate(stored) and validate_update(stored, stored) == []
    assert violations(spec, {"a": 0, "b": 0}) == ["spec.b: Invalid value: 0: failed rule: self > 0"]
    report_unevaluated_rules(stored)
    (warning,) = warnings_of(stored)
    assert warning.endswith("does not evaluate: v1.properties[spec].properties[a]: nobody(self)")


def test_each_write_warns_of_stored_patterns_that_are_not_enforced() -> None:
    lookahead = {**STRING, "pattern": "^(?!root$)"}
    stored = definition(
        fields(user=lookahead, good={**STRING, "pattern": "^a"}, more=array({**STRING, "anyOf": [lookahead]}))
    )
    stored.status.acceptedNames.CopyFrom(stored.spec.names)
    kind = kind_of(stored, stored.spec.versions[0])
    warnings = sorted(warnings_of_object(kind, kind.message()))
    assert [text.split(" of ")[1].split()[0] for text in warnings] == ["spec.more[*]", "spec.user"]
    assert all("the pattern '^(?!root$)'" in text and "is not enforced" in text for text in warnings)
