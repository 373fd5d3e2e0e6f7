"""Evaluate CEL expressions by compiling each syntax tree node to a Python closure.

Overloads are selected by the run-time types of the arguments, so stored expressions that were never type-checked can
also run. Source: cel-spec, "Language Definition", Evaluation.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import lru_cache
from typing import Any, NamedTuple

from knarr.control.api.cel.budget import BASE_COSTS, STEP_COSTS, Budget, ExpressionError, NoOverload, WrongTypes, spend
from knarr.control.api.cel.library import OVERLOADS
from knarr.control.api.cel.library.lists import sorted_by
from knarr.control.api.cel.library.standard import lookup
from knarr.control.api.cel.overloads import Overload
from knarr.control.api.cel.syntax import Node, dotted_name, parse
from knarr.control.api.cel.types import VARIABLES
from knarr.control.api.cel.values import NONE, TYPE_NAMES, TYPE_VALUES, Optional, equal, unescape

Scope = dict[str, Any]
Function = Callable[[Scope], Any]

MESSAGE_MAX = 5 * 1024
SIZED = (str, bytes, list, dict)


class Code(NamedTuple):
    """A compiled syntax node. The caller must charge the fixed ``cost``, while ``run`` charges data-dependent costs."""

    run: Function
    cost: int


def evaluate(text: str, variables: Mapping[str, Any], budget: Budget | None = None) -> Any:
    """Evaluate an expression. Raises ExpressionError, or its subclasses NoOverload and CostLimitExceeded."""
    try:
        return (budget or Budget()).run(_program(text), {**variables})
    except WrongTypes as err:
        raise NoOverload(str(err)) from err
    except ValueError as err:
        raise ExpressionError(str(err)[:MESSAGE_MAX]) from err


def message_of(text: str, variables: Mapping[str, Any], budget: Budget) -> str:
    """Evaluate a ``messageExpression``. Return "" if it is empty, fails, or does not produce one short line of text."""
    try:
        message = evaluate(text, variables, budget) if text else None
    except ExpressionError:
        return ""
    message = message.strip() if isinstance(message, str) else ""
    return message if len(message) <= MESSAGE_MAX and "\n" not in message else ""


@lru_cache(maxsize=2048)
def _program(text: str) -> Function:
    try:
        return _compile_metered(parse(text), 1)
    except RecursionError:
        raise ExpressionError("expression recursion limit exceeded: reduce the nesting") from None


def _compile(node: Node) -> Code:
    if (name := dotted_name(node)) in TYPE_VALUES or name == "authorizer.requestResource":
        return Code(lambda scope: scope.get(name, TYPE_VALUES.get(name)), 1)
    return COMPILERS[node.kind](node)


def _compile_metered(node: Node, extra_cost: int = 0) -> Function:
    """Compile a node that may be skipped or repeated. The function charges its own cost, plus ``extra_cost``."""
    run, cost = _compile(node)
    cost += extra_cost

    def counted(scope: Scope) -> Any:
        spend(cost)
        return run(scope)

    return counted if cost else run


def _literal(node: Node) -> Code:
    value = node.value
    return Code(lambda _: value, 0)


def _name(node: Node) -> Code:
    name = node.value

    def run(scope: Scope) -> Any:
        try:
            return scope[name]
        except KeyError:
            raise ValueError(f"no such attribute(s): {name}") from None

    return Code(run, 1)


def _select(node: Node) -> Code:
    """Compile a field access, which is ``a.b``, ``a.?b`` or ``has(a.b)``."""
    operand, cost = _compile(node.parts[0])
    field = node.value
    plain = unescape(node.value)

    def member(value: Any) -> Optional:
        if type(value) is Optional:
            if value is NONE:
                return NONE
            value = value.value
        if not isinstance(value, dict):
            return NONE
        item = lookup(value, field)
        return lookup(value, plain) if item is NONE else item

    def select(scope: Scope) -> Any:
        value = operand(scope)
        if type(value) is dict and field in value:
            return value[field]
        item = member(value)
        if type(value) is Optional:
            return item
        if item is NONE:
            raise ValueError(f"no such key: {field}")
        return item.value

    if node.kind == "has":
        return Code(lambda scope: member(operand(scope)) is not NONE, cost)
    return Code(select if node.kind == "select" else lambda scope: member(operand(scope)), cost + 1)


# -- functions and operators -------------------------------------------------------------------------------------


def _call(node: Node) -> Code:
    name = node.value
    is_method = node.kind == "method"
    if is_method and name in ("or", "orValue") and len(node.parts) == 2:
        return _or_else(node)
    codes = [_compile(part) for part in node.parts]
    runs = [code.run for code in codes]
    cost = sum(code.cost for code in codes) + 1
    if name in ("_==_", "_!=_"):
        return Code(_equality(runs[0], runs[1], name == "_==_"), cost)

    def call(scope: Scope) -> Any:
        args = [run(scope) for run in runs]
        overload = _overload(name, is_method, *map(type, args))
        if overload.cost is not None:
            spend(overload.cost(*[len(arg) if isinstance(arg, SIZED) else 1 for arg in args]) - 1)
        return overload.run(*args)

    return Code(call, cost)


@lru_cache(maxsize=4096)
def _overload(name: str, is_method: bool, *classes: type) -> Overload:
    """Find the overload of a function that accepts arguments of the given Python classes."""
    for overload in OVERLOADS.get(name, ()):
        if (overload.is_method, len(overload.params)) == (is_method, len(classes)) and all(
            param.name in (TYPE_NAMES[class_], "dyn", *VARIABLES) or (param.name, name[:2]) == ("int", "_[")
            for param, class_ in zip(overload.params, classes, strict=True)
        ):
            return overload
    if name in OVERLOADS:
        raise WrongTypes
    raise ValueError(f"undeclared reference to '{name}'")


def _equality(left: Function, right: Function, if_equal: bool) -> Function:
    """Compile ``==`` or ``!=``. These operators skip the overload lookup, because they are the commonest in loops."""

    def compare(scope: Scope) -> bool:
        one, other = left(scope), right(scope)
        if type(one) is type(other) and (type(one) is int or (type(one) is str and len(one) <= 10)):
            return (one == other) is if_equal
        if isinstance(one, str | bytes) and isinstance(other, str | bytes):
            spend(min(len(one), len(other)) // 10)
        return equal(one, other) is if_equal

    return compare


def _or_else(node: Node) -> Code:
    receiver, cost = _compile(node.parts[0])
    other = _compile_metered(node.parts[1])

    def run(scope: Scope) -> Any:
        optional = _optional(receiver(scope))
        if optional is NONE:
            return other(scope)
        return optional if node.value == "or" else optional.value

    return Code(run, cost + 1)


def _optional(value: Any) -> Optional:
    if type(value) is not Optional:
        raise WrongTypes
    return value


def _boolean(value: Any) -> bool:
    if type(value) is not bool:
        raise WrongTypes
    return value


def _decide(decisive: bool, tests: Iterable[Function], scope: Scope) -> bool:
    """Evaluate ``||`` if ``decisive`` is True, or ``&&`` if it is False.

    As CEL requires, an error in one operand is ignored if another operand determines the result.
    """
    error = None
    for test in tests:
        try:
            if _boolean(test(scope)) is decisive:
                return decisive
        except ValueError as err:
            error = error or err
    if error is not None:
        raise error
    return not decisive


def _logic(node: Node) -> Code:
    first, cost = _compile(node.parts[0])
    tests = [first, *map(_compile_metered, node.parts[1:])]
    decisive = node.value == "||"
    return Code(lambda scope: _decide(decisive, tests, scope), cost)


def _choice(node: Node) -> Code:
    test, cost = _compile(node.parts[0])
    then = _compile_metered(node.parts[1])
    otherwise = _compile_metered(node.parts[2])
    return Code(lambda scope: then(scope) if _boolean(test(scope)) else otherwise(scope), cost)


# -- lists, maps and objects -------------------------------------------------------------------------------------


def _aggregate(node: Node) -> Code:
    entries = [(entry.value, [_compile(part) for part in entry.parts]) for entry in node.parts]
    cost = sum(code.cost for _, codes in entries for code in codes)

    def run(scope: Scope) -> Any:
        rows = []
        for is_optional, codes in entries:
            row = [code.run(scope) for code in codes]
            if not is_optional:
                rows.append(row)
            elif _optional(row[-1]) is not NONE:
                rows.append([*row[:-1], row[-1].value])
        return [row[0] for row in rows] if node.kind == "list" else _map_of(rows)

    if all(part.kind == "literal" for entry in node.parts for part in entry.parts) and node.kind == "list":
        constant = [entry.parts[0].value for entry in node.parts]
        return Code(lambda _: constant, 0)
    return Code(run, max(cost, len(entries)) + BASE_COSTS[node.kind])


def _map_of(pairs: Iterable[Any]) -> dict[Any, Any]:
    entries = {}
    for key, value in pairs:
        if not isinstance(key, str | int):
            raise ValueError(f"unsupported key type: {TYPE_NAMES[type(key)]}")
        if key in entries:
            raise ValueError(f"insert failed: key {key} already exists")
        entries[key] = value
    return entries


# -- macros ------------------------------------------------------------------------------------------------------


def _macro(node: Node) -> Code:
    macro, names = node.value
    receiver, cost = _compile(node.parts[0])
    if macro in ("bind", "optMap", "optFlatMap"):
        return Code(_binding(macro, names[0], receiver, _compile_metered(node.parts[-1])), cost + 1)
    body = _compile_metered(node.parts[-1], 1 if macro in ("filter", "exists_one") else STEP_COSTS[macro])
    predicate = _compile_metered(node.parts[1], 1) if len(node.parts) == 3 else None

    def run(outer: Scope) -> Any:
        container = receiver(outer)
        scope = {**outer}
        steps = _steps(container, names, scope)
        if predicate is not None:
            steps = (step for step in steps if _boolean(predicate(scope)))
        match macro:
            case "all" | "exists":
                return _decide(macro == "exists", (body for _ in steps), scope)
            case "exists_one":
                return sum(_boolean(body(scope)) for _ in steps) == 1
            case "filter":
                return [step for step in steps if _boolean(body(scope))]
            case "sortBy":
                keys = [body(scope) for _ in steps]
                return sorted_by([*container], keys)
            case "transformMap":
                return {step: body(scope) for step in steps}
            case "transformMapEntry":
                return _map_of(pair for _ in steps for pair in _entries(body(scope)))
        return [body(scope) for _ in steps]

    return Code(run, cost + 1)


def _steps(container: Any, names: tuple[str, ...], scope: Scope) -> Iterator[Any]:
    """Iterate over a list or map, binding the loop variables in ``scope``.

    Yield the first variable's value each time.
    """
    if not isinstance(container, list | dict):
        raise WrongTypes
    first, second = names[0], names[-1]
    if len(names) == 1:
        for scope[first] in container:
            yield scope[first]
    else:
        for scope[first], scope[second] in container.items() if isinstance(container, dict) else enumerate(container):
            yield scope[first]


def _entries(value: Any) -> Iterable[tuple[Any, Any]]:
    if not isinstance(value, dict):
        raise WrongTypes
    spend(len(value))
    return value.items()


def _binding(macro: str, name: str, receiver: Function, body: Function) -> Function:
    def run(scope: Scope) -> Any:
        value = receiver(scope)
        if macro == "bind":
            return body({**scope, name: value})
        if _optional(value) is NONE:
            return NONE
        result = body({**scope, name: value.value})
        return Optional(result) if macro == "optMap" else _optional(result)

    return run


COMPILERS: dict[str, Callable[[Node], Code]] = {
    "literal": _literal,
    "name": _name,
    **dict.fromkeys(("select", "has", "maybe"), _select),
    **dict.fromkeys(("call", "method"), _call),
    "logic": _logic,
    "choice": _choice,
    **dict.fromkeys(("list", "map", "struct"), _aggregate),
    "macro": _macro,
}
