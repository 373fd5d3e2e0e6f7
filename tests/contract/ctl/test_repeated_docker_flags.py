"""A flag that docker accumulates when it is repeated also accumulates in ctl."""

import json
import os
import re
import shutil
import subprocess

import pytest

from knarr.ctl.lib.parsing import cli, parser
from knarr.ctl.main import ROOT

LISTS = "list|map|filter|strings|stringArray|mount|network|ulimit|gpu-request|scale"
"""The types in docker's help of flags that accumulate."""


def help_of(*path):
    return subprocess.run(["docker", *path, "--help"], capture_output=True, text=True, check=True).stdout


def shared_commands(group, path):
    """docker's path and ctl's declaration of each command that both have."""
    yield path, group
    for name in re.findall(r"^  ([a-z-]+)  ", help_of(*path), re.MULTILINE):
        if (command := group.find(name)) is not None and not isinstance(command, cli.Group):
            yield (*path, name), command


@pytest.mark.long
@pytest.mark.skipif(not (shutil.which("docker") and os.environ.get("KNARR_TEST_PLUGINS")), reason="needs docker")
def test_every_list_flag_of_docker_is_a_list(tmp_path, monkeypatch):
    (tmp_path / "config.json").write_text(json.dumps({"cliPluginsExtraDirs": [os.environ["KNARR_TEST_PLUGINS"]]}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    groups = {name: ROOT.find(name) for name in ("container", "image", "compose")}
    groups |= {name: groups["container"].find(name) for name in ("network", "volume", "system")}
    is_list = {}
    for path, command in (pair for name, group in groups.items() for pair in shared_commands(group, (name,))):
        options = {name: option for option in command.parameters for name in option.names}
        for name in re.findall(rf"^ +(?:-\w, )?(--[\w-]+) (?:{LISTS}) ", help_of(*path), re.MULTILINE):
            if name in options and not isinstance(options[name], cli.Ignored):
                is_list[" ".join((*path, name))] = options[name].is_many
    assert {"container run --env", "image build --platform", "compose --env-file", "volume ls --filter"} <= {*is_list}
    assert [flag for flag, accumulates in is_list.items() if not accumulates] == []


def test_the_lists_that_docker_splits_at_commas():
    def values_of(line):
        return parser.read(ROOT, line.split(), lambda **flags: type("Context", (), flags)())[2]

    assert values_of("image build --add-host=a=::1,b=::2 --add-host=c=::3 .")["hosts"] == ("a=::1", "b=::2", "c=::3")
    assert values_of("container network create --gateway=10.0.0.1,fd00::1 n")["gateways"] == ("10.0.0.1", "fd00::1")
