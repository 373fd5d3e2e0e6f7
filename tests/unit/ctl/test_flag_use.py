"""Every flag of every command is read by the command, or is declared as ``cli.Ignored`` or ``cli.Implied``.

The test follows a flag's value through the source: from the command's function into the functions that it is passed to,
as an argument or inside a ``**values`` mapping. It cannot see whether every branch uses the value.
"""

import ast
import dataclasses
import functools
import inspect
import pkgutil
import re
from collections import ChainMap
from itertools import takewhile
from pathlib import Path

from knarr import ctl
from knarr.ctl.crictl.options import with_template
from knarr.ctl.kubectl.fastpath.client import fallback
from knarr.ctl.lib.parsing import cli
from knarr.ctl.local.upstream.choice import choose
from knarr.ctl.main import ROOT

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef, ast.Lambda)


@functools.cache
def tree_of(path):
    tree = ast.parse(Path(path).read_text())
    for node in ast.walk(tree):
        for child in ast.iter_child_nodes(node):
            child.parent = node
    return tree


@functools.cache
def definitions_in(path):
    """The functions of a file, by the line that their code objects report."""
    nodes = (node for node in ast.walk(tree_of(path)) if isinstance(node, FUNCTIONS))
    return {min(part.lineno for part in (node, *getattr(node, "decorator_list", ()))): node for node in nodes}


@functools.cache
def attributes_read():
    source = "".join(path.read_text() for path in Path(ctl.__file__).parent.rglob("*.py"))
    return set(re.findall(r"\.(\w+)\b(?! =[^=])", source))


@functools.cache
def nodes_in(definition):
    body = definition.body if isinstance(definition.body, list) else [definition.body]
    return [node for statement in body for node in ast.walk(statement) if isinstance(node, ast.Name | ast.ImportFrom)]


class Function:
    """A function's source, and the objects that its names refer to. ``arguments`` are those that its caller knows."""

    def __init__(self, function, arguments=None):
        code = function.__code__
        cells = function.__closure__ or ()
        closure = {name: cell.cell_contents for name, cell in zip(code.co_freevars, cells, strict=True)}
        self._names = ChainMap(arguments or {}, closure, function.__globals__)
        self.module = tree_of(code.co_filename)
        self.node = definitions_in(code.co_filename)[code.co_firstlineno]
        parameters = self.node.args
        self.positional = [parameter.arg for parameter in (*parameters.posonlyargs, *parameters.args)]
        self.keywords = [parameter.arg for parameter in (*parameters.args, *parameters.kwonlyargs)]
        self.rest = parameters.kwarg and parameters.kwarg.arg

    def uses(self, variable):
        names = (node for node in nodes_in(self.node) if isinstance(node, ast.Name))
        return [node for node in names if node.id == variable and isinstance(node.ctx, ast.Load)]

    def resolve(self, node):
        """The object that a name or dotted name refers to; None if it is not known before the function runs."""
        if isinstance(node, ast.Attribute):
            return getattr(owner, node.attr, None) if inspect.ismodule(owner := self.resolve(node.value)) else None
        if not isinstance(node, ast.Name):
            return None
        for statement in nodes_in(self.node):
            if isinstance(statement, ast.ImportFrom) and node.id in (alias.name for alias in statement.names):
                return pkgutil.resolve_name(f"{statement.module}.{node.id}")
        return self._names.get(node.id)

    def receiver(self, use):
        """The function of ctl that ``use`` is an argument of, and the name of its parameter; None for other uses."""
        call = use.parent.parent if isinstance(use.parent, ast.keyword) else use.parent
        if not isinstance(call, ast.Call) or not is_ctl_function(callee := self.resolve(call.func)):
            return None
        signature = Function(callee)
        arguments = dict(zip(signature.positional, takewhile(is_plain, call.args), strict=False))
        arguments |= {keyword.arg: keyword.value for keyword in call.keywords if keyword.arg in signature.keywords}
        function = Function(callee, {name: self.resolve(node) for name, node in arguments.items()})
        return next(((function, name) for name, node in arguments.items() if node is use), None)


def is_plain(argument):
    return not isinstance(argument, ast.Starred)


def is_ctl_function(callee):
    return inspect.isfunction(callee) and callee.__module__.startswith(("knarr.ctl.", __name__))


def reads_keyword(callee, name):
    """Whether ``callee(name=...)`` reads that value."""
    if not is_ctl_function(callee):  # a request or a message sends all its arguments
        return not dataclasses.is_dataclass(callee) or name in attributes_read()
    function = Function(callee)
    return reads_variable(function, name) if name in function.keywords else reads_item(function, function.rest, name)


