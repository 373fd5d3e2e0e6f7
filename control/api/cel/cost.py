"""Estimate the maximum cost of a checked expression, with the same result as Kubernetes.

The cost of a call depends on the sizes of its arguments. The size of a value is the first of these that is known:

1. what its operation computes, such as the length of a literal or the sum for ``+``;
2. the limit that the schema has for its path;
3. 1, for a scalar.

Any other size is unbounded, so ``'a' + string(self)`` exceeds every limit. A more precise estimate would accept
CustomResourceDefinitions that Kubernetes rejects.

Source: cel-go, checker/cost.go and ext/lists.go; apiserver, cel/library/cost.go.

This module is pure (it does no I/O).
"""

import math
from collections.abc import Mapping, Sequence
from typing import NamedTuple

from knarr.control.api.cel.budget import BASE_COSTS, STEP_COSTS
from knarr.control.api.cel.checker import CheckResult
from knarr.control.api.cel.overloads import Overload, scan
from knarr.control.api.cel.syntax import Node
from knarr.control.api.cel.types import DYN, Type

UNBOUNDED = 2**64 - 1
SCALARS = ("bool", "int", "uint", "double", "duration", "timestamp")
STRINGS = ("string", "bytes")
CONSTANT_EQUALITY = ("net.IP", "net.CIDR", "kubernetes.Quantity", "kubernetes.Semver")
KEYS = "@keys"
ITEMS = "@items"
FORMAT_PATTERN_COST = 32


class Estimate(NamedTuple):
    """The estimated cost of a subexpression and the maximum size of its value.

    For a list or map that the expression builds, ``entries`` holds the maximum key size and value size.
    """

    cost: int
    size: int | None = None
    path: tuple[str, ...] = ()
    entries: tuple[int, int] | None = None

    @property
    def bound(self) -> int:
        """The maximum size."""
        return UNBOUNDED if self.size is None else min(self.size, UNBOUNDED)


Variables = Mapping[str, Estimate]


def estimate_cost(checked: CheckResult, root: Type) -> int:
    """The maximum cost of an expression whose variables have the type ``root``."""
    return min(_Estimator(checked, root).estimate(checked.tree, {}).cost, UNBOUNDED)


class _Estimator:
    def __init__(self, checked: CheckResult, root: Type) -> None:
        self._checked = checked
        self._root = root

    def estimate(self, node: Node, variables: Variables) -> Estimate:
        result = self._macro(node, variables) if node.kind == "macro" else self._operation(node, variables)
        if result.size is not None and node.kind != "name":
            return result
        size = self._size_at(result.path)
        type_ = self._type(node)
        if size is None and (type_.params[0] if type_.name == "optional_type" else type_).name in SCALARS:
            size = 1
        return result if size is None else result._replace(size=size)

    def _type(self, node: Node) -> Type:
        return self._checked.types.get(id(node), DYN)

    def _size_at(self, path: Sequence[str]) -> int | None:
        # Kubernetes takes the first step for the root, even in the path of a computed value.
        type_ = self._root if path else None
        for step in path[1:]:
            if type_ is None:
                break
            if step == ITEMS or (step == KEYS and type_.name == "map"):
                type_ = type_.params[-1 if step == ITEMS else 0] if type_.params else None
            else:
                type_ = type_.fields(step) if type_.fields else None
        return None if type_ is None else type_.size

    def _operation(self, node: Node, variables: Variables) -> Estimate:
        args = [self.estimate(part, variables) for part in node.parts]
        cost = sum(arg.cost for arg in args)
        match node.kind:
            case "literal":
                return Estimate(0, len(node.value) if isinstance(node.value, str | bytes) else 1)
            case "name":
                return variables.get(node.value, Estimate(1, path=(node.value,)))._replace(cost=1)
            case "select":
                operand = self._type(node.parts[0])
                return Estimate(cost + bool(operand.name == "map" or operand.fields), path=(*args[0].path, node.value))
            case "choice":
                test, then, other = args
                cost = test.cost + max(then.cost, other.cost)
                return Estimate(cost, max(then.bound, other.bound), entries=_largest_entries([then, other]))
            case "entry":
                return Estimate(cost, entries=(args[0].bound, args[-1].bound))
            case "list" | "map" | "struct":
                return Estimate(cost + BASE_COSTS[node.kind], len(args), entries=_largest_entries(args))
            case "call" | "method":
                results = [self._call(node, overload, args) for overload in self._checked.overloads[id(node)]]
                size = max((result.size for result in results if result.size is not None), default=None)
                return results[0]._replace(cost=cost + max(result.cost for result in results), size=size)
        return Estimate(cost + (node.kind == "maybe"))

    def _call(self, node: Node, overload: Overload, args: Sequence[Estimate]) -> Estimate:
        """The estimate for one overload, without the cost of the arguments."""
        if not args:
            return Estimate(1)
        first = args[0]
        sizes = [arg.bound for arg in args]
        receiver = overload.params[0].name
        type_ = self._type(node.parts[0])
        item = Estimate(0, self._size_at((*first.path, ITEMS)) if first.path else None)
        match node.value:
            case "dyn":
                return first._replace(cost=1, path=())
            case "_[_]" if receiver != "optional_type":
                return Estimate(1, first.entries[1] if first.entries else None, (*first.path, ITEMS))
            case "_+_" if receiver == "list":
                return Estimate(1, sum(sizes), entries=_largest_entries(args))
            case "_==_" if type_.name in CONSTANT_EQUALITY:
                return Estimate(1)
            case "isSorted" | "sum" | "max" | "min" | "indexOf" | "lastIndexOf":
                if not type_.params:
                    return Estimate(scan(sizes[0]))
                return Estimate(sizes[0] * (1 + scan(item.bound) * (type_.params[0].name in STRINGS)))
            case "join":
                size = sizes[0] * item.bound * bool(type_.params) + sum(sizes[1:]) * max(sizes[0] - 1, 0)
                return Estimate(scan(size), size)
        return _list_call(node, overload, sizes) or Estimate(
            _call_cost(node, overload, sizes), _result_size(node, receiver, sizes)
        )

    def _macro(self, node: Node, variables: Variables) -> Estimate:
        macro, names = node.value
        source = self.estimate(node.parts[0], variables)
        if macro in ("bind", "optMap", "optFlatMap"):
            body = self.estimate(node.parts[1], {**variables, names[0]: source if macro == "bind" else Estimate(0)})
            cost = BASE_COSTS["list"] + source.cost + body.cost
            if macro == "bind":
                return body._replace(cost=cost, path=())
            return Estimate(cost + source.cost + 2 + (macro == "optMap"), UNBOUNDED)
        key_size, item_size = source.entries or (None, None)
        key = Estimate(0, key_size, (*source.path, KEYS))
        item = Estimate(0, item_size, (*source.path, ITEMS))
        is_over_items = len(names) == 1 and self._type(node.parts[0]).name == "list"
        variables = {**variables, **dict(zip(names, [item] if is_over_items else [key, item], strict=False))}
        steps = [self.estimate(part, variables) for part in node.parts[1:]]
        cost = source.cost + 1 + source.bound * (STEP_COSTS[macro] + sum(step.cost for step in steps))
        match macro:
            case "all" | "exists" | "exists_one":
                return Estimate(cost + (macro == "exists_one"), 1)
            case "transformMap" | "transformMapEntry":
                return Estimate(cost + BASE_COSTS["map"], source.bound)
            case "sortBy":
                result = _sort(source.bound, self._type(node.parts[-1]))
                return result._replace(cost=result.cost + cost + 2 * (BASE_COSTS["list"] + 1))
        added = self.estimate(Node("name", 0, names[0]), variables) if macro == "filter" else steps[-1]
        return Estimate(cost + BASE_COSTS["list"], source.bound, entries=(1, added.bound))


