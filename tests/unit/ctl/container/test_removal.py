"""The requests with which ``ctl container`` removes containers, volumes and images."""

import io
import sys
from collections import defaultdict

import pytest

from knarr.ctl.client.context import Context
from knarr.ctl.docker import command as group
from knarr.ctl.docker import system, volume
from knarr.ctl.docker.container import lifecycle
from knarr.ctl.lib.errors import Failure
from knarr.ctl.lib.parsing.parser import read
from knarr.ctl.main import ROOT

DANGLING = ("images", {"dangling": ["true"]})


class Engine:
    def __init__(self):
        self.requests = []

    def prune(self, kind, filters=None, **query):
        self.requests.append((kind, filters or {}))
        return defaultdict(int)

    def delete(self, path, **query):
        self.requests.append((path, [name for name, value in query.items() if value]))


@pytest.fixture
def requests_of(monkeypatch):
    engine = Engine()
    monkeypatch.setattr(group, "connect", lambda context, is_listing: engine)

    def run(line, answer="y\n"):
        monkeypatch.setattr(sys, "stdin", io.StringIO(answer))
        command, context, values = read(ROOT, ["container", *line.split()], Context)
        assert command in (lifecycle.rm, lifecycle.prune, system.prune, volume.rm, volume.prune)
        command.run(context, **values)
        return engine.requests

    return run


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("rm web", [("/containers/web", [])]),
        ("rm -f web", [("/containers/web", ["force"])]),
        ("rm -v web", [("/containers/web", ["v"])]),
        ("volume rm data", [("/volumes/data", [])]),
        ("prune --filter label=a", [("containers", {"label": ["a"]})]),
        ("volume prune", [("volumes", {})]),
        ("volume prune --filter all=false --filter label!=a", [("volumes", {"label!": ["a"]})]),
        ("volume prune -a --filter label=a", [("volumes", {"label": ["a"], "all": ["true"]})]),
        ("system prune", [("containers", {}), ("networks", {}), ("build", {}), DANGLING]),
        ("system prune --volumes", [("containers", {}), ("networks", {}), ("volumes", {}), ("build", {}), DANGLING]),
        (
            "system prune -a --volumes --filter label=a",
            [
                *((kind, {"label": ["a"]}) for kind in ("containers", "networks", "volumes")),
                ("images", {"label": ["a"], "dangling": ["false"]}),
            ],
        ),
    ],
)
def test_a_command_asks_for_no_more_than_its_flags_say(requests_of, line, expected):
    assert requests_of(line) == expected


@pytest.mark.parametrize("line", ["prune", "volume prune", "system prune"])
def test_a_prune_needs_a_confirmation_or_force(requests_of, line):
    for answer in ("", "\n", "n\n"):
        assert requests_of(line, answer) == []
    assert requests_of(f"{line} -f", "")


@pytest.mark.parametrize("line", ["prune --filter name=web", "system prune --volumes --filter until=1h"])
def test_a_filter_that_cannot_be_applied_removes_nothing(requests_of, line):
    with pytest.raises(Failure):
        requests_of(line)
    assert requests_of("prune", "n\n") == []
