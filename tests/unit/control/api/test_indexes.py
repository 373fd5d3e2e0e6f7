"""Index sets behave like sets and use the Kubernetes text format."""

from itertools import islice

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.api.formats import indexes

NUMBERS = st.sets(st.integers(0, 30))


@given(NUMBERS, NUMBERS)
def test_index_sets_behave_like_sets(one: set[int], other: set[int]) -> None:
    left, right = indexes.merge(indexes.single(one)), indexes.merge(indexes.single(other))
    assert indexes.parse(indexes.text(left), 31) == left
    assert indexes.count(left) == len(one) and indexes.common(left, right) == len(one & other)
    assert {n for n in range(31) if indexes.has(left, n)} == one
    assert list(indexes.missing(left, 25)) == sorted(set(range(25)) - one)
    assert indexes.text(indexes.below(left, 9)) == indexes.text(indexes.merge(indexes.single(one & set(range(9)))))


def test_a_billion_indexes_are_stored_as_intervals() -> None:
    many = indexes.parse("0-3,5-999999999", 10**9)
    assert indexes.count(many) == 10**9 - 1 and list(islice(indexes.missing(many, 2**31), 2)) == [4, 10**9]
    assert indexes.text(indexes.parse("0,1,3,4,5,9", 10)) == "0,1,3-5,9"


@pytest.mark.parametrize("text", ["a", "1-", "3,1", "1-3,3", "5-2", "1-2-3", "10", "0-10", " 1", "1,", "²"])
def test_an_invalid_index_set_is_rejected(text: str) -> None:
    with pytest.raises(indexes.IndexesError):
        indexes.parse(text, 10)
