"""No released command, flag, rpc, route or Python name has been removed.

released.txt lists them, after a line with the version of their release. Run this file to print the current list.
"""

import inspect
import re
from collections.abc import Iterator
from importlib import import_module
from itertools import chain
from pathlib import Path
from pkgutil import resolve_name
from typing import Any
from unittest.mock import MagicMock

import protos
from control.api.kinds import KNOWN
from control.apiserver.rest import health, insight
from control.kubelet.api.server import NodeApi
from cri_runtime.engine.api.app import GROUPS
from cri_runtime.registry.app import Registry
from ctl.lib.parsing.cli import Group
from ctl.main import ROOT
from knarr.installation.release import VERSION
from raftstore.server.http import Pages

Line = tuple[str, list[str]]
RELEASED = Path(__file__).with_name("released.txt")
PUBLIC_MODULES = (
    *("knarr", "control.client", "control.client.errors", "control.api.kinds", "control.api.meta", "control.api.codec"),
    *("ctl.lab.cluster", "ctl.fixture", "protos.serving", "raftstore.client", "raftstore.replicated"),
)
"""The modules that the docs or examples import, by the names that they were released with."""
PACKAGES = ("knarr", "protos", "raftstore", "control", "cri_runtime", "proxy", "ctl")


def commands(command: Any = ROOT, path: str = "ctl") -> Iterator[Line]:
    names = (name for parameter in command.parameters for text in parameter.names for name in text.split("/"))
    yield path, [name for name in names if name.startswith("-")]
    if isinstance(command, Group):
        for name in sorted([*command.commands, *command.aliases]):
            yield from commands(command.find(name), f"{path} {name}")


def rpcs() -> Iterator[Line]:
    for path in sorted(Path(protos.__path__[0]).glob("*/*.proto")):
        for service in import_module(f"protos.{path.parent.name}.{path.stem}_pb2").DESCRIPTOR.services_by_name.values():
            yield f"rpc {service.full_name}", [method.name for method in service.methods]


def routes() -> Iterator[Line]:
    """Only the servers' routing tables are read, so their dependencies are mocks."""
    stub = MagicMock()
    for kind in KNOWN.served():
        if not kind.custom:
            yield f"apiserver {kind.api_version} {kind.plural}", list(kind.subresources)
    yield "apiserver", [*health.ENDPOINTS, *(insight.ROOT + name for name in insight.ROUTES)]
    for name, (methods, _) in NodeApi(stub, None, {})._routes.items():
        yield f"kubelet /{name}", list(methods)
    yield "store", list(Pages(stub, None)._pages)
    for route in Registry(stub).app().router.routes():
        yield f"registry {route.method} {route.resource and route.resource.canonical}", []
    for route in (route for group in GROUPS for route in group.routes):
        yield f"engine {route.method} {re.sub(r'{[^}]*}', '*', route.path)}", []


def python_names() -> Iterator[Line]:
    for name in PUBLIC_MODULES:
        module = resolve_name(name)
        exported = getattr(module, "__all__", None) or [key for key in vars(module) if is_defined_in(module, key)]
        yield f"python {name}", sorted(exported)
        for key in sorted(exported):
            yield from members(f"python {name}.{key}", getattr(module, key))


def is_defined_in(module: Any, key: str) -> bool:
    """Whether a name is public, and not just imported. protos.serving consists of imports."""
    value = getattr(module, key)
    origin = str(getattr(value, "__module__", module.__name__))
    is_own = origin.startswith(PACKAGES if module.__name__ == "knarr.protos.serving" else module.__name__)
    return is_own and not key.startswith("_") and key != "TYPE_CHECKING" and not inspect.ismodule(value)


def members(owner: str, value: Any) -> Iterator[Line]:
    """The attributes of a class, and the parameters of functions: by name, and by position where they have one."""
    if not (inspect.isclass(value) or inspect.isroutine(value)) or not str(getattr(value, "__module__", "")).startswith(
        PACKAGES
    ):
        return
    if inspect.isclass(value):
        own = [cls for cls in value.__mro__ if cls.__module__.startswith(PACKAGES)]
        names = sorted({key for cls in own for key in vars(cls) if key[0] != "_" or key == "__init__"})
        yield owner, names
        for key in names:
            if inspect.isroutine(member := getattr(value, key, None)):
                yield from members(f"{owner}.{key}", member)
    else:
        parameters = enumerate(inspect.signature(value).parameters.values())
        yield owner, [p.name if p.kind == p.KEYWORD_ONLY else f"{position}={p.name}" for position, p in parameters]


def surface() -> Iterator[Line]:
    return chain(commands(), rpcs(), routes(), python_names())


def test_no_released_interface_has_been_removed() -> None:
    current = dict(surface())
    removed = []
    for line in RELEASED.read_text().splitlines()[1:]:
        owner, _, names = line.partition(":")
        removed += [f"{owner} {name}" for name in names.split() if name not in current.get(owner, ())]
        removed += [] if owner in current else [owner]
    assert removed == []


def test_the_list_is_that_of_the_last_release() -> None:
    listed = RELEASED.read_text().partition("\n")[0]
    major, minor, patch = map(int, listed.split("."))
    successors = (f"{major}.{minor}.{patch + 1}", f"{major}.{minor + 1}.0", f"{major + 1}.0.0")
    remedy = "at the last release's commit, run: python -P tests/unit/test_released.py >tests/unit/released.txt"
    assert VERSION in (listed, *successors), f"released.txt is of version {listed}; {remedy}"


if __name__ == "__main__":
    print(VERSION)
    for owner, names in surface():
        print(f"{owner}:", *names)
