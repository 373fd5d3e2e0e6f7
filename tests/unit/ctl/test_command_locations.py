"""Groups name their commands as ``module:name``, which mypy cannot follow."""

from knarr.ctl.lib.parsing.cli import Command, Group
from knarr.ctl.main import ROOT


def misplaced(group):
    for name, location in group.commands.items():
        found = group.find(name)
        if isinstance(found, Group):
            yield from misplaced(found)
        elif isinstance(location, str) and not (isinstance(found, Command) and found.name == name):
            yield name, location


def test_each_location_is_the_command_of_that_name():
    assert [*misplaced(ROOT)] == []


def test_a_location_of_another_command_is_reported():
    commands = {"cordon": "knarr.ctl.kubectl.nodes.cordon:uncordon", "run": "knarr.ctl.main:run"}
    assert dict(misplaced(Group("", commands))) == commands
