"""The schemas of built-in kinds, and their descriptions."""

from knarr.control.api.kinds import SERVED, by_name
from knarr.control.api.openapi import schemas_of


def test_every_message_and_field_has_a_description() -> None:
    schemas = schemas_of(SERVED)
    fields = {f"{name}.{key}": field for name in schemas for key, field in schemas[name].get("properties", {}).items()}
    assert len(fields) > 2000
    assert [
        name for name, schema in (schemas | fields).items() if not schema.get("description", "").endswith(".")
    ] == []


def test_fields_of_an_inlined_message_keep_their_descriptions() -> None:
    probe = schemas_of([by_name("pods")])["io.k8s.api.core.v1.Probe"]["properties"]
    assert "handler" not in probe
    assert probe["exec"]["description"].startswith("Runs a command")


def test_required_fields_are_listed_and_not_marked_in_their_descriptions() -> None:
    schemas = schemas_of([by_name("deployments")])
    spec = schemas["io.k8s.api.apps.v1.DeploymentSpec"]
    assert spec["required"] == ["selector", "template"]
    assert spec["properties"]["template"]["description"].endswith("triggers a rollout.")
    assert schemas["io.k8s.api.core.v1.EphemeralContainer"]["required"] == ["name"], "from the inlined message"
    assert schemas["io.k8s.api.apps.v1.Deployment"]["required"] == ["spec"]
    assert "required" not in schemas["io.k8s.api.apps.v1.DeploymentStatus"]


def test_no_schema_has_an_empty_member() -> None:
    """Go's clients omit them, so the document would not survive a round trip."""
    assert [name for name, schema in schemas_of(SERVED).items() if {} in schema.values() or [] in schema.values()] == []
