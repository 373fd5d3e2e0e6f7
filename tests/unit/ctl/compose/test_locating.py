"""How a Compose command finds what ``ctl dev`` runs, given the cluster's objects and the engine's containers."""

import subprocess
import sys
from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from knarr.ctl.docker.compose.pods import engine_names
from knarr.ctl.docker.compose.pods.listing import Listing

from knarr.containers.dev_projects import PROJECT_LABEL
from knarr.ctl.docker.compose.group import Session
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.markers import PART_OF
from knarr.ctl.projects.origin import ORIGIN, Origin, project_id
from knarr.protos.k8s.apps_v1_pb2 import Deployment
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim


@pytest.fixture
def shop(project, monkeypatch):
    directory = project("services: {db: {image: db}}").directory.resolve()
    monkeypatch.chdir(directory)
    monkeypatch.setattr(engine_names, "containers_of", lambda client, name: [])
    return directory


def deployed(kind, directory, namespace="default"):
    marks = {PROJECT_LABEL: project_id(directory, namespace), PART_OF: "shop"}
    annotations = {ORIGIN: Origin(directory, namespace).annotation()}
    return kind(metadata={"name": "db", "namespace": namespace, "labels": marks, "annotations": annotations})


def session_with(directory, objects=(), on_engine=(), volumes=(), project_name=""):
    """``on_engine`` lists the name and the namespace of each project that ``ctl dev`` runs there."""
    context = MagicMock(of_compose={"files": (), "project_name": project_name})
    context.target().namespace = "default"
    session = Session(context)
    session._listing = Listing(None, [*objects])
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
    assert (project.name, session.locate(project)) == (expected, None)
    assert ("separate containers and data" in capsys.readouterr().err) == (expected == "shop")


@pytest.mark.parametrize(("kind", "expected"), [(Deployment, "shop"), (PersistentVolumeClaim, "shop-a")])
def test_only_deployed_pods_take_precedence_over_the_engine(shop, kind, expected):
    session = session_with(shop, [deployed(kind, shop)], [("shop-a", "a")])
    session.follow_dev()
    assert session.project().name == expected


def test_volumes_left_on_pods_are_not_mistaken_for_a_project_on_the_engine(shop, monkeypatch, capsys):
    session = session_with(shop, [deployed(PersistentVolumeClaim, shop)], [("shop-a", "a")])
    engine = SimpleNamespace(client=session.client)
    monkeypatch.setattr("knarr.ctl.docker.compose.pods.lookup.find_engine", lambda *_: engine)
    assert session.locate(session.project()) is None
    assert "ctl compose -p shop-a" in capsys.readouterr().err


@pytest.mark.parametrize("is_here", [True, False])
def test_a_directory_that_is_deployed_from_manifests_causes_a_warning(shop, capsys, is_here):
    session = session_with(shop, [deployed(Deployment, shop if is_here else shop.parent)])
    assert session.locate(session.project()) is None
    assert ("ctl dev --exec" in capsys.readouterr().err) == is_here


def test_other_projects_on_pods_do_not_make_a_command_load_most_of_ctl_dev():
    program = "import sys, knarr.ctl.docker.compose.pods.lookup; print(*sys.modules)"
    modules = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    assert not {"asyncio", "knarr.ctl.dev.project", "knarr.ctl.dev.targets.pods"}.intersection(modules)
