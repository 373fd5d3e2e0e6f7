"""The faults that ``tests/mutate.py`` plants, and how it finds the functions to plant them in."""

import ast
import re
from collections import defaultdict
from collections.abc import Iterator, Set
from dataclasses import dataclass

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
OPPOSITES = {"all": "any", "any": "all"}
BOUNDARIES = {ast.Lt: ast.LtE, ast.Gt: ast.GtE}
CHECK = re.compile(r"(\w+\.)*_?(check|require|verify)\w*")
REFERENCE = re.compile(r"`([\w/]+\.py)(?:: ([\w, ]+))?`")


@dataclass(eq=False)
class Mutant:
    """The replacement of one expression."""

    kind: str
    old: ast.expr
    new: ast.expr

    def could_change(self, value: object) -> bool:
        """Return whether the mutant may behave differently when the original expression evaluates to ``value``."""
        return not isinstance(self.new, ast.Constant) or self.kind == "check" or value is not self.new.value

    def expression(self) -> ast.expr:
        """Return the replacement in a form that still mentions the old variables, so that closures stay compatible."""
        if self.kind == "condition":  # it is still evaluated, because it may contain an assignment
            return ast.Subscript(ast.Tuple([self.old, self.new], ast.Load()), ast.Constant(1), ast.Load())
        return ast.IfExp(ast.Constant(True), self.new, self.old)


def less_or_overlaps(left, right) -> bool:
    """The mutant of ``left <= right``. For sets, it asks whether any member is in ``right``, instead of all."""
    return not left.isdisjoint(right) if isinstance(left, Set) else left < right


def mutants_of(function: ast.FunctionDef | ast.AsyncFunctionDef) -> list[Mutant]:
    """List a function's mutants. This inserts ``name = name`` for each parameter that a mutant ignores."""
    found = [mutant for statement in function.body for node in ast.walk(statement) for mutant in _replacements(node)]
    for parameter in (*function.args.args, *function.args.kwonlyargs):
        if values := _neutral_values(ast.unparse(parameter.annotation) if parameter.annotation else ""):
            name = ast.copy_location(ast.Name(parameter.arg, ast.Load()), parameter)
            function.body.insert(0, ast.Assign([ast.Name(parameter.arg, ast.Store())], name))
            found += [Mutant("parameter", name, ast.Constant(value)) for value in values]
    return sorted(found, key=lambda mutant: (mutant.old.lineno, mutant.old.col_offset))


def _neutral_values(annotation: str) -> list[object]:
    if annotation.endswith("| None"):
        return [None]
    if annotation.startswith(("Iterable[", "Collection[", "Sequence[")):
        return [()]
    return {"bool": [True, False], "str": [""]}.get(annotation, [])


def _replacements(node: ast.AST) -> Iterator[Mutant]:
    match node:
        case (
            ast.If(test=test)
            | ast.IfExp(test=test)
            | ast.Return(value=ast.Compare() as test)
            | ast.Assign(value=ast.Compare() as test)
        ):
            yield from (Mutant("condition", test, ast.Constant(value)) for value in (True, False))
        case ast.comprehension(ifs=tests):
            yield from (Mutant("condition", test, ast.Constant(True)) for test in tests)
        case ast.BoolOp(op=op, values=values):
            yield from (Mutant("condition", value, ast.Constant(isinstance(op, ast.And))) for value in values)
        case ast.Return(value=ast.Constant(value=bool(value))):
            yield Mutant("condition", node.value, ast.Constant(not value))
        case ast.Compare(ops=[op]) if type(op) in BOUNDARIES:
            yield Mutant("boundary", node, ast.Compare(node.left, [BOUNDARIES[type(op)]()], node.comparators))
        case (
            ast.Compare(left=small, ops=[ast.LtE()], comparators=[large])
            | ast.Compare(left=large, ops=[ast.GtE()], comparators=[small])
        ):
            yield Mutant("boundary", node, ast.Call(ast.Name("less_or_overlaps", ast.Load()), [small, large], []))
        case ast.Call(func=ast.Name(id=name)) if name in OPPOSITES:
            yield Mutant("all/any", node.func, ast.Name(OPPOSITES[name], ast.Load()))
        case ast.Call(keywords=keywords):
            for dropped in keywords:
                others = [keyword for keyword in keywords if keyword is not dropped]
                yield Mutant("keyword", node, ast.Call(node.func, node.args, others))
        case ast.Expr(value=ast.Call(func=called) | ast.Await(value=ast.Call(func=called))):
            if CHECK.fullmatch(ast.unparse(called)):
                yield Mutant("check", node.value, ast.Constant(None))


def select_functions(tree: ast.Module, names: Set[str]) -> list[ast.FunctionDef | ast.AsyncFunctionDef]:
    """Return the named functions, the methods of the named classes, and the functions of the file that those use.

    The empty name selects the whole file. Raise LookupError if a name is not defined.
    """
    by_name = defaultdict(list, {"": []})
    for node in tree.body:
        for function in node.body if isinstance(node, ast.ClassDef) else [node]:
            if isinstance(function, FUNCTIONS):
                for name in {"", node.name, function.name}:
                    by_name[name].append(function)
    if missing := names - by_name.keys():
        raise LookupError(f"no function or class is named {', '.join(sorted(missing))}")
    selected = [function for name in names for function in by_name[name]]
    for function in selected:
        for node in ast.walk(function):
            match node:
                case ast.Name(id=name) | ast.Attribute(value=ast.Name(id="self"), attr=name):
                    is_global = isinstance(node, ast.Name)
                    used = [other for other in by_name[name] if (other in tree.body) == is_global]
                    selected += [other for other in used if other not in selected]
    return [function for function in by_name[""] if function in selected]


def read_page(text: str, only: Set[str] = frozenset()) -> tuple[dict[str, set[str]], list[str]]:
    """Return the names that ownership.md lists for each source file, and the unit tests in the same rows.

    If ``only`` is not empty, other source files are left out.
    """
    sources = defaultdict(set)
    tests = set()
    for row in text.splitlines():
        references = REFERENCE.findall(row)
        for path, names in references:
            if not path.startswith("tests/") and (not only or path in only):
                sources[path].update(names.split(", "))
                tests.update(test for test, _ in references if test.startswith("tests/unit/"))
    return dict(sources), sorted(tests)
