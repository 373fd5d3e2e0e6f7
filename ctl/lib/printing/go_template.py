"""Executes Go's text/template, for ``--format`` and ``-o go-template=``.

``go_syntax.py`` parses a template, ``go_functions.py`` has its functions, and ``go_values.py`` has the types of its
data. Source: pkg.go.dev/text/template.

This module is pure (it does no I/O).
"""

from collections import ChainMap
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import chain
from typing import Any

from knarr.ctl.lib.errors import fail
from knarr.ctl.lib.printing import go_syntax
from knarr.ctl.lib.printing.go_functions import FUNCTIONS, Functions, show
from knarr.ctl.lib.printing.go_syntax import Action, Constant, Function, Nodes, Operand, Pipeline, Template
from knarr.ctl.lib.printing.go_values import Fields, NilPointer, Port, Struct, type_of

Scope = ChainMap[str, Any]
"""The template variables in scope, innermost block first. ``.`` is the current value, and ``$`` is the root."""

LOGICAL_FUNCTIONS = ("and", "or")
"""The template functions that the renderer implements itself, because they short-circuit."""
BLOCKS_MAX = 2_000_000
"""How many blocks one template may run. Each turn of a ``range`` counts, and so does each ``if`` and ``template``."""
TEXT_MAX = 128 << 20
"""The maximum number of characters in a template's output, and in the arguments of one function call."""


@lru_cache(maxsize=8)  # a list command renders one template for each row
def parse(template: str) -> Template:
    """Parse a template. Raises CtlError."""
    try:
        return go_syntax.parse(template, {*FUNCTIONS, *LOGICAL_FUNCTIONS})
    except RecursionError:
        fail("template: blocks or parentheses are nested too deeply")


def render(template: str, root: object) -> str:
    """Render the template for one document. Raises CtlError for an invalid template or an unknown field."""
    output: list[str] = []
    execute(template, root, output.append, FUNCTIONS)
    return "".join(output)


def execute(template: str, root: object, write: Callable[[str], object], functions: Functions) -> None:
    """Like :func:`render`, but pass each piece of the output to ``write``, including those before an error."""
    nodes, definitions = parse(template)
    try:
        _Renderer(definitions, write, functions).call(nodes, root)
    except RecursionError:
        fail("template: templates are nested too deeply")


class _Renderer:
    """Executes a parsed template. ``break`` and ``continue`` propagate to the enclosing ``range`` as return values."""

    def __init__(self, definitions: Mapping[str, Nodes], write: Callable[[str], object], functions: Functions) -> None:
        self._definitions = definitions
        self._output = write
        self._functions = functions
        self._blocks = 0
        self._written = 0

    def call(self, nodes: Nodes, value: object) -> None:
        """Execute a whole template."""
        self._run(nodes, ChainMap({".": value, "$": value}))

    def _write(self, text: str) -> None:
        self._written += len(text)
        if self._written > TEXT_MAX:
            fail(f"template: the output is longer than {TEXT_MAX >> 20} MiB: select fewer objects or fields")
        self._output(text)

    def _run(self, nodes: Nodes, scope: Scope) -> str:
        self._blocks += 1
        if self._blocks > BLOCKS_MAX:
            fail(f"template: it runs more than {BLOCKS_MAX:,} blocks: look for large or nested ranges")
        for node in nodes:
            if isinstance(node, str):
                self._write(node)
            elif keyword := self._run_action(node, scope):
                return keyword
        return ""

    def _run_action(self, node: Action, scope: Scope) -> str:
        if node.keyword in ("break", "continue"):
            return node.keyword
        if node.keyword in ("if", "with", "range"):
            return self._run_branch(node, scope.new_child())
        value = self._pipeline(node.pipeline, scope)
        if node.keyword == "template":
            if node.name not in self._definitions:
                fail(f'template: the template "{node.name}" is not defined')
            self.call(self._definitions[node.name], value)
        elif not node.pipeline.variables:
            self._write(show(value))
        return ""

    def _run_branch(self, node: Action, scope: Scope) -> str:
        value = self._pipeline(node.pipeline, scope)
        if node.keyword != "range":
            if value and node.keyword == "with":
                scope["."] = value
            return self._run(node.body if value else node.otherwise, scope)
        is_empty = True
        for key, item in _pairs(value, len(node.pipeline.variables)):
            is_empty = False
            _assign(node.pipeline, scope, key, item)
            if self._run(node.body, scope.new_child({".": item})) == "break":
                break
        return self._run(node.otherwise, scope) if is_empty else ""

    def _pipeline(self, pipeline: Pipeline, scope: Scope) -> object:
        """Evaluate a pipeline, passing each command's result to the next command as its last argument."""
        value = None
        for number, (first, *arguments) in enumerate(pipeline.commands):
            if first == Constant(None):
                fail("template: nil is not a command")
            value = self._evaluate(first, scope, arguments, [value] if number else [])
        _assign(pipeline, scope, value, value)
        return value

    def _evaluate(
        self, operand: Operand, scope: Scope, arguments: Sequence[Operand] = (), piped: Sequence[object] = ()
    ) -> object:
        values = chain((self._evaluate(argument, scope) for argument in arguments), piped)
        if isinstance(operand, Function):
            if operand.name not in LOGICAL_FUNCTIONS:
                return _call(operand.name, self._functions[operand.name], [*values])
            if not (arguments or piped):
                fail(f"template: {operand.name} needs an argument")
            return _first_or_last(values, truth=operand.name == "or")
        if isinstance(operand, Constant):
            value = operand.value
        else:
            start, fields = operand
            value = _block_of(start, scope)[start] if isinstance(start, str) else self._pipeline(start, scope)
            if fields and _follow(value, fields[:-1], is_receiver=True) is None:
                return None  # Go does not even look at the arguments
            value = _follow(value, fields)
            if callable(value):
                return _call(fields[-1], value, [*values])
        if arguments or piped:
            fail(f"template: {show(value)[:40]} is not a function, so it takes no arguments")
        return value


