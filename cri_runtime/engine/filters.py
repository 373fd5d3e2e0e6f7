"""Parse and evaluate the filters and timestamps in list, prune and event requests."""

import re
import time
from collections.abc import Callable, Collection, Mapping
from datetime import datetime

from knarr.cri_runtime.engine.errors import BadRequest
from knarr.formats import go_json, patterns
from knarr.formats.units import parse_duration


class Filters:
    """The filters of a Docker API request. An object must match at least one value of each filter."""

    def __init__(self, values: Mapping[str, list[str]]) -> None:
        self._values = {name: items for name, items in values.items() if items}

    @classmethod
    def parse(cls, text: str, allowed: Collection[str], ignores_others: bool = False) -> Filters:
        """Read ``{"name": ["value"]}`` or ``{"name": {"value": true}}``. Raises BadRequest."""
        try:
            document = go_json.loads(text or "{}") or {}
            values = {name: list(items or ()) for name, items in document.items() if not isinstance(items, str)}
        except ValueError, TypeError, AttributeError:
            raise BadRequest("invalid filter") from None
        if len(values) != len(document) or not all(
            isinstance(item, str) for items in values.values() for item in items
        ):
            raise BadRequest("invalid filter")
        for name in values.keys() - set(allowed):
            if not ignores_others:
                raise BadRequest(f"invalid filter '{name}'")
            del values[name]
        return cls(values)

    def __contains__(self, name: str) -> bool:
        return name in self._values

    def get(self, name: str) -> list[str]:
        """Return the values of a filter, or an empty list if the filter is not set."""
        return self._values.get(name, [])

    def passes(self, name: str, test: Callable[[str], object]) -> bool:
        """Whether the filter is not given, or ``test`` is true for one of its values."""
        return name not in self._values or any(map(test, self._values[name]))

    def matches(self, name: str, *values: str) -> bool:
        """Return True if the filter is not set, or if it contains any of ``values``."""
        return self.passes(name, lambda value: value in values)

    def matches_regex(self, name: str, *texts: str) -> bool:
        """Return True if the filter is not set, or if any of its regular expressions matches any of ``texts``."""
        return self.passes(name, lambda pattern: any(regex_search(pattern, text) for text in texts))

    def has_labels(self, labels: Mapping[str, str] | None) -> bool:
        """Return whether ``labels`` passes the ``label`` filter and the negated ``label!`` filter."""
        known = {word for name, value in (labels or {}).items() for word in (name, f"{name}={value}")}
        return known.issuperset(self.get("label")) and not ("label!" in self and known.issuperset(self.get("label!")))

    def flag(self, name: str) -> bool | None:
        """Return the value of a boolean filter, or None if the filter is not set. Raises BadRequest."""
        values = {{"1": "true", "0": "false"}.get(value, value.lower()) for value in self.get(name)}
        if values not in (set(), {"true"}, {"false"}):
            raise BadRequest(f"invalid filter '{name}=[{' '.join(self.get(name))}]'")
        return values == {"true"} if values else None

    def until(self, name: str = "until") -> int:
        """Return the time of a filter in nanoseconds, or a time in the far future if unset. Raises BadRequest."""
        return min(map(parse_time, self.get(name)), default=1 << 63)


def regex_search(pattern: str, text: str) -> bool:
    """Return whether a regular expression matches in ``text``. An invalid expression is compared literally."""
    try:
        return patterns.search(pattern, text)
    except patterns.PatternError:
        return pattern == text


def parse_time(text: str) -> int:
    """Parse a Unix timestamp, an RFC 3339 time or a duration before now, and return Unix nanoseconds.

    Raises BadRequest.
    """
    if match := re.fullmatch(r"(\d{1,18})(?:\.(\d{1,9})\d*)?", text):
        return int(match[1]) * 10**9 + int((match[2] or "").ljust(9, "0"))
    try:
        if re.match(r"\d{4}-", text):
            with_time = re.sub(r"^(\d{4}-\d\d-\d\d)(?=[Z+-])", r"\1T00:00", text)  # a date may have a zone
            return round(datetime.fromisoformat(with_time).timestamp() * 10**6) * 1000
        return time.time_ns() - parse_duration(text)
    except ValueError:
        raise BadRequest(f'failed to parse value as time or duration: "{text}"') from None
