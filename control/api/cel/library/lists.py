"""Functions on lists, and on lists as sets. Source: Kubernetes' list library; cel-go's extensions Lists and Sets."""

import operator
from collections.abc import Callable, Iterable, Iterator
from itertools import pairwise
from typing import Any

from knarr.control.api.cel.budget import WrongTypes, spend
from knarr.control.api.cel.library.standard import NUMBERS, ORDERED
from knarr.control.api.cel.overloads import define, defines, first
from knarr.control.api.cel.values import (
    NONE,
    TYPE_NAMES,
    Duration,
    Optional,
    check_int64,
    equal_item,
    identity,
    to_uint64,
)

SUMS: dict[str, Callable[[list[Any]], Any]] = {
    "int": lambda items: check_int64(sum(items)),
    "uint": lambda items: to_uint64(sum(items)),
    "double": sum,
    "duration": lambda items: Duration(sum(item.nanos for item in items)),
}


def _types_of(items: list[Any]) -> set[str]:
    return {TYPE_NAMES[class_] for class_ in set(map(type, items))}


def _require_comparable(items: list[Any]) -> list[Any]:
    """Return the items. Raises ValueError unless they can be compared with each other."""
    names = _types_of(items)
    if not (names <= set(NUMBERS) or (len(names) == 1 and names <= set(ORDERED))):
        raise WrongTypes
    if names & {"string", "bytes"}:
        spend(sum(map(len, items)) // 100)
    return items


def _extreme(choose: Callable[[list[Any]], Any]) -> Callable[[list[Any]], Any]:
    def extreme(items: list[Any]) -> Any:
        if not items:
            raise ValueError(f"{choose.__name__} called on empty list")
        return choose(_require_comparable(items))

    return extreme


def _sum(items: list[Any]) -> Any:
    names = _types_of(items) or {"int"}
    if len(names) > 1 or not names <= SUMS.keys():
        raise WrongTypes
    return SUMS[names.pop()](items)


def sorted_by(items: list[Any], keys: list[Any]) -> list[Any]:
    """Return ``items`` sorted by the corresponding values in ``keys``."""
    spend(len(keys) * len(keys).bit_length())
    return [items[index] for index in sorted(range(len(keys)), key=_require_comparable(keys).__getitem__)]


for name in ORDERED:
    define(
        f"list<{name}>:isSorted() bool",
        lambda items: all(a <= b for a, b in pairwise(_require_comparable(items))),
        first,
    )
    define(f"list<{name}>:min() {name}", _extreme(min), first)
    define(f"list<{name}>:max() {name}", _extreme(max), first)
    define(f"list<{name}>:sort() list<{name}>", lambda items: sorted_by(items, items), first)
for name in SUMS:
    define(f"list<{name}>:sum() {name}", _sum, first)


def _position(items: list[Any], value: Any, indexes: Iterable[int]) -> int:
    return next((index for index in indexes if equal_item(items[index], value)), -1)


define("list<A>:indexOf(A) int", lambda items, value: _position(items, value, range(len(items))), first)
define("list<A>:lastIndexOf(A) int", lambda items, value: _position(items, value, range(len(items))[::-1]), first)
define("list<A>:reverse() list<A>", lambda items: items[::-1], first)
define("list<A>:first() optional_type<A>", lambda items: Optional(items[0]) if items else NONE)
define("list<A>:last() optional_type<A>", lambda items: Optional(items[-1]) if items else NONE)


@defines("optional.unwrap(list<optional_type<A>>) list<A>", "list<optional_type<A>>:unwrapOpt() list<A>")
def _unwrap(items: list[Any]) -> list[Any]:
    spend(len(items))
    if _types_of(items) - {"optional_type"}:
        raise WrongTypes
    return [item.value for item in items if item is not NONE]


@defines("list<A>:slice(int, int) list<A>")
def _slice(items: list[Any], start: int, end: int) -> list[Any]:
    if not 0 <= start <= end <= len(items):
        raise ValueError(f"cannot slice({start}, {end}), list is length {len(items)}")
    spend(end - start)
    return items[start:end]


@defines("list<A>:distinct() list<A>", cost=first)
def _distinct(items: list[Any]) -> list[Any]:
    seen: dict[Any, Any] = {}
    for item in items:
        seen.setdefault(identity(item), item)
    return [*seen.values()]


@defines("list<list<A>>:flatten() list<A>", "list<dyn>:flatten(int) list<dyn>", cost=first)
def _flatten(items: list[Any], depth: int = 1) -> list[Any]:
    if depth < 0:
        raise ValueError("level must be non-negative")
    return [*_leaves(items, depth)]


def _leaves(items: list[Any], depth: int) -> Iterator[Any]:
    spend(1 + len(items))
    for item in items:
        yield from _leaves(item, depth - 1) if depth and isinstance(item, list) else (item,)


@defines("lists.range(int) list<int>")
def _range(count: int) -> list[int]:
    spend(max(count, 0))
    return [*range(count)]


def _as_sets(test: Callable[[set[Any], set[Any]], object]) -> Callable[[list[Any], list[Any]], bool]:
    return lambda one, other: bool(test(set(map(identity, one)), set(map(identity, other))))


for name, test in (("contains", operator.ge), ("equivalent", operator.eq), ("intersects", operator.and_)):
    define(f"sets.{name}(list<A>, list<A>) bool", _as_sets(test), lambda one, other: 1 + one * other)
