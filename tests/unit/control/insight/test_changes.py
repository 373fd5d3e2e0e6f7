"""Descriptions of the differences between two versions of an object."""

from typing import Any

import pytest

from knarr.control.api.codec import from_yaml_documents
from knarr.control.insight.changes import CHANGES_MAX, changes

POD = """
apiVersion: v1
kind: Pod
metadata: {name: a, labels: {app: web}, resourceVersion: "1"}
spec: {containers: [{name: main, image: "nginx:1"}]}
status: {conditions: [{type: Ready, status: "False", reason: ContainersNotReady}]}
"""


def load(text: str) -> Any:
    return from_yaml_documents(text)[0]


@pytest.mark.parametrize(
    ("old", "new", "words"),
    [
        ("nginx:1", "nginx:2", ["spec.containers[main].image: nginx:1 → nginx:2"]),
        ('"1"}', '"2"}', []),
        ("app: web", "app: api", ["metadata.labels.app: web → api"]),
        ("{app: web}", "{app: web, tier: x}", ["metadata.labels.tier: x"]),
        ("{app: web}", "{}", ["metadata.labels.app removed (was web)"]),
        ("nginx:1", "nginx:1, }, {name: b, image: b", []),
        ('status: "False", reason: ContainersNotReady', 'status: "True"', ["status.conditions[Ready]: False → True"]),
        (
            "name: a,",
            'name: a, deletionTimestamp: "2026-01-01T00:00:00Z", deletionGracePeriodSeconds: 30,',
            ["marked for deletion"],
        ),
    ],
)
def test_a_difference_is_described(old: str, new: str, words: list[str]) -> None:
    assert old in POD
    changed = POD.replace(old, new) if "{name: b" not in new else POD.replace("}]}\nstatus", "}, {name: b}]}\nstatus")
    assert changes(load(POD), load(changed)) == (words or (["spec.containers[b] added"] if "{name: b" in new else []))


def test_creation_and_deletion_are_described() -> None:
    assert changes(None, load(POD)) == ["created"]
    assert changes(load(POD), None) == ["deleted"]


def test_values_of_secrets_are_not_shown() -> None:
    secret = "{apiVersion: v1, kind: Secret, metadata: {name: a}, data: {x: YQ==, w: YQ==}}"
    assert changes(load(secret), load(secret.replace("x: YQ==", "x: Yg==, z: YQ=="))) == [
        "data.x changed",
        "data.z added",
    ]


def test_many_changes_are_counted() -> None:
    config = "{apiVersion: v1, kind: ConfigMap, metadata: {name: a}, data: {%s}}"
    many = config % ", ".join(f"k{number}: v" for number in range(20))
    assert changes(load(config % ""), load(many))[CHANGES_MAX:] == [f"and {20 - CHANGES_MAX} more"]
