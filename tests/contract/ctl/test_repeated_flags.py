"""A flag that kubectl accumulates when it is repeated also accumulates in ctl."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from knarr.ctl.lib.parsing import cli, parser
from knarr.ctl.main import ROOT

KUBECTL = shutil.which("kubectl", path=Path(sys.executable).parent) or shutil.which("kubectl")


def help_of(*path):
    command = [KUBECTL, "options"] if path == ("options",) else [KUBECTL, *path, "--help"]
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def shared_commands(group, path=()):
    """The path and the declaration of each command that kubectl also has."""
    for name in re.findall(r"^  ([a-z-]+)  ", help_of(*path), re.MULTILINE):
        command = group.find(name)
        if isinstance(command, cli.Group):
            yield from shared_commands(command, (*path, name))
        if command is not None:
            yield (*path, name), command


@pytest.mark.long
@pytest.mark.skipif(KUBECTL is None, reason="kubectl is not installed")
def test_every_list_flag_of_kubectl_is_a_list():
    is_list = {}
    for path, command in [(("options",), ROOT), *shared_commands(ROOT)]:
        options = {name: option for option in command.parameters for name in option.names}
        for name in re.findall(r"^ +(?:-\w, )?(--[\w-]+)=\[.*\]:$", help_of(*path), re.MULTILINE):
            if name in options:
                is_list[" ".join((*path, name))] = options[name].is_many
    assert {"options --as-group", "events --types", "create secret generic --from-file"} <= is_list.keys()
    assert [flag for flag, accumulates in is_list.items() if not accumulates] == []


def values_of(line):
    return parser.read(ROOT, line.split(), lambda **flags: type("Context", (), flags)())[2]


def test_lists_are_split_at_commas_outside_of_quotes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "c,d").touch()
    assert values_of('create -f a,b -f c,d -f "e,f",g')["files"] == ("a", "b", "c,d", "e,f", "g")
    assert values_of("events --types=Normal --types= --types=Warning")["types"] == ("Normal", "Warning")
    with pytest.raises(parser.UsageError, match="Invalid value for '--types'"):
        values_of('events --types="Normal')
