"""Access reviews that carry a field selector."""

from typing import Any
from unittest.mock import MagicMock

import pytest

from knarr.control.apiserver.admission.access_reviews import evaluate_review
from knarr.control.apiserver.identity import LOCAL
from knarr.protos.k8s.authorization_v1_pb2 import SubjectAccessReview


@pytest.mark.parametrize(
    ("key", "operator", "values", "is_allowed"),
    [
        ("spec.nodeName", "In", ["n1"], True),
        ("spec.nodeName", "In", ["n1", "n2"], False),
        ("spec.nodeName", "NotIn", ["n1"], False),
        ("metadata.name", "In", ["x,spec.nodeName=n1"], False),
    ],
)
def test_a_node_may_list_its_own_pods(key: str, operator: str, values: list[str], is_allowed: bool) -> None:
    feed: Any = MagicMock()
    feed.cache.return_value.get.return_value = None  # an empty cluster
    selector = {"requirements": [{"key": key, "operator": operator, "values": values}]}
    attributes = {"verb": "list", "resource": "pods", "fieldSelector": selector}
    spec = {"user": "system:node:n1", "groups": ["system:nodes"], "resourceAttributes": attributes}
    assert evaluate_review(SubjectAccessReview(spec=spec), LOCAL, feed).status.allowed is is_allowed
