"""Parsing and formatting of points in time, absolute and relative."""

from datetime import datetime, timedelta, timezone

import pytest

from knarr.ctl.lib.errors import CtlError
from knarr.ctl.lib.parsing.timestamps import age, format_local, parse_moment

NOW = datetime(2026, 3, 5, 14, 0, tzinfo=timezone(timedelta(hours=1)))


@pytest.mark.parametrize(
    ("text", "field", "value"),
    [
        ("1234", "resource_version", "1234"),
        ("10m", "seconds_ago", 600),
        ("10 minutes ago", "seconds_ago", 600),
        ("1h 30m ago", "seconds_ago", 5400),
        ("an hour ago", "seconds_ago", 3600),
        ("1.5 h", "seconds_ago", 5400),
        ("2 days ago", "seconds_ago", 172800),
        ("2hrs 5 mins 3 secs", "seconds_ago", 7503),
        ("1h30m", "seconds_ago", 5400),
        ("13:05", "time", "2026-03-05T13:05:00+01:00"),
        ("23:05:10", "time", "2026-03-04T23:05:10+01:00"),
        ("2026-03-01 10:00", "time", "2026-03-01T10:00:00+01:00"),
        ("2026-03-01T10:00:00Z", "time", "2026-03-01T10:00:00Z"),
    ],
)
def test_valid_times_are_parsed(text: str, field: str, value: object) -> None:
    [(descriptor, actual)] = parse_moment(text, NOW).ListFields()
    assert (descriptor.name, actual) == (field, value)


@pytest.mark.parametrize("text", ["tomorrow", "10 x", "25:00", "-5m", "ago", "2026-13-01", "2 months ago", "500ms"])
def test_invalid_times_are_rejected(text: str) -> None:
    with pytest.raises(CtlError, match="is not a valid time: use"):
        parse_moment(text, NOW)


def test_now_sets_no_field() -> None:
    assert not parse_moment("now", NOW).ListFields()


def test_times_are_shown_in_the_local_time_zone() -> None:
    assert format_local("2026-03-05T12:00:00.500000Z", NOW) == "13:00:00"
    assert format_local("2026-03-04T23:30:00Z", NOW) == "00:30:00"
    assert format_local("2026-03-04T22:30:00Z", NOW) == "2026-03-04 23:30:00"
    assert age("2026-03-05T12:00:00Z", NOW) == "60m"
