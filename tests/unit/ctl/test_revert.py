"""Reverting one change preserves all later changes."""

from typing import Any

import pytest

from knarr.control.commands.revert import RevertConflict, for_recreation, revert_change


def deployment(replicas: int, image: str, **labels: str) -> dict[str, Any]:
    return {
        "metadata": {"name": "web", "resourceVersion": str(replicas), "labels": labels},
        "spec": {"replicas": replicas, "containers": [{"name": "a", "image": image}]},
        "status": {"readyReplicas": replicas},
    }


def test_later_changes_to_other_fields_are_preserved() -> None:
    now = deployment(3, "v2", tier="x")
    result = revert_change(deployment(1, "v1"), deployment(3, "v1"), now)
    assert result == {**now, "spec": {**now["spec"], "replicas": 1}}
    assert result["metadata"]["resourceVersion"] == "3"  # so a write in between is a conflict


def test_a_later_change_to_the_same_field_is_a_conflict() -> None:
    with pytest.raises(RevertConflict, match=r"^spec.replicas$"):
        revert_change(deployment(1, "v1"), deployment(3, "v1"), deployment(5, "v1"))


def test_fields_that_were_added_and_removed() -> None:
    before, after = deployment(1, "v1", a="1"), deployment(1, "v1", b="2")
    assert revert_change(before, after, after)["metadata"]["labels"] == {"a": "1"}


def test_reverting_is_idempotent() -> None:
    assert revert_change(deployment(1, "v1"), deployment(3, "v1"), deployment(1, "v1")) == deployment(1, "v1")


def test_a_recreated_pod_is_not_bound_to_its_old_node() -> None:
    pod = {
        "kind": "Pod",
        "metadata": {"name": "a", "uid": "x", "deletionTimestamp": "t", "finalizers": ["f"], "labels": {"a": "1"}},
        "spec": {"nodeName": "n1", "containers": []},
        "status": {"phase": "Running"},
    }
    assert for_recreation(pod) == {
        "kind": "Pod",
        "metadata": {"name": "a", "labels": {"a": "1"}},
        "spec": {"containers": []},
    }
