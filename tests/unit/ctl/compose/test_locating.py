"""How a Compose command finds what ``ctl dev`` runs under another name."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.ctl.docker.compose import engine_names
from knarr.ctl.docker.compose.group import Session
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.origin import project_id


@pytest.fixture
def shop(project, monkeypatch):
    directory = project("services: {db: {image: db}}").directory.resolve()
    monkeypatch.chdir(directory)
    monkeypatch.setattr(engine_names, "containers_of", lambda client, name: [])
    return directory


def session_with(directory, on_engine=(), volumes=(), project_name=""):
    """``on_engine`` lists the name and the namespace of each project that ``ctl dev`` runs there."""
    context = MagicMock(of_compose={"files": (), "project_name": project_name})
    session = Session(context)
    containers = [
        {"Labels": {labels.PROJECT: name, PROJECT_LABEL: project_id(directory, namespace)}}
        for name, namespace in on_engine
    ]
    session.client = SimpleNamespace(list_containers=lambda **_: containers, list_volumes=lambda **_: volumes)
    return session


@pytest.mark.parametrize(
    ("on_engine", "situation", "expected"),
    [
        ([("shop-a", "a")], {}, "shop-a"),
        ([("shop-a", "a")], {"volumes": ["shop_data"]}, "shop"),
        ([("shop-a", "a")], {"project_name": "shop"}, "shop"),
        ([("shop-a", "a"), ("shop-b", "b")], {}, "shop"),
        ([("shop-a", "default")], {}, "shop"),
        ([("a", "a")], {}, "shop"),
    ],
)
def test_the_only_copy_on_the_engine_is_used_whatever_its_namespace(shop, capsys, on_engine, situation, expected):
    session = session_with(shop, on_engine=on_engine, **situation)
    assert session.project().name == "shop"  # as for 'down --volumes'
    session.follow_dev()
    project = session.project()
    session.warn_about_other_name(project)
    assert project.name == expected
    assert ("separate containers and data" in capsys.readouterr().err) == (expected == "shop")
