"""Type-check an expression. Source: cel-spec, "Gradual Type Checking"."""

from collections.abc import Mapping
from typing import NamedTuple

from knarr.concurrency.cpu_budget import check_budget
from knarr.control.api.cel.budget import Budget, ExpressionError, spend
from knarr.control.api.cel.library import OVERLOADS
from knarr.control.api.cel.library.timestamps import duration, timestamp
from knarr.control.api.cel.overloads import Overload, succeeds
from knarr.control.api.cel.syntax import Node, dotted_name, format_error, parse
from knarr.control.api.cel.types import (
    BOOL,
    DYN,
    INT,
    OPEN,
    Type,
    binds,
    common_type,
    is_dynamic,
    list_of,
    map_of,
    optional_of,
    substitute,
)
from knarr.control.api.cel.values import TYPE_NAMES, TYPE_VALUES
from knarr.formats import patterns

Scope = Mapping[str, Type]

ERRORS_MAX = 10
LITERALS = {
    "duration": duration,
    "timestamp": timestamp,
    **dict.fromkeys(("matches", "find", "findAll"), patterns.regex),
}
"""Functions that parse an argument. If the argument is a literal, the checker parses it in advance."""


RESTRICTED = {"jsonpatch.escapeKey": "JSONPatch{}", "bind": "device"}
"""Maps a CEL function to the variable that must be in scope for the function to be available.

This limits the functions to mutating policies or device selectors.
"""
ONLY_EVALUATED = ("isCanonical", "sign")
"""Methods that the type checker rejects, because Kubernetes documents but does not implement them.

They can still be evaluated, since earlier knarr releases may have stored expressions that call them.
"""


class CheckResult(NamedTuple):
    """The result of type-checking an expression.

    ``types`` and ``overloads`` are keyed by the ``id()`` of tree nodes.
    """

    type: Type
    tree: Node
    types: Mapping[int, Type]
    overloads: Mapping[int, list[Overload]]


def check(text: str, variables: Scope) -> CheckResult:
    """Type-check an expression. Raises ExpressionError.

    An entry of ``variables`` whose name ends in ``{}`` is a type of objects that the expression may construct.
    """
    checker = _Checker(variables)
    tree = parse(text)
    type_ = Budget().run(checker.check, tree, variables)
    if checker.errors:
        raise ExpressionError("\n".join(format_error(text, *error) for error in sorted(checker.errors)[:ERRORS_MAX]))
    return CheckResult(type_, tree, checker.types, checker.overloads)


