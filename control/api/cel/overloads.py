"""The table of functions and operators, shared by the type checker, the cost estimator and the evaluator."""

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from knarr.control.api.cel.types import Type


@dataclass(frozen=True)
class Overload:
    """One signature of a function. The receiver of a method is its first parameter.

    ``cost`` computes Kubernetes' cost from the lengths of the arguments; without it the cost is 1.
    """

    is_method: bool
    params: tuple[Type, ...]
    result: Type
    run: Callable[..., Any]
    cost: Callable[..., int] | None


OVERLOADS: dict[str, list[Overload]] = {}


def scan(length: int, *_: int) -> int:
    """The cost of reading a string."""
    return -(-length // 10)


def first(length: int = 1, *_: int) -> int:
    """Return a call's cost as the length of its first argument."""
    return length


def define(signature: str, run: Callable[..., Any], cost: Callable[..., int] | None = None) -> None:
    """Register a CEL function or method.

    A function's signature looks like ``size(string) int``, and a method's like ``string:size() int``. Optional
    parameters go in square brackets.
    """
    if optional := re.fullmatch(r"(.*\(.*)\[(.*)\](\).*)", signature):
        define(optional[1] + optional[3], run, cost)
        signature = "".join(optional.groups())
    head, _, result = signature.rpartition(" ")
    receiver, _, call = head.rpartition(":")
    name, _, params = call[:-1].partition("(")
    overload = Overload(bool(receiver), _types(f"{receiver},{params}"), _types(result)[0], run, cost)
    OVERLOADS.setdefault(name, []).append(overload)


def defines[F: Callable[..., Any]](*signatures: str, cost: Callable[..., int] | None = None) -> Callable[[F], F]:
    """Return a decorator that registers a function under the given CEL signatures."""

    def add(run: F) -> F:
        for signature in signatures:
            define(signature, run, cost)
        return run

    return add


def _types(text: str) -> tuple[Type, ...]:
    """Parse a list of types such as ``int, map<string,A>``."""
    levels: list[list[Type]] = [[]]
    for word in re.findall(r"[\w.]+|[<>]", text):
        if word == "<":
            levels.append([])
        elif word == ">":
            params = tuple(levels.pop())
            levels[-1][-1] = Type(levels[-1][-1].name, params)
        else:
            levels[-1].append(Type(word))
    return tuple(levels[0])


def succeeds(parse: Callable[..., object]) -> Callable[..., bool]:
    """Return a predicate that tests whether ``parse`` accepts its arguments."""

    def test(*args: Any) -> bool:
        try:
            parse(*args)
        except ValueError:
            return False
        return True

    return test
