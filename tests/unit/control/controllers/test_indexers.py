"""Controller indexes return the same objects as a full scan."""

from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.api import meta
from knarr.control.api.formats.selectors import from_message
from knarr.control.client.store import Store
from knarr.control.controllers.indexers import SelectorIndex, list_selected
from knarr.protos.k8s.apps_v1_pb2 import ReplicaSet

KEYS = st.sampled_from("abc")
VALUES = st.sampled_from(["", "x", "y"])
LABELS = st.dictionaries(KEYS, VALUES)
OPERATORS = st.sampled_from(["In", "NotIn", "Exists", "DoesNotExist"])
TERMS = st.lists(st.fixed_dictionaries({"key": KEYS, "operator": OPERATORS, "values": st.lists(VALUES)}), max_size=2)


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from("mn"), LABELS, LABELS, TERMS), max_size=8))
def test_label_and_selector_indexes_match_a_full_scan(rows: list[tuple[str, Any, Any, Any]]) -> None:
    store: Any = Store()
    store.add_index("namespace", lambda obj: [obj.metadata.namespace])
    selecting = SelectorIndex(store, lambda obj: from_message(obj.spec.selector))
    for number, (namespace, labels, match_labels, terms) in enumerate(rows):
        metadata = {"name": str(number % 6), "namespace": namespace, "labels": labels}
        store.put(
            ReplicaSet(metadata=metadata, spec={"selector": {"matchLabels": match_labels, "matchExpressions": terms}})
        )
    for replica_set in store.list():
        in_namespace = store.by_index("namespace", replica_set.metadata.namespace)
        selector = from_message(replica_set.spec.selector)
        assert list_selected(store, replica_set.metadata.namespace, selector) == [
            other for other in in_namespace if selector.matches(other.metadata.labels)
        ]
        assert selecting.keys(replica_set) == {
            meta.key(other)
            for other in in_namespace
            if from_message(other.spec.selector).matches(replica_set.metadata.labels)
        }
