"""Indented JSON. tests/contract/envtest/test_wire.py compares who gets it with kube-apiserver."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.apiserver.rest.indentation import indent
from knarr.control.apiserver.rest.json_cache import dumps

TEXT = st.text('"\\{}[],: \né')
VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | TEXT, lambda inner: st.lists(inner) | st.dictionaries(TEXT, inner)
)


@pytest.mark.slow
@given(VALUES)
def test_the_layout_is_that_of_the_standard_library(value: object) -> None:
    assert indent(dumps(value)).decode() == json.dumps(value, indent=2, ensure_ascii=False)


def test_deep_nesting_does_not_multiply_the_size_without_limit() -> None:
    compact = b"[" * 1000 + b"0," * 1000 + b"0" + b"]" * 1000
    text = indent(compact)
    assert b"".join(text.split()) == compact
    assert max(map(len, text.splitlines())) < 300
