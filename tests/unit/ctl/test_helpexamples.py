"""Error messages promise "help and examples": each help page has one, and ctl accepts all of them."""

import shlex
from collections.abc import Iterator
from typing import Any

import pytest

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing.cli import Group
from knarr.ctl.lib.parsing.helpexamples import EXAMPLES
from knarr.ctl.lib.parsing.parser import read
from knarr.ctl.main import ROOT, help_of


def paths(command: Any = ROOT, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    yield path
    for name in command.commands if isinstance(command, Group) else ():
        if not name.startswith("_"):
            yield from paths(command.find(name), (*path, name))


@pytest.mark.slow
def test_each_help_page_has_an_example() -> None:
    def has_one(path: tuple[str, ...]) -> bool:
        return " ".join(("ctl", *path)) in " ".join(help_of(path).partition("\n\n")[2].split())

    assert [" ".join(path) for path in paths() if not has_one(path)] == []


def test_each_example_is_a_valid_command_line() -> None:
    for line in filter(None, EXAMPLES.splitlines()):
        read(ROOT, shlex.split(line.partition(" > ")[0], comments=True), Context)


def test_a_command_shows_its_own_examples_and_a_group_one_of_each_command() -> None:
    assert help_of(["apply"]).endswith("Examples:\n  ctl apply -f app.yaml\n  ctl apply -k overlays/test")
    assert "\n  ctl up\n  ctl run web" in help_of([])
