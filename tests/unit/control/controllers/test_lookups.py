"""The indexes of controllers find what a look at all objects finds."""

from typing import Any

from hypothesis import given
from hypothesis import strategies as st

from control.api import meta
from control.api.formats.selectors import from_message
from control.client.store import Store
from control.controllers.indexers import SelectorIndex, list_selected
from protos.k8s.apps_v1_pb2 import ReplicaSet

KEYS, VALUES = st.sampled_from("abc"), st.sampled_from(["", "x", "y"])
LABELS = st.dictionaries(KEYS, VALUES)
OPERATORS = st.sampled_from(["In", "NotIn", "Exists", "DoesNotExist"])
TERMS = st.lists(st.fixed_dictionaries({"key": KEYS, "operator": OPERATORS, "values": st.lists(VALUES)}), max_size=2)


@given(st.lists(st.tuples(st.sampled_from("mn"), LABELS, LABELS, TERMS), max_size=8))
def test_labels_and_selectors_find_each_other(rows: list[tuple[str, Any, Any, Any]]) -> None:
    store: Any = Store()
    store.add_index("namespace", lambda obj: [obj.metadata.namespace])
    selecting = SelectorIndex(store, lambda obj: from_message(obj.spec.selector))
    for number, (namespace, labels, wanted, terms) in enumerate(rows):
        metadata = {"name": str(number % 6), "namespace": namespace, "labels": labels}
        store.put(ReplicaSet(metadata=metadata, spec={"selector": {"matchLabels": wanted, "matchExpressions": terms}}))
    for one in store.list():
        near = store.by_index("namespace", one.metadata.namespace)
        selector = from_message(one.spec.selector)
        assert list_selected(store, one.metadata.namespace, selector) == [
            other for other in near if selector.matches(other.metadata.labels)
        ]
        assert selecting.keys(one) == {
            meta.key(other) for other in near if from_message(other.spec.selector).matches(one.metadata.labels)
        }