class _Checker:
    """The CEL type checker, which collects errors and their offsets in ``errors``.

    An invalid subexpression gets the type ``dyn``, so that errors do not cascade.
    """

    def __init__(self, variables: Scope) -> None:
        self._unavailable = {name for name, variable in RESTRICTED.items() if variable not in variables}
        self.errors: list[tuple[int, str]] = []
        self.types: dict[int, Type] = {}
        self.overloads: dict[int, list[Overload]] = {}

    def check(self, node: Node, scope: Scope) -> Type:
        spend(1)
        type_ = self.types[id(node)] = self._infer(node, scope)
        return type_

    def _infer(self, node: Node, scope: Scope) -> Type:
        check_budget()
        if (name := dotted_name(node)) in scope or name in TYPE_VALUES:
            return scope.get(name, Type("type"))
        match node.kind:
            case "literal":
                return Type(TYPE_NAMES[type(node.value)])
            case "name":
                return self._undeclared_error(node)
            case "select" | "has" | "maybe":
                return self._select(node, scope)
            case "call" | "method":
                return self._call(node, scope)
            case "logic":
                return self._test(node.parts, scope)
            case "choice":
                return self._choice(node, scope)
            case "list" | "map":
                return self._aggregate(node, scope)
            case "struct":
                return self._struct(node, scope)
        return self._macro(node, scope)

    def _error(self, node: Node, message: str) -> Type:
        self.errors.append((node.at, message))
        return DYN

    def _undeclared_error(self, node: Node) -> Type:
        return self._error(node, f"undeclared reference to '{node.value}' (in container '')")

    def _expect(self, node: Node, expected: Type, actual: Type) -> dict[str, Type]:
        """Check ``actual`` against ``expected``, and return the bindings of the type parameters ``A`` and ``B``."""
        bound: dict[str, Type] = {}
        if not binds(expected, actual, bound):
            self._error(node, f"expected type '{expected}' but found '{actual}'")
        return {"A": DYN, "B": DYN} | bound

    def _test(self, conditions: tuple[Node, ...], scope: Scope) -> Type:
        for condition in conditions:
            self._expect(condition, BOOL, self.check(condition, scope))
        return BOOL

    def _select(self, node: Node, scope: Scope) -> Type:
        operand = self.check(node.parts[0], scope)
        is_optional = operand.name == "optional_type"
        if is_optional:
            operand = operand.params[0]
        if operand.name == "map":
            field = operand.params[1]
        elif operand.fields is not None:
            field = operand.fields(node.value) or self._error(node, f"undefined field '{node.value}'")
        elif is_dynamic(operand):
            field = DYN
        else:
            field = self._error(node, f"type '{operand}' does not support field selection")
        if node.kind == "has":
            return BOOL
        return optional_of(field) if is_optional or node.kind == "maybe" else field

    def _call(self, node: Node, scope: Scope) -> Type:
        errors = len(self.errors)
        matching = self.overloads.setdefault(id(node), [])
        if node.value == "format" and node.parts and node.parts[-1].kind == "list":
            node = node._replace(parts=(*node.parts[:-1], node.parts[-1]._replace(value="mixed")))
        types = [self.check(part, scope) for part in node.parts]
        is_withdrawn = node.kind == "method" and node.value in ONLY_EVALUATED
        if node.value not in OVERLOADS or node.value in self._unavailable or is_withdrawn:
            return self._undeclared_error(node)
        results = []
        for overload in OVERLOADS[node.value]:
            bound: dict[str, Type] = {}
            if (overload.is_method, len(overload.params)) == (node.kind == "method", len(types)) and all(
                binds(*pair, bound) for pair in zip(overload.params, types, strict=True)
            ):
                results.append(substitute(overload.result, bound))
                matching.append(overload)
        if not results:
            type_names = [*map(str, types)]
            receiver = f"{type_names.pop(0)}." if node.kind == "method" else ""
            applied = f"'{node.value}' applied to '{receiver}({', '.join(type_names)})'"
            return self._error(node, f"found no matching overload for {applied}")
        if node.value in LITERALS and len(self.errors) == errors:
            self._check_literal(node.value, node.parts[min(1, len(types) - 1)])
        return results[0] if results.count(results[0]) == len(results) else DYN

    def _check_literal(self, function: str, arg: Node) -> None:
        if arg.kind == "literal" and isinstance(arg.value, str) and not succeeds(LITERALS[function])(arg.value):
            self._error(arg, f"invalid {function} argument")

    def _choice(self, node: Node, scope: Scope) -> Type:
        test, then, otherwise = (self.check(part, scope) for part in node.parts)
        result = common_type(then, otherwise)
        if result is None or not binds(BOOL, test, {}):
            applied = f"'_?_:_' applied to '({test}, {then}, {otherwise})'"
            result = self._error(node, f"found no matching overload for {applied}")
        return result

    def _entry_value(self, entry: Node, scope: Scope) -> Type:
        type_ = self.check(entry.parts[-1], scope)
        return self._expect(entry.parts[-1], optional_of(Type("A")), type_)["A"] if entry.value else type_

    def _aggregate(self, node: Node, scope: Scope) -> Type:
        """Infer the type of a list or map literal. Items must share one type, except in the arguments of ``format``."""
        key, value = OPEN, OPEN
        for entry in node.parts:
            if node.kind == "map":
                key = self._unify(entry.parts[0], key, self.check(entry.parts[0], scope))
            item = self._entry_value(entry, scope)
            value = DYN if node.value == "mixed" else self._unify(entry.parts[-1], value, item)
        return list_of(value) if node.kind == "list" else map_of(key, value)

    def _unify(self, node: Node, known: Type, actual: Type) -> Type:
        merged = common_type(known, actual)
        if merged is None or (OPEN not in (known, actual) and known.name != actual.name):
            self._error(node, f"expected type '{known}' but found '{actual}'")
            return known
        return merged

    def _struct(self, node: Node, scope: Scope) -> Type:
        """Type-check an object literal such as ``JSONPatch{op: "add"}``."""
        head, dot, _ = node.value.partition(".")
        type_ = scope.get(f"{head}{{}}")
        # A type without declared fields allows any field, and also nested type names such as Object.spec.
        if type_ is None or (dot and type_.fields):
            return self._undeclared_error(node)
        for entry in node.parts:
            name = entry.parts[0].value
            actual = self._entry_value(entry, scope)
            expected = type_.fields(name) if type_.fields else DYN
            self._expect(entry, expected or self._error(entry, f"undefined field '{name}'"), actual)
        return Type(node.value, fields=type_.fields or (lambda _: DYN))

    def _macro(self, node: Node, scope: Scope) -> Type:
        macro, names = node.value
        receiver = self.check(node.parts[0], scope)
        if macro in self._unavailable:
            return self._undeclared_error(node._replace(value="cel"))
        if macro in ("bind", "optMap", "optFlatMap"):
            value = receiver if macro == "bind" else self._expect(node, optional_of(Type("A")), receiver)["A"]
            body = self.check(node.parts[1], {**scope, names[0]: value})
            if macro == "optFlatMap":
                self._expect(node, optional_of(DYN), body)
            return optional_of(body) if macro == "optMap" else body
        variables = self._loop_variables(node.parts[0], receiver, len(names))
        scope = {**scope, **dict(zip(names, variables, strict=True))}
        self._test(node.parts[1:-1], scope)
        body = self.check(node.parts[-1], scope)
        if macro in ("all", "exists", "exists_one", "filter"):
            self._expect(node.parts[-1], BOOL, body)
        match macro:
            case "all" | "exists" | "exists_one":
                result = BOOL
            case "filter" | "sortBy":
                result = list_of(variables[0])
            case "transformMap":
                result = map_of(variables[0], body)
            case "transformMapEntry":
                bound = self._expect(node.parts[-1], map_of(Type("A"), Type("B")), body)
                result = map_of(bound["A"], bound["B"])
            case _:
                result = list_of(body)
        return result

    def _loop_variables(self, node: Node, container: Type, count: int) -> tuple[Type, ...]:
        if container.name == "list":
            return (INT, container.params[0])[-count:]
        if container.name == "map":
            return container.params[:count]
        if not is_dynamic(container):
            detail = "cannot be range of a comprehension (must be list, map, or dynamic)"
            self._error(node, f"expression of type '{container}' {detail}")
        return (DYN,) * count
