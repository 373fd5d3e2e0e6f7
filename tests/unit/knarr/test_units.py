"""Go's durations and docker's sizes are read exactly."""

import pytest

from knarr.formats.units import duration_s, parse_duration, parse_size


@pytest.mark.parametrize(
    ("text", "nanos"),
    [("-0", 0), ("+.5s", 5 * 10**8), ("1.h", 3600 * 10**9), ("-1m1µs", -60_000_001_000), ("4.35ms", 4_350_000)],
)
def test_durations_are_exact(text: str, nanos: int) -> None:
    assert parse_duration(text) == nanos


@pytest.mark.parametrize("text", ["", "5", "--1s", "+-1s", "1s ", "1.2.3s", "1d", "-1s"])
def test_a_timeout_must_be_a_duration_that_is_not_negative(text: str) -> None:
    with pytest.raises(ValueError, match=r"is not a duration|must not be negative"):
        duration_s(text)


def test_all_units_of_sizes_are_binary() -> None:
    assert [parse_size(text) for text in ("7", "7b", "1kb", "1.5GiB")] == [7, 7, 1024, 3 << 29]
