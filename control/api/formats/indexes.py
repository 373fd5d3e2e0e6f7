"""Sets of a Job's completion indexes, as its status and success policy write them: ``0,3-5,9``.

A set is a tuple of sorted, non-adjacent ranges, because a job may have a billion indexes with few gaps.

This module is pure (it does no I/O).
"""

import re
from collections.abc import Iterable, Iterator

Indexes = tuple[range, ...]


class IndexesError(ValueError):
    """The text is not a valid set of indexes."""


def parse(text: str, completions: int) -> Indexes:
    """Parse a set of indexes below ``completions``. Raises IndexesError, with the messages of Kubernetes."""
    if not text:
        return merge([])
    ranges: list[range] = []
    for term in text.split(","):
        limits = term.split("-")
        if len(limits) > 2:
            rule = "an index interval can have at most two parts separated by '-'"
            raise IndexesError(f'the fragment "{term}" violates the requirement that {rule}')
        first, last = _index(limits[0], completions), _index(limits[-1], completions)
        if len(limits) > 1 and first >= last:
            raise IndexesError(f"non-increasing order, previous: {first}, current: {last}")
        if ranges and first < ranges[-1].stop:
            raise IndexesError(f"non-increasing order, previous: {ranges[-1].stop - 1}, current: {first}")
        ranges.append(range(first, last + 1))
    return merge(ranges)


def _index(text: str, completions: int) -> int:
    if not re.fullmatch("[0-9]{1,18}", text):
        raise IndexesError(f'cannot convert string to integer for index: "{text}"')
    if int(text) >= completions:
        raise IndexesError(f'too large index: "{text}"')
    return int(text)


def merge(ranges: Iterable[range]) -> Indexes:
    """The union of ranges that may overlap."""
    merged: list[range] = []
    for span in sorted(ranges, key=lambda span: span.start):
        if merged and span.start <= merged[-1].stop:
            merged[-1] = range(merged[-1].start, max(merged[-1].stop, span.stop))
        else:
            merged.append(span)
    return tuple(merged)


def single(numbers: Iterable[int]) -> list[range]:
    """Convert each number to a range of length one."""
    return [range(number, number + 1) for number in numbers]


def below(indexes: Indexes, completions: int) -> Indexes:
    """Return the indexes that are less than ``completions``."""
    return tuple(range(span.start, min(span.stop, completions)) for span in indexes if span.start < completions)


def count(indexes: Indexes) -> int:
    """The number of indexes."""
    return sum(map(len, indexes))


def has(indexes: Indexes, number: int | None) -> bool:
    """Whether ``number`` is in the set."""
    return any(number in span for span in indexes)


def common(one: Indexes, other: Indexes) -> int:
    """The number of indexes that are in both sets."""
    return count(one) + count(other) - count(merge((*one, *other)))


def first_common(one: Indexes, other: Indexes) -> int | None:
    """The lowest index that is in both sets."""
    stop = 0
    for span in sorted((*one, *other), key=lambda span: span.start):
        if span.start < stop:
            return span.start
        stop = max(stop, span.stop)
    return None


def missing(indexes: Indexes, completions: int) -> Iterator[int]:
    """The numbers below ``completions`` that are not in the set, in order."""
    begin = 0
    for span in (*indexes, range(completions, completions)):
        yield from range(begin, min(span.start, completions))
        begin = span.stop


def text(indexes: Indexes) -> str:
    """Format indexes like Kubernetes, such as ``0,3-5,9``. Only runs of three or more use a hyphen."""
    return ",".join(
        f"{span.start}-{span.stop - 1}" if len(span) > 2 else ",".join(map(str, span)) for span in indexes if span
    )
