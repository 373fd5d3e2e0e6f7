"""Go's durations and docker's sizes are read exactly."""

import pytest

from knarr.formats.units import duration_s, format_duration_s, human_size, parse_duration, parse_size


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


@pytest.mark.parametrize(
    ("seconds", "digits", "text"), [(0, 0, "0s"), (300, 0, "5m0s"), (0.0724, 3, "72ms"), (2.34, 1, "2.3s")]
)
def test_seconds_are_rounded_and_formatted_as_in_go(seconds: float, digits: int, text: str) -> None:
    assert format_duration_s(seconds, digits) == text


def test_a_size_is_formatted_in_decimal_or_binary_units() -> None:
    assert [human_size(size) for size in (999, 1000, 1 << 30)] == ["999B", "1kB", "1.074GB"]
    assert [human_size(size, binary=True) for size in (1000, 1536, 1 << 30)] == ["1000B", "1.5KiB", "1GiB"]
