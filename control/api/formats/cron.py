"""Schedules of CronJobs: ``minute hour day-of-month month day-of-week``, or a name such as ``@daily``.

A field is a list of numbers, names, ranges and ``*`` (or ``?``), each with an optional step: ``0-30/10,45``. A day must
match both day fields; if neither field has a plain ``*``, one match is enough. When the clocks change, a local time
that does not exist is skipped, and one that occurs twice is due twice.
Source: Kubernetes reads schedules with github.com/robfig/cron, which this follows.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta, tzinfo
from typing import NamedTuple
from zoneinfo import ZoneInfo

from knarr.formats.units import parse_duration

MACROS = {
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
    "@monthly": "0 0 1 * *",
    "@weekly": "0 0 * * 0",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@hourly": "0 * * * *",
}
EVERY = "@every "
"""The prefix of an interval schedule, such as ``@every 90m``."""
STAR = re.compile(r"[*?](/\+?0*1)?")
"""Matches a wildcard that leaves the day or weekday unrestricted. ``*/2`` does not count as such a wildcard."""
NEVER: frozenset[int] = frozenset()
HORIZON_S = 5 * 366 * 86400
"""How far ahead to search for the next start. Some dates, such as 30 February, never occur."""
_ZONE_NAME_MAX = 64


class CronError(ValueError):
    """The schedule or time zone is invalid. The message is that of Kubernetes."""


class Field(NamedTuple):
    """The allowed range of one cron field. ``names``, such as "jan", are aliases for the numbers from ``first`` on."""

    first: int
    last: int
    names: tuple[str, ...] = ()

    def number(self, text: str) -> int:
        """Parse a number or a name. Raises CronError."""
        return self.first + self.names.index(text) if text in self.names else _parse_int(text)


def _parse_int(text: str) -> int:
    if not re.fullmatch("[+-]?[0-9]{1,18}", text):
        raise CronError(f'failed to parse int from {text}: strconv.Atoi: parsing "{text}": invalid syntax')
    if int(text) < 0:
        raise CronError(f"negative number ({int(text)}) not allowed: {text}")
    return int(text)


MONTHS = ("jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec")
WEEKDAYS = ("sun", "mon", "tue", "wed", "thu", "fri", "sat")
FIELDS = (
    Field(0, 59),
    Field(0, 23),
    Field(1, 31),
    Field(1, 12, MONTHS),
    Field(0, 6, WEEKDAYS),
)


@dataclass(frozen=True)
class Schedule:
    """A parsed cron schedule, with the allowed values of each field. If ``zone`` is None, local time is used."""

    minutes: frozenset[int]
    hours: frozenset[int]
    days: frozenset[int]
    months: frozenset[int]
    weekdays: frozenset[int]
    either_day: bool
    zone: tzinfo | None = None
    every_s: int = 0
    """The interval between starts, for an ``@every`` schedule."""

    def next_after(self, instant: float) -> int | None:
        """Return the next scheduled Unix time after ``instant``, or None if nothing is scheduled within five years."""
        if self.every_s:
            return int(instant) + self.every_s
        moment = (int(instant) // 60 + 1) * 60
        while moment <= instant + HORIZON_S:
            local = datetime.fromtimestamp(moment, self.zone)
            if not self._on(local):
                midnight = datetime(local.year, local.month, local.day, tzinfo=self.zone)
                moment = int((midnight + timedelta(days=1)).timestamp())
            elif local.hour not in self.hours:
                moment += (60 - local.minute) * 60
            elif local.minute not in self.minutes:
                moment += 60
            else:
                return moment
        return None

    def _on(self, local: datetime) -> bool:
        of_month = local.day in self.days
        of_week = local.isoweekday() % 7 in self.weekdays
        matches = of_month or of_week if self.either_day else of_month and of_week
        return matches and local.month in self.months

    def between(self, since: float, until: float) -> Iterator[int]:
        """Yield the scheduled times after ``since``, up to and including ``until``."""
        start = self.next_after(since)
        while start is not None and start <= until:
            yield start
            start = self.next_after(start)

    def last_between(self, since: float, until: float) -> int | None:
        """Return the latest scheduled time after ``since`` and no later than ``until``, or None."""
        if self.every_s:
            intervals = (int(until) - int(since)) // self.every_s
            return int(since) + intervals * self.every_s if intervals > 0 else None
        # Search backwards in windows that double in size, because runs may be years apart.
        span = 60.0
        while True:
            begin = max(since, until - span)
            *_, last = [None, *self.between(begin, until)]
            if last is not None or begin <= since:
                return last
            span *= 2


def parse(text: str, zone: str = "") -> Schedule:
    """Parse a schedule. ``zone`` is the name of its time zone in the IANA database. Raises CronError."""
    if text.startswith(EVERY):
        return Schedule(NEVER, NEVER, NEVER, NEVER, NEVER, False, every_s=_duration(text))
    if text.startswith("@") and text not in MACROS:
        raise CronError(f"unrecognized descriptor: {text}")
    terms = MACROS.get(text, text).split()
    if len(terms) != len(FIELDS):
        raise CronError(f"expected exactly {len(FIELDS)} fields, found {len(terms)}: [{' '.join(terms)}]")
    starred = any(STAR.fullmatch(term) for field in (terms[2], terms[4]) for term in field.split(","))
    minutes, hours, days, months, weekdays = map(_numbers, FIELDS, terms, strict=False)
    return Schedule(minutes, hours, days, months, weekdays, not starred, zone_of(zone) if zone else None)


def _duration(text: str) -> int:
    """Return the interval of an ``@every`` schedule in whole seconds, with a minimum of one second."""
    duration = text.removeprefix(EVERY)
    try:
        return max(1, parse_duration(duration) // 10**9)
    except ValueError as err:
        raise CronError(f'failed to parse duration {text}: time: invalid duration "{duration}"') from err


def _numbers(field: Field, text: str) -> frozenset[int]:
    return frozenset(number for term in text.split(",") if term for number in _range(field, term))


def _range(field: Field, term: str) -> range:
    bounds, *steps = term.split("/")
    low, *highs = bounds.split("-")
    first, last = field.first, field.last
    if low not in ("*", "?"):
        first = last = field.number(low.lower())
        if len(highs) > 1:
            raise CronError(f"too many hyphens: {term}")
        if highs:
            last = field.number(highs[0].lower())
    if len(steps) > 1:
        raise CronError(f"too many slashes: {term}")
    step = _parse_int(steps[0]) if steps else 1
    if steps and not highs:
        last = field.last
    if first < field.first:
        raise CronError(f"beginning of range ({first}) below minimum ({field.first}): {term}")
    if last > field.last:
        raise CronError(f"end of range ({last}) above maximum ({field.last}): {term}")
    if first > last:
        raise CronError(f"beginning of range ({first}) beyond end of range ({last}): {term}")
    if not step:
        raise CronError(f"step of range should be a positive number: {term}")
    return range(first, last + 1, step)


def zone_of(name: str) -> ZoneInfo:
    """The time zone called ``name``. Raises CronError."""
    try:
        if len(name) > _ZONE_NAME_MAX:  # zoneinfo would try to import a package for each part of the name
            raise ValueError("the name is too long")
        return ZoneInfo(name)
    except (ValueError, OSError, LookupError) as err:
        raise CronError(f"unknown time zone {name}") from err
