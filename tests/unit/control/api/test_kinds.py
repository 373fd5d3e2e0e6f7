"""Every built-in kind defines all required hooks, with the signatures that their callers expect."""

import dataclasses
import inspect
import time
from annotationlib import Format

import pytest

from knarr.control.api import kinds
from knarr.control.api.kind import Kind, load
from knarr.control.api.printers import printer_of

ARGUMENTS = {
    "defaults": 1,
    "names": 1,
    "validation": 2,
    "update_validation": 3,
    "on_create": 1,
    "on_update": 2,
    "on_status": 3,
    "completion": 2,
    "settlement": 3,
    "contested": 1,
    "warnings": 2,
    "cells": 2,
}
REQUIRED = ("names", "validation", "columns", "cells", "description")


def by_resource(kind: Kind) -> str:
    return kind.resource


@pytest.mark.parametrize("kind", kinds.KINDS, ids=by_resource)
def test_a_kind_defines_all_required_hooks(kind: Kind) -> None:
    missing = [name for name in REQUIRED if not getattr(kind, name)]
    assert not missing, f"{kind.resource} needs {', '.join(missing)}: see control/api/groups"
    for name, count in ARGUMENTS.items():
        if reference := getattr(kind, name):
            inspect.signature(load(reference), annotation_format=Format.STRING).bind(*[None] * count)
    for name, value in load(kind.fields).items() if kind.fields else ():
        assert isinstance(value(kind.message()), str), f"the field {name} of {kind.resource}"


@pytest.mark.parametrize("kind", kinds.KINDS, ids=by_resource)
def test_an_empty_object_can_be_printed(kind: Kind) -> None:
    obj = kind.message()
    printer = printer_of(kind)
    assert len(printer.cells(obj, time.time())) == len(printer.names)
    describer = inspect.signature(load(kind.description), annotation_format=Format.STRING).parameters
    assert list(describer)[-1] == "now_s"


def test_kind_accepts_only_known_attributes() -> None:
    with pytest.raises(TypeError, match="colums"):
        Kind("", "v1", "Pod", "pods", "pod", (), True, "k8s.io.api.core.v1", colums="NAME")  # type: ignore[call-arg]
    assert {field.name for field in dataclasses.fields(Kind)} >= {*ARGUMENTS, *REQUIRED}
