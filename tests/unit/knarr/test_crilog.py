"""The time filters and the tail of a container log, compared with rules that look at one entry at a time."""

from itertools import dropwhile, takewhile
from unittest.mock import patch

from hypothesis import given
from hypothesis import strategies as st

from knarr.containers import crilog

SECONDS = st.integers(1, 9)
OWN_STAMP = b"1970-01-01T00:00:0%d.000000000Z"
STAMPS = st.sampled_from([OWN_STAMP, OWN_STAMP, b"1970-01-01T00:00:0%dZ", b"1969-12-31T23:00:0%d.0000-01:00"])
BATCHES = st.lists(st.lists(st.tuples(STAMPS, SECONDS), min_size=1, max_size=3), min_size=3)
Batches = list[list[tuple[bytes, int]]]


def selected_seconds(batches: Batches, formatter: crilog.Formatter) -> list[int]:
    encoded = [[stamp % second + b" stdout F %d\n" % second for stamp, second in batch] for batch in batches]
    return [int(text) for lines in encoded for _, text in formatter.format_lines(lines)]


@given(BATCHES, SECONDS, SECONDS)
def test_docker_sends_a_contiguous_part_when_the_clock_jumps(batches: Batches, since: int, until: int) -> None:
    started = dropwhile(lambda second: second < since, (second for batch in batches for _, second in batch))
    formatter = crilog.Formatter(since_ns=since * 10**9, until_ns=until * 10**9, is_contiguous=True)
    assert selected_seconds(batches, formatter) == [*takewhile(lambda second: second <= until, started)]


@given(BATCHES, SECONDS)
def test_kubernetes_filters_every_entry_when_the_clock_jumps(batches: Batches, since: int) -> None:
    expected = [second for batch in batches for _, second in batch if second >= since]
    assert selected_seconds(batches, crilog.Formatter(since_ns=since * 10**9)) == expected


def test_a_batch_of_old_lines_is_skipped_without_parsing_each_line() -> None:
    with patch.object(crilog, "parse", wraps=crilog.parse) as parse:
        assert not selected_seconds([[(OWN_STAMP, 1)] * 100], crilog.Formatter(since_ns=2 * 10**9))
    assert parse.call_count == 2


@given(
    st.lists(st.sampled_from([b"t stdout F a\rb\n", b"t stderr P b\n", b"t stdout P:x\n", b"noise\n", b"\n"])),
    st.integers(1, 4),
    st.booleans(),
    st.integers(1, 40),
)
def test_the_tail_is_found_with_any_block_size(lines: list[bytes], count: int, parts: bool, block: int) -> None:
    data = b"".join(lines) + b"t stdout F unfinished"
    entries = enumerate(map(crilog.parse, lines), 1)
    ends = [len(b"".join(lines[:number])) for number, entry in entries if entry and (parts or not entry.partial)]
    with patch.object(crilog, "BLOCK", block):
        offset = crilog.tail_offset(lambda at, length: data[at : at + length], len(data), count, parts)
    assert offset == (ends[-count - 1] if len(ends) > count else 0)
