"""The schemas of built-in kinds, and their descriptions."""

import pytest

from control.api.kinds import SERVED, by_name
from control.api.schemas import schemas_of

DESCRIBED = ("", "apps", "batch", "networking.k8s.io", "rbac.authorization.k8s.io")


@pytest.mark.parametrize("group", DESCRIBED)
def test_every_message_and_field_has_a_description(group: str) -> None:
    schemas = schemas_of(kind for kind in SERVED if kind.group == group)
    fields = {f"{name}.{key}": field for name in schemas for key, field in schemas[name].get("properties", {}).items()}
    assert len(fields) > 30
    assert [name for name, each in (schemas | fields).items() if not each.get("description", "").endswith(".")] == []


def test_a_member_of_an_inlined_message_has_the_description_from_there() -> None:
    probe = schemas_of([by_name("pods")])["io.k8s.api.core.v1.Probe"]["properties"]
    assert "handler" not in probe
    assert probe["exec"]["description"].startswith("Runs a command")


def test_a_description_belongs_to_one_field_and_not_to_its_type() -> None:
    first = schemas_of([by_name("pods")])
    container = first["io.k8s.api.core.v1.Container"]["properties"]
    assert container["name"]["description"] != container["image"]["description"]
    quantity = first["io.k8s.api.core.v1.ResourceRequirements"]["properties"]["limits"]["additionalProperties"]
    assert quantity == {"$ref": "#/components/schemas/io.k8s.apimachinery.pkg.api.resource.Quantity"}