def reads_variable(function, variable, seen=()):
    if (function.node, variable) in seen:
        return False
    receivers = map(function.receiver, function.uses(variable))
    return any(not receiver or reads_variable(*receiver, (*seen, (function.node, variable))) for receiver in receivers)


def reads_item(function, mapping, name):
    """Whether a function reads the item ``name`` of the variable ``mapping``."""
    return any(use_reads_item(function, use, name) for use in function.uses(mapping))


def use_reads_item(function, use, name):
    """Whether the item ``name`` is read from the mapping that the expression ``use`` evaluates to."""
    parent = use.parent
    if isinstance(parent, ast.keyword) and parent.arg is None:
        callee = function.resolve(parent.parent.func)
        assert callee or isinstance(parent.parent.func, ast.Attribute), f"cannot follow {ast.unparse(parent.parent)}"
        return reads_keyword(callee, name)
    if isinstance(parent, ast.Call) and function.resolve(parent.func) is fallback:
        module = parent.args[1].value
        return name == "kustomization" or reads_keyword(
            pkgutil.resolve_name(f"{module}:{module.rpartition('.')[2]}"), name
        )
    if receiver := function.receiver(use):
        is_returned = function.resolve(getattr(parent, "func", None)) in (with_template, choose)
        return reads_item(*receiver, name) or (is_returned and use_reads_item(function, parent, name))
    match parent:
        case (
            ast.Subscript(slice=key, ctx=ast.Load())
            | ast.Attribute(attr="get" | "pop", parent=ast.Call(args=[key, *_]))
        ):
            if isinstance(key, ast.Constant):
                return key.value == name
            prefix = getattr(key.values[0], "value", "") if isinstance(key, ast.JoinedStr) else ""
            return name.removeprefix(str(prefix)) in strings_in(function.module)  # a table or a loop has the key
        case ast.Dict() | ast.IfExp() | ast.BinOp():
            return use_reads_item(function, parent, name)
        case ast.Attribute(attr="items", parent=ast.Call(parent=ast.comprehension(parent=ast.DictComp() as copy))):
            return use_reads_item(function, copy, name)
        case ast.Assign(targets=[ast.Name(id=variable)]):
            return variable != getattr(use, "id", "") and reads_item(function, variable, name)
        case ast.Assign(targets=[ast.Attribute()]):  # a group keeps its options in the context
            return name in attributes_read() or name in strings_in(function.module)
        case ast.Attribute(attr="items") | ast.Call(func=ast.Attribute(attr="update")):  # all items are used alike
            return True
    return False


@functools.cache
def strings_in(module):
    """The strings of a module, as names, without those that declare parameters."""
    declarations = {
        id(node)
        for call in ast.walk(module)
        if isinstance(call, ast.Call) and getattr(call.func, "attr", getattr(call.func, "id", "")) == "option"
        for node in ast.walk(call)
    }
    constants = (node for node in ast.walk(module) if isinstance(node, ast.Constant) and id(node) not in declarations)
    texts = (str(node.value) for node in constants if not isinstance(node.parent, ast.Expr))
    return {text.replace("-", "_") for text in texts}


def entry_points(group, path=()):
    """The path, the function and the parameters of each command, and of each group that has options."""
    if group.default_command or group.begin:
        yield path, group.begin or group.default_command.run, group.parameters
    for name in group.commands:
        if isinstance(command := group.find(name), cli.Group):
            yield from entry_points(command, (*path, name))
        else:
            yield (*path, name), command.run, command.parameters


def test_every_flag_is_read_or_declared_as_having_no_effect():
    unread = [
        f"{' '.join(path)} {parameter.names[0]}"
        for path, function, parameters in entry_points(ROOT)
        for parameter in parameters
        if not isinstance(parameter, cli.Ignored | cli.Implied) and not reads_keyword(function, parameter.name)
    ]
    assert unread == []


def test_every_global_flag_is_read_from_the_context():
    names = {parameter.name for parameter in ROOT.parameters if not isinstance(parameter, cli.Ignored)}
    assert names - attributes_read() == set()


def test_a_flag_that_is_only_forwarded_is_detected():
    def helper(values, dropped):
        return values["used"]

    def command(context, passed, unused, **values):
        return helper({**values, "more": 1}, passed)

    flags = ("used", "passed", "unused", "other")
    assert [name for name in flags if reads_keyword(command, name)] == ["used"]
