"""Which containers, networks and volumes ``ctl dev`` regards as its own, and what ``--down`` removes."""

from pathlib import Path
from unittest.mock import AsyncMock, MagicMock

import pytest
from support.engine_resources import FilledEngine
from support.memory_cluster import MemoryCluster

from knarr.ctl.dev.plan.placement import ENGINE, PODS
from knarr.ctl.dev.project.choice import Selection
from knarr.ctl.dev.project.documents import PROJECT
from knarr.ctl.dev.targets import down
from knarr.ctl.dev.targets.engine.decisions import MOUNT
from knarr.ctl.dev.targets.engine.resources import Resources
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose import labels
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.engine import containers
from knarr.ctl.projects.origin import ORIGIN, Origin, project_id
from knarr.ctl.projects.ownership import Mark
from knarr.protos.k8s.core_v1_pb2 import PersistentVolumeClaim, Pod

FILE = """
name: shop
services: {web: {image: web, volumes: ['rows:/rows', 'files:/files'], pre_stop: [command: flush]}}
volumes: {rows: {}, files: {name: uploads}}
"""
HERE = Origin(Path("/shop"), "default")


def labels_of(name, namespace="default"):
    return {PROJECT: project_id(Path("/", name), namespace), ORIGIN: f"7.a.1:/{name}"}


def mark_of(name):
    return Mark(*labels_of(name).values())


OWN = labels_of("shop") | {labels.PROJECT: "shop"}


@pytest.fixture
def engine():
    """The engine always has a network and a volume without labels."""
    engine = FilledEngine()
    engine.add("networks", "plain", None)
    engine.add("volumes", "plain", None)
    return engine


@pytest.fixture
def shop(engine):
    return Resources(engine, HERE, ["web"])


@pytest.fixture
def project(tmp_path):
    (tmp_path / "compose.yaml").write_text(FILE)
    return load(Options(), tmp_path, {}, print)


@pytest.fixture
def composed(project):
    return {labels.DIRECTORY: str(project.directory)}


def test_owners_and_names_are_read_from_every_kind_of_resource(engine, shop):
    engine.add_container("web", OWN)
    engine.add("volumes", "anonymous", labels_of("shop"))
    engine.add("networks", "a", labels_of("old") | {labels.PROJECT: "old"})
    engine.add("volumes", "b", labels_of("blog") | {labels.PROJECT: "blog"})
    assert shop.find_marks() == set(map(mark_of, ["shop", "old", "blog"]))
    assert shop.find_names({mark_of("old")}) == {"shop", "old"}


def test_a_takeover_lasts_until_its_last_volume_is_deleted_and_affects_no_other_project(engine, shop, capsys):
    for name in ("old", "blog", "wiki"):
        engine.add("volumes", name, labels_of(name) | {MOUNT: "db:/rows"})
    Resources(engine, Origin(Path("/new-wiki"), "default")).take_over({mark_of("wiki")})
    before = engine.names()
    shop.take_over({mark_of("only-on-pods")})
    assert engine.names() == before
    shop.take_over({mark_of("old")})
    shop.remove_all(None, with_volumes=False)
    [message] = capsys.readouterr().err.splitlines()
    assert message.startswith("Volume old (db:/rows) kept")
    Resources(engine, HERE).remove_all(None, with_volumes=True)
    assert engine.names() == before - {"old"}


def test_only_replicas_that_compose_created_from_this_directory_are_updated(engine, shop, project, composed):
    engine.add_container("web-1", composed)
    engine.add_container("web-run", composed, is_one_off=True)
    [note] = shop.check(project)
    assert note.endswith("will not remove: web-1")
    engine.add_container("web-elsewhere", {labels.DIRECTORY: "/blog"})
    engine.add_container("web-unknown")
    engine.add_container("web-dev", composed | labels_of("blog"))
    assert [container.name for container in shop.composed(project)] == ["web-1"]


def test_a_renamed_project_keeps_the_name_of_its_volumes(engine, shop, project):
    engine.add("volumes", "store_rows", OWN | {labels.PROJECT: "store"})
    assert shop.name_for(project) == "store"


@pytest.mark.parametrize(
    ("marks", "message"),
    [
        (labels_of("blog"), "(?s)shop in /blog.*ctl dev web --take-over /blog"),
        ({labels.DIRECTORY: "/blog"}, "shop in /blog: to start apart"),
    ],
)
def test_a_container_of_a_namesake_is_not_replaced(engine, shop, project, marks, message):
    engine.add_container("web", marks)
    with pytest.raises(CtlError, match=message):
        shop.check(project)


