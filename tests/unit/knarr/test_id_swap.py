"""The ID maps of keep-id, by the rules of user_namespaces(7)."""

import pytest

from knarr.linux.id_swap import IdSwap, swapped_map

PARENT_MAP = "0 4321 1\n1 100000 4\n5 300000 3\n"
PARENT_RANGES = ({0}, {1, 2, 3, 4}, {5, 6, 7})


@pytest.mark.parametrize("kept", range(8))
def test_each_id_is_mapped_once_and_no_range_spans_two_of_the_parent(kept: int) -> None:
    pairs = []
    for line in swapped_map(PARENT_MAP, kept).splitlines():
        inside, outside, count = map(int, line.split())
        assert count and any(ids.issuperset(range(outside, outside + count)) for ids in PARENT_RANGES)
        pairs += [(inside + offset, outside + offset) for offset in range(count)]
    expected = list(range(8))
    expected[0] = kept
    expected[kept] = 0
    assert sorted(pairs) == list(enumerate(expected))
    assert [IdSwap(kept)(uid, uid) for uid in range(8)] == list(zip(expected, range(8), strict=True))
