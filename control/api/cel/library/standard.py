"""Operators, conversions and optional values. Source: cel-spec, "Language Definition", Standard Definitions."""

import math
import operator
import re
from collections.abc import Callable
from decimal import Decimal
from itertools import product
from typing import Any

from knarr.control.api.cel.budget import WrongTypes, spend
from knarr.control.api.cel.overloads import define, defines, scan
from knarr.control.api.cel.values import (
    INT_MAX,
    INT_MIN,
    NONE,
    TYPE_NAMES,
    KeyedList,
    Optional,
    TypeValue,
    check_int64,
    equal,
    equal_item,
    has_key,
    to_uint64,
)

NUMBERS = ("int", "uint", "double")
ORDERED = (*NUMBERS, "bool", "string", "bytes", "duration", "timestamp")
ORDERS = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}
BOOLEANS = dict.fromkeys(("1", "t", "T", "true", "True", "TRUE"), True)
BOOLEANS |= dict.fromkeys(("0", "f", "F", "false", "False", "FALSE"), False)
DECIMAL = re.compile(r"[+-]?(?:(?:\d++\.?\d*+|\.\d++)(?:e[+-]?\d++)?|inf|infinity|nan)", re.ASCII | re.IGNORECASE)


def _shorter(one: int, other: int) -> int:
    return -(-min(one, other) // 10)


define("!_(bool) bool", operator.not_)
define("_==_(A, A) bool", equal, _shorter)
define("_!=_(A, A) bool", lambda one, other: not equal(one, other), _shorter)
for sign, compare in ORDERS.items():
    for left, right in (*product(NUMBERS, NUMBERS), *((name, name) for name in ORDERED[3:])):
        define(f"_{sign}_({left}, {right}) bool", compare, _shorter if left in ("string", "bytes") else None)

# -- arithmetic --------------------------------------------------------------------------------------------------


def quotient(one: int, other: int) -> int:
    """Division that rounds towards zero."""
    if not other:
        raise ValueError("division by zero")
    return abs(one) // abs(other) * (1 if (one < 0) == (other < 0) else -1)


def _remainder(one: int, other: int) -> int:
    if not other:
        raise ValueError("modulus by zero")
    if one == INT_MIN and other == -1:
        raise ValueError("integer overflow")
    return one - other * quotient(one, other)


def _within(limit: Callable[[int], int], compute: Callable[[int, int], int]) -> Callable[[int, int], int]:
    return lambda one, other: limit(compute(one, other))


@defines("_/_(double, double) double")
def _divide(one: float, other: float) -> float:
    return one / other if other else one * math.copysign(math.inf, other)


for sign, compute in zip("+-*/%", (operator.add, operator.sub, operator.mul, quotient, _remainder), strict=True):
    define(f"_{sign}_(int, int) int", _within(check_int64, compute))
    define(f"_{sign}_(uint, uint) uint", _within(to_uint64, compute))
    if sign in "+-*":
        define(f"_{sign}_(double, double) double", compute)
define("-_(int) int", lambda number: check_int64(-number))
define("-_(double) double", operator.neg)

# -- strings, lists and maps -------------------------------------------------------------------------------------

for name in ("string", "bytes"):
    define(f"_+_({name}, {name}) {name}", operator.add, lambda one, other: scan(one + other))
for name in ("string", "bytes", "list<A>", "map<A,B>"):
    define(f"size({name}) int", len)
    define(f"{name}:size() int", len)


@defines("_+_(list<A>, list<A>) list<A>")
def _concatenate(one: list[Any], other: list[Any]) -> list[Any]:
    spend((len(one) + len(other)) // 10)
    if isinstance(one, KeyedList):
        return KeyedList((one.by_key(one) | one.by_key(other)).values(), one.keys)
    return one + other


@defines("@in(A, list<A>) bool", cost=lambda _, length: length)
def _is_in_list(value: Any, items: list[Any]) -> bool:
    if type(value) is str and len(value) < 1000:
        return value in items
    return any(equal_item(value, item) for item in items)


@defines("@in(A, map<A,B>) bool")
def _is_in_map(key: Any, entries: dict[Any, Any]) -> bool:
    return not isinstance(key, list | dict) and has_key(entries, key)


@defines("_[?_](list<A>, int) optional_type<A>", "_[?_](map<A,B>, A) optional_type<B>")
def lookup(container: Any, key: Any) -> Optional:
    """Look up a list index or a map key, and return the result as a CEL optional."""
    if isinstance(container, dict):
        try:
            return NONE if key in (0, 1) and not has_key(container, key) else Optional(container[key])
        except KeyError, TypeError:
            return NONE
    if not isinstance(container, list):
        raise WrongTypes
    if TYPE_NAMES[type(key)] not in NUMBERS or key % 1:
        raise ValueError(f"unsupported index type '{TYPE_NAMES[type(key)]}' in list")
    return Optional(container[int(key)]) if 0 <= key < len(container) else NONE


@defines("_[_](list<A>, int) A", "_[_](map<A,B>, A) B")
def _index(container: Any, key: Any) -> Any:
    if (item := lookup(container, key)) is NONE:
        key_text = TYPE_NAMES[type(key)] if isinstance(key, list | dict) else key
        raise ValueError(f"{'no such key' if isinstance(container, dict) else 'index out of bounds'}: {key_text}")
    return item.value


# -- conversions -------------------------------------------------------------------------------------------------


@defines("int(double) int")
def _truncate(number: float) -> int:
    if not INT_MIN < number < INT_MAX:
        raise ValueError("integer overflow")
    return int(number)


@defines("uint(double) uint")
def _truncate_unsigned(number: float) -> int:
    return to_uint64(int(number) if 0 <= number < math.inf else -1)


def _from_string(name: str, accepts: Callable[[str], object], parse: Callable[[str], Any]) -> None:
    def convert(text: str) -> Any:
        spend(len(text) // 100)
        try:
            if accepts(text):
                return parse(text)
        except ValueError:
            pass
        raise ValueError(f"type conversion error from 'string' to '{name}'")

    define(f"{name}(string) {name}", convert)


@defines("string(double) string")
def double_text(number: float) -> str:
    """The shortest representation of a number, as Go's ``%g`` formats it."""
    if not math.isfinite(number):
        if math.isnan(number):
            return "NaN"
        return "+Inf" if number > 0 else "-Inf"
    exact = Decimal(repr(number)).normalize()
    return f"{exact:f}" if -4 <= exact.adjusted() < 6 else f"{number:.{len(exact.as_tuple().digits) - 1}e}"


@defines("string(bytes) string", cost=scan)
def _decode(data: bytes) -> str:
    try:
        return data.decode()
    except UnicodeError:
        raise ValueError("invalid UTF-8 in bytes, cannot convert to string") from None


_from_string("int", re.compile("[+-]?[0-9]++").fullmatch, lambda text: check_int64(int(text)))
_from_string("uint", re.compile("[0-9]++").fullmatch, lambda text: to_uint64(int(text)))
_from_string("double", DECIMAL.fullmatch, float)
_from_string("bool", BOOLEANS.__contains__, BOOLEANS.get)
for name in ORDERED:
    define(f"{name}({name}) {name}", lambda value: value)
for name in ("int", "uint"):
    define(f"double({name}) double", float)
    define(f"string({name}) string", lambda number: str(int(number)))
define("int(uint) int", lambda number: check_int64(int(number)))
define("uint(int) uint", to_uint64)
define("string(bool) string", lambda value: str(value).lower())
define("bytes(string) bytes", str.encode, scan)
define("dyn(A) dyn", lambda value: value)
define("type(A) type", lambda value: TypeValue(TYPE_NAMES[type(value)]))

# -- optional values ---------------------------------------------------------------------------------------------


@defines("optional_type<A>:value() A")
def _value(optional: Optional) -> Any:
    if optional is NONE:
        raise ValueError("optional.none() dereference")
    return optional.value


@defines("optional.ofNonZeroValue(A) optional_type<A>")
def _unless_zero(value: Any) -> Optional:
    return Optional(value) if getattr(value, "nanos", value) else NONE


for sign in ("_[_]", "_[?_]"):
    for params in ("optional_type<list<B>>, int", "optional_type<map<A,B>>, A"):
        define(f"{sign}({params}) optional_type<B>", lambda of, key: of if of is NONE else lookup(of.value, key))
define("optional.of(A) optional_type<A>", Optional)
define("optional.none() optional_type<A>", lambda: NONE)
define("optional_type<A>:hasValue() bool", lambda optional: optional is not NONE)
# The evaluator computes the argument of these two only if the receiver is absent.
define("optional_type<A>:or(optional_type<A>) optional_type<A>", lambda _, other: other)
define("optional_type<A>:orValue(A) A", lambda _, other: other)