def _largest_entries(values: Sequence[Estimate]) -> tuple[int, int] | None:
    known = [value.entries for value in values if value.entries]
    if len(known) < len(values):
        return None
    return max((key for key, _ in known), default=0), max((item for _, item in known), default=0)


def _integer(node: Node, default: int) -> int:
    return node.value if node.kind == "literal" and type(node.value) is int else default


def _new_list(size: int, item_cost: float = 1) -> Estimate:
    return Estimate(math.ceil(size * item_cost) + 1 + BASE_COSTS["list"], size)


def _sort(size: int, key: Type) -> Estimate:
    return _new_list(size**2, 2.1 if key.name in STRINGS else 2)


def _list_call(node: Node, overload: Overload, sizes: Sequence[int]) -> Estimate | None:
    match node.value:
        case "slice":
            return _new_list((_integer(node.parts[2], sizes[0]) - _integer(node.parts[1], 0)) % 2**64)
        case "lists.range":
            return _new_list(max(_integer(node.parts[0], UNBOUNDED), 0))
        case "reverse" | "flatten":
            return _new_list(sizes[0], max(_integer(node.parts[1], UNBOUNDED), 0) if sizes[1:] else 1)
        case "distinct" | "sort":
            return _sort(sizes[0], overload.params[0].params[0])
    return None


def _call_cost(node: Node, overload: Overload, sizes: Sequence[int]) -> int:
    """Estimate the cost of a call.

    For most functions, this is the run-time cost with the largest possible arguments.
    """
    match node.value:
        case "containsIP" | "containsCIDR":
            return (4 if node.value == "containsIP" else 7) + scan(sizes[1]) * (overload.params[1].name == "string")
        case "validate":
            return scan(sizes[1]) * FORMAT_PATTERN_COST
        case "ip.isCanonical":
            return scan(2 * sizes[0])
        case "sets.equivalent":
            return 1 + 2 * sizes[0] * sizes[1]
    return overload.cost(*sizes) if overload.cost else 1


def _result_size(node: Node, receiver: str, sizes: Sequence[int]) -> int | None:
    match node.value, receiver:
        case "_+_", "string" | "bytes":
            return sum(sizes)
        case ("lowerAscii" | "upperAscii" | "substring" | "trim" | "find" | "findAll" | "url", _) | ("string", "bytes"):
            return sizes[0]
        case "bytes", "string":
            return 4 * sizes[0]
        case "strings.quote", _:
            return 2 * sizes[0] + 2
        case "split", _:
            return _integer(node.parts[-1], sizes[0]) % 2**64
        case "replace", _:
            shortest = sizes[1] if node.parts[1].kind == "literal" else 0
            if not shortest:
                return (sizes[0] + 1) * sizes[2] + sizes[0]
            return sizes[0] if sizes[2] <= shortest else math.ceil(sizes[0] / shortest) * sizes[2]
    return None
