"""Writes the reference of ctl's commands and of the public Python API from the code. ``make docs`` runs it."""

import inspect
import pkgutil
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from knarr.ctl import main
from knarr.ctl.lib.parsing.cli import Group
from knarr.ctl.lib.parsing.helptext import global_options, help_page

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
        "`ctl COMMAND --help` prints the same text.",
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
    yield f"```text\n{help_page(main.ROOT, path, main.SECTIONS)}\n```"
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
        yield _docstring(value)
        return
    own = [base for base in value.__mro__ if base.__module__.partition(".")[0] == "knarr"]
    members = {key: member for base in reversed(own) for key, member in vars(base).items()}
    if inspect.isfunction(constructor := members.get("__init__")):
        yield _signature(name, constructor)
    yield _docstring(value)
    for key, member in members.items():
        function = getattr(member, "fget", None) or getattr(member, "func", None) or getattr(member, "__func__", member)
        if not key.startswith("_") and inspect.isfunction(function):
            yield f"#### {name}.{key}"
            yield "" if inspect.isdatadescriptor(member) or hasattr(member, "func") else _signature(key, function)
            yield _docstring(function)


def _signature(name: str, function: Any) -> str:
    """The signature without annotations, whose text differs between Python versions."""
    parameters = [
        parameter.replace(annotation=parameter.empty)
        for parameter in inspect.signature(function).parameters.values()
        if parameter.name not in ("self", "cls")
    ]
    text = re.sub(r"<[^>]*>+", "...", str(inspect.Signature(parameters)))
    prefix = "async " if inspect.iscoroutinefunction(function) else ""
    return f"```python\n{prefix}{name}{text}\n```"


def _docstring(value: Any) -> str:
    """Convert an object's docstring to Markdown, turning Sphinx roles into code and ``Args:`` into a list."""
    text = re.sub(r":\w+:`", "`", inspect.cleandoc(value.__doc__ or "")).replace("``", "`")
    text = re.sub(r"(?m)^Args:\n((?:    .*\n?)+)", lambda args: re.sub(r"(?m)^    (\w+):", r"- `\1`:", args[1]), text)
    return re.sub(r"(?m)^Returns:\n +", "Returns: ", text).replace("::\n", ":\n")


PAGES = {"ctl.md": commands_page, "python-api.md": python_page}

if __name__ == "__main__":
    for file, render in PAGES.items():
        (DIRECTORY / file).write_text(render())
