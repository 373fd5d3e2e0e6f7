"""docs/run/docker.md gives the equivalent of every docker command, and names only ctl commands that exist."""

import re
import subprocess
from pathlib import Path

import pytest

from knarr.ctl.lib.parsing.cli import Group
from knarr.ctl.main import ROOT

PAGE = Path(__file__).parents[4] / "docs/run/docker.md"

# docker's command line reference, release 28.
DOCKER = """
attach build commit cp create diff events exec export history images import info inspect kill load login logout logs
pause port ps pull push rename restart rm rmi run save search start stats stop tag top unpause update version wait
checkpoint prune
"""
GROUPS = {
    "image": "build history import inspect load ls prune pull push rm save tag",
    "volume": "create inspect ls prune rm update",
    "network": "connect create disconnect inspect ls prune rm",
    "system": "df events info prune",
    "builder": "build prune",
    "buildx": "bake build create dial-stdio du history imagetools inspect ls prune rm stop use version",
    "compose": "attach build bridge commit config cp create down events exec export images kill logs ls pause port ps "
    "publish pull push restart rm run scale start stats stop top unpause up version volumes wait watch",
    "manifest": "annotate create inspect push rm",
    "checkpoint": "create ls rm",
    "context": "create export import inspect ls rm show update use",
    "swarm": "ca init join join-token leave unlock unlock-key update",
    "node": "demote inspect ls promote ps rm update",
    "service": "create inspect logs ls ps rollback rm scale update",
    "stack": "config deploy ls ps rm services",
    "secret": "create inspect ls rm",
    "config": "create inspect ls rm",
    "plugin": "",
    "trust": "",
}


def first_cells() -> list[list[str]]:
    """The commands that each row is about, with the group that a row gives its first command."""
    rows = [line.split("|")[1] for line in PAGE.read_text().splitlines() if line.startswith("| ")]
    return [re.findall(r"`([^`]+)`", cell) for cell in rows]


def documented_names() -> set[str]:
    documented: set[str] = set()
    for names in first_cells():
        group = ""
        for name in names:
            first, _, rest = name.partition(" ")
            group = first if rest and first in GROUPS else group
            documented |= {name, f"{group} {name}" if group and not rest else name}
    return documented


@pytest.mark.parametrize("name", DOCKER.split())
def test_every_command_is_documented(name: str) -> None:
    assert name in documented_names() or any(name in words.split() for words in documented_names())


@pytest.mark.needs("docker")
def test_the_lists_cover_the_installed_docker_client() -> None:
    known = {*DOCKER.split(), *GROUPS}
    assert commands_of() <= known | {"container"}
    assert commands_of("container") <= known | {"ls"}
    for group in commands_of() & {name for name, commands in GROUPS.items() if commands}:
        assert commands_of(group) <= {*GROUPS[group].split()}, group


def commands_of(*args: str) -> set[str]:
    """The commands that docker's own help lists."""
    text = subprocess.run(["docker", *args, "--help"], capture_output=True, text=True, check=True).stdout
    sections = re.findall(r"Commands:\n((?:  .*\n)+)", text)
    return {line.split()[0].rstrip("*") for section in sections for line in section.splitlines()}


@pytest.mark.parametrize("group", GROUPS)
def test_every_command_of_every_group_is_documented(group: str) -> None:
    known = documented_names()
    assert [name for name in GROUPS[group].split() if f"{group} {name}" not in known] == []
    assert group in {name.partition(" ")[0] for name in known}


def test_the_ctl_commands_that_the_page_names_exist() -> None:
    for words in set(re.findall(r"`ctl ((?:[a-z][a-z-]* ?)+)", PAGE.read_text())):
        command: object = ROOT
        for word in words.split():
            if not isinstance(command, Group):
                break
            command = command.find(word)
            assert command is not None, f"ctl {words}"