def _first_or_last(values: Iterable[object], truth: bool) -> object:
    """Return the first value whose truthiness equals ``truth``, or else the last value."""
    value = None
    for value in values:
        if bool(value) == truth:
            break
    return value


def _call(name: str, function: Callable[..., object], arguments: Sequence[object]) -> object:
    if sum(len(argument) for argument in arguments if isinstance(argument, str)) > TEXT_MAX:
        fail(f"template: {name}: its arguments are longer than {TEXT_MAX >> 20} MiB")
    try:
        return function(*arguments)
    except (TypeError, ValueError, IndexError, OverflowError) as err:
        fail(f"template: {name}: {err}")


def _block_of(name: str, scope: Scope) -> Any:
    """Return the variables of the innermost block that has declared ``name``."""
    return next((names for names in scope.maps if name in names), None) or fail(
        f'template: undefined variable "{name}"'
    )


def _assign(pipeline: Pipeline, scope: Scope, key: object, value: object) -> None:
    """Set the last variable of the pipeline to ``value``. If there are two, set the first one to ``key``."""
    for name, item in zip(reversed(pipeline.variables), (value, key), strict=False):
        block = _block_of(name, scope) if pipeline.is_assignment else scope
        block[name] = item


def _pairs(value: object, variable_count: int) -> Iterable[tuple[object, object]]:
    """The (key or index, element) pairs that ``{{range}}`` iterates over. An integer N iterates from 0 to N - 1."""
    if isinstance(value, Mapping):
        return sorted(value.items())
    if isinstance(value, int) and not isinstance(value, bool) and variable_count < 2:
        return enumerate(map(type(value), range(value)))
    if value is not None and not isinstance(value, (list, tuple)):
        fail(f'template: range cannot iterate over the {type_of(value)} "{show(value)[:40]}"')
    return enumerate(value or ())


def _follow(value: object, fields: Sequence[str], is_receiver: bool = False) -> object:
    """Read a chain of fields. ``is_receiver`` means that another field will be read from the result."""
    path = ""
    for name in fields:
        if value is None or (isinstance(value, Fields) and name not in value):
            return None
        members = {**value.aliases, **value.fields} if isinstance(value, Struct) else value
        members = value.methods if isinstance(value, Port) else members
        path += f".{name}"
        if not isinstance(members, Mapping) or name not in members:
            fail(f"template: there is no field {name} ({path})")
        value = members[name]
        if is_receiver and (value is None or isinstance(value, NilPointer)):
            fail(f"template: {path} is not set, so it has no fields: test it first with {{{{if {path}}}}}")
    return value
