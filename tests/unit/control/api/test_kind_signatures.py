"""Kinds name their functions as ``module:function``, which mypy cannot follow. These tests check the parameters."""

import inspect
import re
from annotationlib import Format
from dataclasses import fields, replace

import pytest

from knarr.control.api.kind import Kind, load
from knarr.control.api.kinds import SERVED

ARGUMENTS = {
    "to_stored": "obj",
    "from_stored": "stored",
    "defaults": "obj",
    "names": "text",
    "validation": "obj errors",
    "create_validation": "obj errors",
    "update_validation": "obj obj errors",
    "status_validation": "obj obj errors",
    "creation": "kind obj options",
    "on_create": "obj",
    "on_update": "obj obj",
    "on_status": "obj obj now",
    "completion": "registry obj",
    "settlement": "registry obj obj",
    "contested": "obj",
    "warnings": "obj is_new",
    "cells": "obj now_s",
    "description": "obj",
}
"""What callers pass to each function. ``obj`` is an object of the kind."""
AWAITED = {"completion", "settlement"}
KIND_NAMES = {kind.kind for kind in SERVED}


def mismatches(kind):
    for field in fields(Kind):
        reference = getattr(kind, field.name)
        if isinstance(reference, str) and re.fullmatch(r"[\w.]+:[\w.]+", reference) and field.name != "fields":
            yield from (f"{kind.kind}.{field.name} {text}" for text in check(kind, field.name, load(reference)))


def check(kind, field, function):
    if field not in ARGUMENTS:
        yield "has no entry in ARGUMENTS"
        return
    if inspect.iscoroutinefunction(function) != (field in AWAITED):
        yield "must be async if, and only if, it is awaited"
    signature = inspect.signature(function, annotation_format=Format.STRING)
    bind = signature.bind_partial if field == "description" else signature.bind  # related objects vary by kind
    try:
        arguments = bind(*ARGUMENTS[field].split()).arguments
    except TypeError as err:
        yield f"cannot be called: {err}"
        return
    for name, role in arguments.items():
        # Annotations are compared as text, because their names may be imported only for type checking.
        accepted = KIND_NAMES & set(re.findall(r"\w+", str(signature.parameters[name].annotation)))
        if role == "obj" and accepted and kind.kind not in accepted:
            yield f"expects {' or '.join(sorted(accepted))}"


def test_functions_accept_the_arguments_of_their_kind():
    assert [text for kind in SERVED for text in mismatches(kind)] == []


@pytest.mark.parametrize(
    ("field", "donor", "expected"),
    [
        ("validation", "Service", "expects Service"),
        ("update_validation", "Pod", "cannot be called"),
        ("completion", "Pod", "must be async"),
        ("deprecated", "Pod", "has no entry"),
    ],
)
def test_a_misplaced_validator_is_reported(field, donor, expected):
    kinds = {kind.kind: kind for kind in SERVED}
    assert expected in "\n".join(mismatches(replace(kinds["Pod"], **{field: kinds[donor].validation})))
