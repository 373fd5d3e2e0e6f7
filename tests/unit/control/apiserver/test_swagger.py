"""The Swagger 2.0 document: built-in and custom kinds, and its protobuf encoding."""

import json
from typing import Any

import pytest

from knarr.control.api.codec import from_json
from knarr.control.api.custom.definitions import kinds_of
from knarr.control.api.kinds import Kinds
from knarr.control.apiserver.rest import openapi, swagger
from knarr.protos.k8s import openapi_v2_pb2 as pb

pytestmark = pytest.mark.slow

TAB = "com.example.stable.v1.CronTab"
SPEC = {
    "type": "object",
    "description": "What runs, and when.",
    "required": ["when"],
    "properties": {
        "when": {"type": "string", "pattern": "^[0-9 ]+$", "enum": ["1 1", "2 2"], "default": "1 1"},
        "sizes": {"type": "array", "maxItems": 3, "items": {"type": "integer", "minimum": 1}},
    },
}


def define_crontabs(kinds: Kinds, schema: dict[str, Any]) -> dict[str, Any]:
    """Define a custom kind. Returns the document's definitions."""
    version = {"name": "v1", "served": True, "storage": True, "schema": {"openAPIV3Schema": schema}}
    names = {"plural": "crontabs", "kind": "CronTab"}
    spec = {"group": "stable.example.com", "scope": "Cluster", "names": names, "versions": [version]}
    status = {"acceptedNames": names, "conditions": [{"type": "Established", "status": "True"}]}
    crd = {"apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition", "spec": spec, "status": status}
    kinds.define("crontabs", kinds_of(from_json(crd)))
    definitions: dict[str, Any] = json.loads(swagger.document(kinds).json)["definitions"]
    return definitions


def test_a_custom_kinds_schema_is_published_until_the_kind_is_removed() -> None:
    kinds = Kinds()
    schema = define_crontabs(kinds, {"type": "object", "properties": {"spec": SPEC}})[TAB]
    assert schema["properties"]["spec"] == SPEC
    metadata = schema["properties"]["metadata"]
    assert metadata["$ref"] == "#/definitions/io.k8s.apimachinery.pkg.apis.meta.v1.ObjectMeta"
    assert schema["x-kubernetes-group-version-kind"] == [
        {"group": "stable.example.com", "version": "v1", "kind": "CronTab"}
    ]
    before = swagger.document(kinds)
    assert swagger.document(kinds) is before
    kinds.define("crontabs", ())
    after = swagger.document(kinds)
    assert after.digest != before.digest and TAB not in json.loads(after.json)["definitions"]


def test_the_hash_of_a_version_3_document_changes_exactly_with_its_content() -> None:
    kinds = Kinds()
    path = "apis/stable.example.com/v1"
    states = []
    for spec in (SPEC, {"type": "object"}, SPEC):
        define_crontabs(kinds, {"type": "object", "properties": {"spec": spec}})
        assert json.loads(openapi.document(kinds, path))["components"]["schemas"][TAB]["properties"]["spec"] == spec
        states.append(openapi.index(kinds)["paths"])
    assert [name for name in states[0] if states[0][name] != states[1][name]] == [path]
    assert states[2] == states[0]


def test_properties_are_omitted_where_unknown_fields_are_preserved() -> None:
    members = {"properties": {"a": {"type": "string"}}}
    unknown = {"x-kubernetes-preserve-unknown-fields": True}
    inner = {"open": {"type": "object", **unknown, **members}, "null": {"type": "object", "nullable": True, **members}}
    junctors = {"type": "string", "anyOf": [{"minLength": 1}], "not": {"enum": ["x"]}}
    schema = define_crontabs(Kinds(), {"type": "object", "properties": {**inner, "either": junctors}})[TAB][
        "properties"
    ]
    assert (schema["open"], schema["null"], schema["either"]) == (unknown, {}, {"type": "string"})
    inner = {"list": {"type": "array", "items": {"type": "string"}, **unknown}, "text": {"type": "string", **unknown}}
    schema = define_crontabs(Kinds(), {"type": "object", "properties": inner})[TAB]["properties"]
    assert (schema["list"], schema["text"]) == (unknown, inner["text"])
    schema = define_crontabs(Kinds(), {"type": "object", **unknown, **members})[TAB]
    assert schema.keys() == {"type", "x-kubernetes-group-version-kind"}


def test_the_protobuf_form_matches_the_json_form() -> None:
    kinds = Kinds()
    known = define_crontabs(kinds, {"type": "object", "properties": {"spec": SPEC}})
    message = pb.Document.FromString(swagger.document(kinds).protobuf)
    definitions = {entry.name: entry.value for entry in message.definitions.additional_properties}
    assert message.swagger == "2.0" and definitions.keys() == known.keys()
    assert len(message.definitions.additional_properties) == len(known), "none occurs twice"
    (spec,) = (entry.value for entry in definitions[TAB].properties.additional_properties if entry.name == "spec")
    assert (spec.description, list(spec.required)) == (SPEC["description"], ["when"])
    inner = {entry.name: entry.value for entry in spec.properties.additional_properties}
    when = inner["when"]
    sizes = inner["sizes"]
    assert (when.type.value, when.enum[1].yaml, when.default.yaml) == (["string"], '"2 2"', '"1 1"')
    assert (sizes.max_items, sizes.items.schema[0].minimum) == (3, 1)
    (path,) = (entry.value for entry in message.paths.path if entry.name == "/api/v1/nodes/{name}")
    names = [entry.parameter.non_body_parameter.query_parameter_sub_schema.name for entry in path.patch.parameters]
    assert path.delete.operation_id == "deleteCoreV1Node"
    assert "dryRun" in names and path.patch.vendor_extension[1].name == "x-kubernetes-group-version-kind"


@pytest.mark.parametrize(
    ("accept", "form"),
    [
        ("", swagger.JSON),
        ("*/*", swagger.JSON),
        ("application/com.github.proto-openapi.spec.v2@v1.0+protobuf", swagger.PROTOBUF),
        ("text/html", ""),
    ],
)
def test_the_accept_header_selects_the_encoding(accept: str, form: str) -> None:
    assert swagger.form_of(accept) == form
