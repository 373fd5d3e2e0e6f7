"""The types of ``model.py`` describe what ``schema.py`` produces."""

from types import UnionType
from typing import Any, get_args, get_origin, get_type_hints, is_typeddict

import pytest

from knarr.ctl.projects.compose import model, schema

APPLIED_BY_LOADER = {"extends", "env_file", "label_file"}
ONLY_IN_SERVICES = get_type_hints(model.Service).keys() - schema.CONTAINER.keys()
OF_HOOKS = {f"pre_start.{key}" for key in (*ONLY_IN_SERVICES, "env_file", "label_file")}
"""The type of a hook extends that of a service, so that the same code can create both containers."""


def differences(annotation, shape, at):
    """The keys that only the type or only the shape has, at any depth."""
    if annotation is Any:  # such a key is validated and printed, but no code reads its content
        return set()
    while isinstance(shape, tuple):
        shape = shape[1]
    if get_origin(annotation) is UnionType:
        annotation = get_args(annotation)[0]
    if isinstance(shape, list):
        assert get_origin(annotation) is list, at
        return differences(get_args(annotation)[0], shape[0], at)
    if not isinstance(shape, dict):
        return set()
    if not is_typeddict(annotation):
        assert get_origin(annotation) is dict, at
        return {key for inner in shape.values() for key in differences(get_args(annotation)[1], inner, at)}
    hints = get_type_hints(annotation)
    nested = [differences(hints[key], shape[key], f"{at}{key}.") for key in hints.keys() & shape.keys()]
    return {at + key for key in hints.keys() ^ shape.keys()}.union(*nested)


@pytest.mark.parametrize(
    ("section", "expected"),
    [
        ("services", APPLIED_BY_LOADER | OF_HOOKS | {"build.program"}),  # only Skaffold's artifacts have it
        ("networks", set()),
        ("volumes", set()),
        ("secrets", {"content"}),  # only a config has it
        ("configs", set()),
    ],
)
def test_types_and_schema_have_the_same_keys(section, expected):
    assert differences(get_type_hints(model.Model)[section], schema.FILE[section], "") == expected
