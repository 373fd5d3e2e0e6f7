"""Cron schedules: start times and parse errors."""

from datetime import UTC, datetime, timedelta
from itertools import islice
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from knarr.control.api.formats import cron


def start_times(text: str, since: str, zone: str = "UTC", number: int = 3) -> list[str]:
    """The first start times after a local time, in the same notation."""
    tzinfo = ZoneInfo(zone)
    begin = datetime.fromisoformat(since).replace(tzinfo=tzinfo).timestamp()
    timestamps = cron.parse(text, zone).between(begin, begin + 10 * 366 * 86400)
    return [datetime.fromtimestamp(start, tzinfo).strftime("%Y-%m-%d %H:%M") for start in islice(timestamps, number)]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("*/20 * * * *", ["2026-01-01 00:20", "2026-01-01 00:40", "2026-01-01 01:00"]),
        ("5,50-52/2 23 * * ?", ["2026-01-01 23:05", "2026-01-01 23:50", "2026-01-01 23:52"]),
        ("10/25 4 * * *", ["2026-01-01 04:10", "2026-01-01 04:35", "2026-01-02 04:10"]),
        ("0 9 * * mon-WED", ["2026-01-05 09:00", "2026-01-06 09:00", "2026-01-07 09:00"]),
        ("0 0 1 JAN,jul *", ["2026-07-01 00:00", "2027-01-01 00:00", "2027-07-01 00:00"]),
        ("0 0 13 * 5", ["2026-01-02 00:00", "2026-01-09 00:00", "2026-01-13 00:00"]),
        ("0 0 */10 * 5", ["2026-01-02 00:00", "2026-01-09 00:00", "2026-01-11 00:00"]),
        ("0 0 */1 * 1", ["2026-01-05 00:00", "2026-01-12 00:00", "2026-01-19 00:00"]),
        ("0 0 1 * */1", ["2026-02-01 00:00", "2026-03-01 00:00", "2026-04-01 00:00"]),
        ("0 0 29 2 *", ["2028-02-29 00:00", "2032-02-29 00:00"]),
        ("0 0 30 2 *", []),
        ("@hourly", ["2026-01-01 01:00", "2026-01-01 02:00", "2026-01-01 03:00"]),
        ("@weekly", ["2026-01-04 00:00", "2026-01-11 00:00", "2026-01-18 00:00"]),
        ("@yearly", ["2027-01-01 00:00", "2028-01-01 00:00", "2029-01-01 00:00"]),
    ],
)
def test_starts_after_new_year(text: str, expected: list[str]) -> None:
    assert start_times(text, "2026-01-01 00:00") == expected


def test_dst_skips_a_missing_time_and_repeats_an_ambiguous_one() -> None:
    zone = "Europe/Berlin"
    assert start_times("30 2 * * *", "2026-03-28 12:00", zone, 1) == ["2026-03-30 02:30"]
    assert start_times("30 2 * * *", "2026-10-24 12:00", zone) == [
        "2026-10-25 02:30",
        "2026-10-25 02:30",
        "2026-10-26 02:30",
    ]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("", "expected exactly 5 fields, found 0: []"),
        ("* * * *", "expected exactly 5 fields, found 4: [* * * *]"),
        ("@often", "unrecognized descriptor: @often"),
        ("@every day", 'failed to parse duration @every day: time: invalid duration "day"'),
        ("60 * * * *", "end of range (60) above maximum (59): 60"),
        ("* * 0 * *", "beginning of range (0) below minimum (1): 0"),
        ("* * * foo *", 'failed to parse int from foo: strconv.Atoi: parsing "foo": invalid syntax'),
        ("5-1 * * * *", "beginning of range (5) beyond end of range (1): 5-1"),
        ("1-2-3 * * * *", "too many hyphens: 1-2-3"),
        ("*/2/3 * * * *", "too many slashes: */2/3"),
        ("*/-2 * * * *", "negative number (-2) not allowed: -2"),
        ("*/0 * * * *", "step of range should be a positive number: */0"),
        ("² * * * *", 'failed to parse int from ²: strconv.Atoi: parsing "²": invalid syntax'),
    ],
)
def test_an_invalid_schedule_is_rejected_with_the_kubernetes_message(text: str, message: str) -> None:
    with pytest.raises(cron.CronError) as failure:
        cron.parse(text)
    assert str(failure.value) == message


def test_a_schedule_can_be_a_duration() -> None:
    assert list(cron.parse("@every 1m30s").between(1000, 1200)) == [1090, 1180]


@pytest.mark.parametrize(
    "name", ["Mars/Olympus", "", "../etc/passwd", "/etc/passwd", "Europe", "a\0", "Asia/" * 500 + "Tokyo"]
)
def test_unknown_time_zones_are_rejected(name: str) -> None:
    with pytest.raises(cron.CronError, match="unknown time zone"):
        cron.zone_of(name)


@given(
    minute=st.integers(0, 59),
    step=st.integers(1, 23),
    since=st.datetimes(datetime(2020, 1, 1), datetime(2030, 1, 1)),
    hours=st.integers(0, 100),
)
def test_backward_and_forward_search_agree_on_the_last_start(
    minute: int, step: int, since: datetime, hours: int
) -> None:
    schedule = cron.parse(f"{minute} */{step} * * 1-5", "UTC")
    begin = since.replace(tzinfo=UTC)
    until = begin + timedelta(hours=hours)
    all_starts = list(schedule.between(begin.timestamp(), until.timestamp()))
    assert schedule.last_between(begin.timestamp(), until.timestamp()) == (all_starts[-1] if all_starts else None)
    assert all(begin.timestamp() < start <= until.timestamp() for start in all_starts)


@pytest.mark.parametrize(("until", "expected"), [(59, None), (60, 60), (61, 60), (605, 600)])
def test_an_interval_schedule_does_not_drift_when_checked_late(until: int, expected: int | None) -> None:
    assert cron.parse("@every 1m").last_between(0, until) == expected
