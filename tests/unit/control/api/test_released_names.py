"""Functions that released programs call, and that knarr itself does not."""

import pytest

from knarr.control.api import kinds, meta
from knarr.protos.k8s import core_v1_pb2 as core


def test_same_content_ignores_only_the_resource_version():
    one, other = (core.ConfigMap(metadata={"name": "a", "resourceVersion": version}) for version in "12")
    assert meta.same_content(one, other) and other.metadata.resourceVersion == "2"
    other.data["key"] = "value"
    assert not meta.same_content(one, other)


def test_age_changes_with_the_table_of_kinds():
    before = kinds.age()
    kinds.define("nothing.example.com", ())
    assert kinds.age() != before


def test_a_function_assigned_to_ask_is_called_for_unknown_names(monkeypatch):
    names = []
    monkeypatch.setattr(kinds, "ask", names.append)
    monkeypatch.setattr(kinds.KNOWN, "ask", None)
    for table in (kinds, kinds.Kinds()):
        with pytest.raises(kinds.UnknownKind):
            table.by_name("widgets")
    assert names == ["widgets"]
