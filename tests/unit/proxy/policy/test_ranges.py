"""Address ranges behave like sets of numbers."""

from itertools import pairwise

import hypothesis.strategies as st
from hypothesis import given

from knarr.network import ranges

SMALL = st.integers(0, 40)
SETS = st.lists(st.tuples(SMALL, SMALL).map(sorted).map(tuple), max_size=6)


def numbers(intervals):
    return {number for first, last in intervals for number in range(first, min(last, 60) + 1)}


@given(SETS, SETS)
def test_ranges_behave_as_sets(one, other):
    a, b = ranges.union(one), ranges.union(other)
    assert numbers(a) == numbers(one) and numbers(ranges.union(a + b)) == numbers(one) | numbers(other)
    assert all(last + 1 < first for (_, last), (first, _) in pairwise(a))
    assert numbers(ranges.common(a, b)) == numbers(one) & numbers(other)
    assert numbers(ranges.without(a, b)) == numbers(one) - numbers(other)
    assert ranges.invert(ranges.invert(a)) == a
    assert {number for number in range(61) if ranges.contains(a, number)} == numbers(one)


def test_networks_and_addresses_convert_to_ranges():
    assert ranges.network("10.0.0.5/30") == ((0x0A000004, 0x0A000007),)
    assert ranges.network("fd00::/8") == ranges.EMPTY
    assert ranges.addresses(["10.0.0.2", "10.0.0.1", "10.0.0.4"]) == ((0x0A000001, 0x0A000002), (0x0A000004,) * 2)
    assert ranges.invert(ranges.EVERYWHERE) == ranges.EMPTY
