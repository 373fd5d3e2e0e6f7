"""ctl has each flag in the help of the real Docker clients, or refuses it and names the docker command that has it.

tests/unit/ctl/test_flag_use.py checks that each command reads the flags that it accepts.
"""

import re
import subprocess

import pytest
from support.compose_files.comparison import COMPOSE

from knarr.ctl.client.context import Context
from knarr.ctl.lib.parsing import cli
from knarr.ctl.lib.parsing.parser import UsageError, read
from knarr.ctl.main import ROOT

BUILDX = COMPOSE.with_name("docker-buildx")
pytestmark = pytest.mark.needs("docker", str(COMPOSE), str(BUILDX))
CLIENTS = [
    ("compose", "docker compose", [COMPOSE]),
    ("container", "docker container", ["docker", "container"]),
    ("image", "docker image", ["docker", "image"]),
    ("image build", "docker image build", [BUILDX, "build"]),
    ("container system version", "docker version", ["docker", "version"]),
    *((f"container {name}", f"docker {name}", ["docker", name]) for name in ("events", "network", "system", "volume")),
    *((f"image {name}", f"docker {name}", ["docker", name]) for name in ("login", "logout")),
]
"""A command or group of ctl, Docker's name for it, and the program that prints its help."""
ONLY_WARNED_ABOUT = {"compose --parallel", "compose up --menu"}
"""These flags do not change the result of a command, so scripts that use them keep working."""
OTHER_MEANING = {"container volume ls --cluster"}
"""In Docker this flag is for Swarm. In ctl it selects a named cluster, as it does for every command."""


def error_of(words):
    with pytest.raises(UsageError) as caught:
        read(ROOT, words, Context)
    return str(caught.value)


def check_command(path, docker_name, program):
    """Check the flags of a command and of its subcommands, and return how many there were."""
    text = subprocess.run([*program, "--help"], capture_output=True, text=True, check=True).stdout
    assert "Usage:" in text
    command = ROOT
    for word in path:
        command = command.find(word)
    options = {part: option for option in command.parameters for name in option.names for part in name.split("/")}
    flags = re.findall(r"^ {2,6}(?:(-\w), )?(--[\w-]+)( \S+)?", text, re.MULTILINE)
    for short, long, value in flags:
        line = " ".join([*path, long])
        if long == "--help" or line in OTHER_MEANING:
            continue
        if long in options:
            assert options[long].is_flag == (not value), line
            assert not short or options.get(short) is options[long], line
            assert isinstance(options[long], cli.Ignored) == (line in ONLY_WARNED_ABOUT), line
            continue
        for name in filter(None, (short, long)):
            error = error_of([*path, name])
            assert f"No such option '{name}'" in error
            assert f"'{docker_name}'" in error
            assert {*re.findall(r"did you mean (\S+)\?", error)} <= options.keys()
    count = len(flags)
    for name in re.findall(r"^  (\w+)", "".join(re.findall(r"Commands:\n((?:  .*\n)+)", text)), re.MULTILINE):
        if command.find(name):
            count += check_command([*path, name], f"{docker_name} {name}", [*program, name])
        else:
            assert re.search(f"'{docker_name} {name}'|use 'ctl |only for Swarm", error_of([*path, name]))
    return count


@pytest.mark.parametrize(("ours", "docker_name", "program"), CLIENTS, ids=[client[0] for client in CLIENTS])
def test_each_flag_is_accepted_or_refused_with_the_docker_command(ours, docker_name, program):
    assert check_command(ours.split(), docker_name, program) or ours == "image logout"
