"""Command-line parsing, which follows the rules of Go's flag library."""

import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from knarr.ctl.client.command import dry_run
from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.cli import Command, Group, load
from knarr.ctl.lib.parsing.parser import HelpRequested, UsageError, read
from knarr.ctl.main import PROGRAMS, ROOT


@cli.command(usage_code=125)
@cli.argument("first")
@cli.argument("rest", nargs=-1)
@cli.option("-i", "--interactive", is_flag=True)
@cli.option("-t", "--tty", is_flag=True)
@cli.option("--wait/--no-wait", default=True)
@cli.option("-o", "--output", "form", default="table")
@cli.option("-f", "files", multiple=True, type=cli.PATH)
@cli.option("--count", type=int, envvar="PROBE_COUNT")
@dry_run
def probe(context: Context, **values: Any) -> None:
    """Do nothing."""


@cli.command(options_first=True)
@cli.argument("words", nargs=-1)
@cli.option("-h", "--hostname", is_flag=True)
def start(context: Context, **values: Any) -> None:
    """Do nothing, with another program's words."""


GROUP = Group("Some commands.", {"probe": probe, "start": start}, {"try": "probe"}, parameters=ROOT.parameters)


def values(*words: str) -> dict[str, Any]:
    """Return the parameters that differ from their defaults."""
    parsed = read(GROUP, words, Context)[2]
    defaults = read(GROUP, ["probe", "x"], Context)[2]
    return {name: value for name, value in parsed.items() if name not in defaults or value != defaults[name]}


@pytest.mark.parametrize(
    ("words", "expected"),
    [
        ("x a b", {"rest": ("a", "b")}),
        ("-it x", {"interactive": True, "tty": True}),
        ("-it=false x", {"interactive": True}),
        ("x --tty --tty=false", {}),
        ("x --no-wait", {"wait": False}),
        ("x --wait=f", {"wait": False}),
        ("x --no-wait=false", {}),
        ("x -o json", {"form": "json"}),
        ("x -ojson", {"form": "json"}),
        ("x -o=json", {"form": "json"}),
        ("x --output=a=b", {"form": "a=b"}),
        ("x --output -i", {"form": "-i"}),
        ("x -f a -fb -f=-", {"files": (Path("a"), Path("b"), Path("-"))}),
        ("x --count -1", {"count": -1}),
        ("x --dry-run", {"dry_run": "client"}),
        ("x --dry-run=server", {"dry_run": "server"}),
        ("--dry-run -i x", {"dry_run": "client", "interactive": True}),
        ("--dry-run x", {"dry_run": "client"}),
        ("--dry-run server x", {"dry_run": "server"}),
        ("-- -i x", {"first": "-i", "rest": ("x",)}),
        ("- x", {"first": "-", "rest": ("x",)}),
    ],
)
def test_options_and_arguments(words: str, expected: dict[str, Any]) -> None:
    assert values("probe", *words.split()) == expected


def test_arguments_of_another_program_are_passed_through() -> None:
    assert read(GROUP, ["start", "-h", "ls", "-l", "--", "--help"], Context)[2] == {
        "hostname": True,
        "words": ("ls", "-l", "--", "--help"),
    }


def test_an_environment_variable_sets_the_default(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PROBE_COUNT", "3")
    assert values("probe", "x") == {} and read(GROUP, ["probe", "x"], Context)[2]["count"] == 3
    assert read(GROUP, ["probe", "x", "--count=4"], Context)[2]["count"] == 4


def test_a_flag_can_be_turned_off_by_a_variable(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("KNARR_KUBECONFIG", "no")
    assert read(ROOT, ["up"], Context)[2]["kubeconfig"] is False


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("probe", "Missing argument 'FIRST'"),
        ("probe x --tyt", "No such option '--tyt'; did you mean --tty?"),
        ("probe x -ix", "No such option '-x'"),
        ("probe x --output", "Option '--output' requires an argument"),
        ("probe x --tty=maybe", 'invalid argument "maybe" for "--tty": must be true or false'),
        ("probe x --count=many", "Invalid value for '--count': 'many' is not a valid integer"),
        ("probe x --dry-run=no", "Invalid value for '--dry-run': 'no' is not one of 'none', 'client', 'server'"),
        ("try", "Missing argument 'FIRST'"),
    ],
)
def test_a_usage_error_names_the_problem_and_refers_to_help(words: str, message: str) -> None:
    with pytest.raises(UsageError) as caught:
        read(GROUP, words.split(), Context)
    assert str(caught.value) == f"{message}\nSee 'ctl probe -h' for help and examples"
    assert caught.value.code == 125


@pytest.mark.parametrize(
    ("words", "path"),
    [("", ()), ("-h", ()), ("probe x -h", ("probe",)), ("try --help", ("probe",)), ("start --help", ("start",))],
)
def test_help_is_shown_for_the_selected_command(words: str, path: tuple[str, ...]) -> None:
    with pytest.raises(HelpRequested) as caught:
        read(GROUP, words.split(), Context)
    assert caught.value.path == path


def walk_commands(group: Group) -> Iterator[Command]:
    """Every command below ``group``."""
    for name in group.commands:
        command = group.find(name)
        if isinstance(command, Group):
            yield from [command.default_command] if command.default_command else []
            yield from walk_commands(command)
        else:
            yield command


def test_every_command_can_be_reached() -> None:
    roots = (ROOT, *(load(location).root for location in PROGRAMS.values()))
    reached = {command for root in roots for command in walk_commands(root)}
    modules = [module for name, module in sys.modules.items() if name.startswith("knarr.ctl.")]
    commands = {value for module in modules for value in vars(module).values() if isinstance(value, Command)}
    assert {command.name for command in commands - reached} == set()
