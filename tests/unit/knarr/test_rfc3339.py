"""The one formatter of times in UTC."""

import pytest

from knarr.formats.rfc3339 import docker_time, format_time


@pytest.mark.parametrize(("digits", "fraction"), [(0, ""), (6, ".012999"), (9, ".012999999")])
def test_the_fraction_is_cut_and_not_rounded(digits: int, fraction: str) -> None:
    assert format_time(1_500_000_000, 12_999_999, digits) == f"2017-07-14T02:40:00{fraction}Z"


def test_a_year_has_four_digits() -> None:
    assert format_time(-62135596800) == "0001-01-01T00:00:00Z"
    with pytest.raises(ValueError, match="outside the years 1 to 9999"):
        format_time(253402300800)


def test_docker_prints_zero_as_a_time_that_is_not_set() -> None:
    assert [docker_time(0), docker_time(1)] == ["0001-01-01T00:00:00Z", "1970-01-01T00:00:00.000000001Z"]