@pytest.mark.parametrize(
    ("name", "marks", "message"),
    [
        ("shop_rows", labels_of("shop", "other"), "in /shop: to start apart"),
        ("uploads", labels_of("blog"), "--take-over /blog$"),
        ("uploads", labels_of("blog", "other"), "change or omit its name$"),
    ],
)
def test_a_volume_of_another_project_is_not_used(engine, shop, project, name, marks, message):
    engine.add("volumes", name, marks)
    with pytest.raises(CtlError, match=message):
        shop.check(project)


def test_the_users_volume_is_used_with_a_note(engine, shop, project):
    engine.add("volumes", "shop_rows", OWN)
    engine.add("volumes", "uploads", None)
    [note] = shop.check(project)
    assert note.startswith("Using the existing volume uploads")


def test_an_anonymous_volume_is_reused_only_if_all_its_labels_match(engine, shop):
    for name in ("cache", "rows"):
        engine.add("volumes", name, OWN | {MOUNT: f"db:/{name}"})
    assert shop.anonymous_volume(OWN | {MOUNT: "db:/rows"}) == "rows"


def test_only_the_containers_of_dropped_services_are_removed(engine, shop):
    engine.add_container("web", OWN)
    engine.add_container("dropped", OWN)
    shop.remove_containers(None, kept=["web"])
    assert [*engine.containers] == ["web"]


def test_down_runs_hooks_and_names_the_containers_that_it_leaves(engine, shop, project, composed, monkeypatch, capsys):
    monkeypatch.setattr(containers, "execute", execute := MagicMock(return_value=0))
    engine.add_container("web-1", OWN, "running")
    engine.add_container("web-2", composed, "running")
    assert shop.remove_all(project, with_volumes=True)
    assert [call.args[1] for call in execute.mock_calls] == ["web-1"]
    assert [*engine.containers] == ["web-2"]
    assert "web-2 kept" in capsys.readouterr().err


@pytest.mark.parametrize("section", ["networks", "volumes"])
def test_down_finds_a_project_without_containers(engine, shop, section):
    engine.add(section, "own", OWN)
    assert shop.remove_all(None, with_volumes=True)
    assert [*engine.networks, *engine.volumes] == ["plain", "plain"]


@pytest.fixture
def cluster():
    cluster = MemoryCluster()
    cluster.add(Pod(metadata={"name": "pod", "labels": OWN}))
    cluster.add(PersistentVolumeClaim(metadata={"name": "claim", "labels": OWN}))
    return cluster


@pytest.fixture
def take_down(cluster, shop, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(down, "find_engine", lambda *_: shop)
    monkeypatch.setattr(down, "Images", MagicMock())
    monkeypatch.setattr(down, "remove_record", MagicMock())
    monkeypatch.setattr(down, "_wait_for_deletion", AsyncMock())
    objects = Objects(cluster, OWN[PROJECT], HERE)
    return lambda place, volumes: down.take_down(MagicMock(), objects, HERE, Selection(), volumes, place)


@pytest.mark.parametrize(
    ("run_on", "volumes", "left"),
    [
        ("", True, set()),
        ("", False, {"claim", "volume"}),
        (PODS, True, {"container", "volume"}),
        (ENGINE, True, {"pod", "claim"}),
    ],
)
def test_run_on_limits_down_to_one_copy_of_the_project(engine, cluster, take_down, run_on, volumes, left, capsys):
    engine.add_container("container", OWN)
    engine.add("volumes", "volume", OWN)
    take_down(run_on, volumes)
    assert engine.names() | cluster.names() == {"plain", *left}
    assert down._wait_for_deletion.called is ("pod" not in left)
    assert down.remove_record.called is ("claim" not in left)
    kept_images = down.Images().remove_pinned.call_args.args[0]
    assert kept_images == ({"web"} if "container" in left else set())
    assert "No objects" not in capsys.readouterr().err


def test_down_says_so_if_nothing_was_deployed(cluster, take_down, monkeypatch, capsys):
    monkeypatch.setattr(down, "find_engine", lambda *_: None)
    cluster.objects.clear()
    take_down("", False)
    assert "No objects were created" in capsys.readouterr().err
    assert down.remove_record.called
