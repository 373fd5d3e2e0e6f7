"""Writes the reference of ctl's commands and of the public Python API from the code. ``make docs`` runs it."""

import ast
import inspect
import pkgutil
import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

from knarr.ctl import main
from knarr.ctl.lib.parsing.cli import Group
from knarr.ctl.lib.parsing.helptext import global_options

DIRECTORY = Path(__file__).parents[1] / "docs/reference"
NOTICE = "<!-- Generated from the code. Do not edit; run: make docs -->"
PUBLIC = {
    "knarr": ("Namespace", "TemporaryCluster", "CtlError", "PortabilityWarning", "Cluster", "Client"),
    "knarr.control.client": ("Informer", "WorkQueue"),
    "knarr.control.client.errors": (),
    "knarr.protos.serving": ("TLS",),
    "knarr.raftstore.client": ("Client",),
    "knarr.raftstore.replicated": (),
}
"""The names to document for each module. An empty tuple selects the module's public names automatically."""


def commands_page() -> str:
    """Render the command reference, with each command's help grouped as in ``ctl --help``."""
    parts = [
        "# ctl commands",
        NOTICE,
        "`ctl COMMAND --help` or `-h` prints the same text.",
        "## Options of all commands",
        f"```text\n{global_options(main.ROOT).rstrip()}\n```",
    ]
    for title, commands in main.SECTIONS.items():
        parts.append(f"## {title}")
        for name in commands:
            parts += _command_sections([name], main.ROOT.find(name))
    return "\n\n".join(parts) + "\n"


def _command_sections(path: list[str], command: Any) -> Iterator[str]:
    yield f"{'###' if len(path) == 1 else '####'} ctl {' '.join(path)}"
    text = re.sub(r"\n  -h, --help .*", "", main.help_of(path))  # the page mentions it once
    text = re.sub(r"\n\nOptions:(?=\n\n|\Z)", "", text)
    yield f"```text\n{text}\n```"
    if isinstance(command, Group):
        for name in sorted(command.commands):
            yield from _command_sections([*path, name], command.find(name))


def python_page() -> str:
    """Render the Python API reference from the public signatures and docstrings."""
    parts = [
        "# Python API",
        NOTICE,
        "The guides for [tests](../test/pytest.md) and [programs](../test/python.md) have examples.",
    ]
    for module_name, names in PUBLIC.items():
        module = pkgutil.resolve_name(module_name)
        parts.append(f"## {module_name}")
        if module.__name__ != module_name:  # the name is only an attribute, which an import statement cannot follow
            package, _, alias = module_name.rpartition(".")
            parts.append(f"Import this module with `from {package} import {alias}`.")
        for name in names or _public_names(module, only_errors=module_name.endswith(".errors")):
            parts += _object_sections(name, getattr(module, name))
    return "\n\n".join(filter(None, parts)) + "\n"


def _public_names(module: Any, only_errors: bool) -> list[str]:
    return [
        name
        for name, value in vars(module).items()
        if not name.startswith("_") and callable(value) and getattr(value, "__module__", "").startswith(module.__name__)
        if not only_errors or (inspect.isclass(value) and issubclass(value, Exception))
    ]


def _object_sections(name: str, value: Any) -> Iterator[str]:
    yield f"### {name}"
    if not inspect.isclass(value):
        yield _signature(name, value)
        yield _to_markdown(value.__doc__)
        return
    own = [base for base in value.__mro__ if base.__module__.partition(".")[0] == "knarr"]
    if issubclass(value, Exception):  # the errors' base class has its own section
        own = [value]
    members = {key: member for base in reversed(own) for key, member in vars(base).items()}
    if inspect.isfunction(constructor := members.get("__init__")):
        yield _signature(name, constructor, is_method=True)
    yield _to_markdown(value.__doc__)
    for base in reversed(own):
        for key, text in _attributes(base):
            yield f"#### {name}.{key}"
            yield _to_markdown(text)
    for key, member in members.items():
        function = getattr(member, "fget", None) or getattr(member, "func", None) or getattr(member, "__func__", member)
        if not key.startswith("_") and inspect.isfunction(function):
            yield f"#### {name}.{key}"
            if not inspect.isdatadescriptor(member) and not hasattr(member, "func"):
                yield _signature(key, function, is_method=not isinstance(member, staticmethod))
            yield _to_markdown(function.__doc__)


def _attributes(cls: type) -> Iterator[tuple[str, str]]:
    """Yield the name and the docstring of each public attribute that has one. Only the source has these docstrings."""
    body = ast.parse(inspect.getsource(cls)).body[0].body
    constructor = next((node.body for node in body if getattr(node, "name", "") == "__init__"), [])
    for statements in (*pairwise(body), *pairwise(constructor)):
        match statements:
            case ast.Assign(targets=[target]) | ast.AnnAssign(target=target), ast.Expr(ast.Constant(str(text))):
                name = ast.unparse(target).removeprefix("self.")
                if not name.startswith("_"):
                    yield name, text


def _signature(name: str, function: Any, is_method: bool = False) -> str:
    """The signature without annotations, whose text differs between Python versions."""
    declared = inspect.signature(function).parameters.values()
    parameters = [parameter.replace(annotation=parameter.empty) for parameter in declared]
    if is_method:
        del parameters[0]
    text = re.sub(r"<[^>]*>+", "...", str(inspect.Signature(parameters)))
    prefix = "async " if inspect.iscoroutinefunction(function) else ""
    return f"```python\n{prefix}{name}{text}\n```"


def _to_markdown(docstring: str | None) -> str:
    """Convert a docstring to Markdown, turning Sphinx roles into code and ``Args:`` into a list."""
    text = re.sub(r":\w+:`", "`", inspect.cleandoc(docstring or "")).replace("``", "`")
    text = re.sub(r"(?m)^Args:\n((?:    .*\n?)+)", lambda args: re.sub(r"(?m)^    (\w+):", r"- `\1`:", args[1]), text)
    return re.sub(r"(?m)^Returns:\n +", "Returns: ", text).replace("::\n", ":\n")


PAGES = {"ctl.md": commands_page, "python-api.md": python_page}

if __name__ == "__main__":
    for file, render in PAGES.items():
        (DIRECTORY / file).write_text(render())
