"""No command, flag, rpc or route of a release is gone. released.txt lists them; this file prints today's list."""

from collections.abc import Iterator
from importlib import import_module
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock

import protos
from control.api.kinds import KNOWN
from control.apiserver.rest import health, insight
from control.kubelet.api.server import NodeApi
from cri_runtime.registry.app import Registry
from ctl.main import ROOT
from ctl.parsing.cli import Group
from raftstore.server.http import Pages

Line = tuple[str, list[str]]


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
    """The servers are only asked for their tables, so they need nothing to serve."""
    nothing = MagicMock()
    for kind in KNOWN.served():
        if not kind.custom:
            yield f"apiserver {kind.api_version} {kind.plural}", list(kind.subresources)
    yield "apiserver", [*health.PAGES, *(insight.ROOT + name for name in insight.ROUTES)]
    for name, (methods, _) in NodeApi(nothing, None, {})._routes.items():
        yield f"kubelet /{name}", list(methods)
    yield "store", list(Pages(nothing, None)._pages)
    for route in Registry(nothing).app().router.routes():
        yield f"registry {route.method} {route.resource and route.resource.canonical}", []


def test_nothing_that_was_released_is_gone() -> None:
    today = dict([*commands(), *rpcs(), *routes()])
    gone = []
    for line in Path(__file__).with_name("released.txt").read_text().splitlines():
        owner, _, names = line.partition(":")
        gone += [f"{owner} {name}" for name in names.split() if name not in today.get(owner, ())]
        gone += [] if owner in today else [owner]
    assert gone == []


if __name__ == "__main__":
    for owner, names in (*commands(), *rpcs(), *routes()):
        print(f"{owner}:", *names)
