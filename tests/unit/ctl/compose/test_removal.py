"""What ``ctl compose down`` and ``rm`` remove from the engine."""

from unittest.mock import MagicMock

import pytest
from support.engine_resources import FilledEngine

from knarr.ctl.docker.compose import group, stop_commands
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.main import run
from knarr.ctl.projects.compose.labels import PROJECT

FILE = """
name: shop
services:
  web: {build: ., depends_on: [db], volumes: ['files:/files', 'shared:/shared']}
  db: {image: postgres, volumes: ['rows:/rows'], networks: [back]}
volumes: {files: {}, rows: {}, shared: {external: true}}
networks: {back: {}}
"""
USUAL = "web db shop_default shop_back"


@pytest.fixture
def engine(tmp_path, monkeypatch):
    (tmp_path / "compose.yaml").write_text(FILE)
    engine = FilledEngine()
    engine.images = dict.fromkeys(["shop-web", "postgres"])
    engine.add_container("web", state="running", image="shop-web")
    engine.add_container("web-run", is_one_off=True, image="shop-web")
    engine.add_container("db", image="postgres")
    engine.add_container("orphan")
    engine.add_container("web-of-blog", {PROJECT: "blog"})
    for name in ("db", "orphan"):
        anonymous = f"of-{name}".ljust(64, "0")
        engine.add("volumes", anonymous, {})
        engine.containers[name]["Mounts"].append({"Name": anonymous})
    for section, names in {"volumes": "shop_files shop_rows shared", "networks": "shop_default shop_back"}.items():
        engine.add(section, f"blog_{section}", {PROJECT: "blog"})
        for name in names.split():
            engine.add(section, name, {PROJECT: "shop"})
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(group, "connect", lambda _: engine)
    monkeypatch.setattr("signal.signal", lambda *_: None)
    return engine


def removed_by(engine, line):
    before = engine.names()
    run(["compose", *line.split()])
    return {name.rstrip("0") for name in before - engine.names()}


@pytest.mark.parametrize(
    ("line", "removed"),
    [
        ("down", USUAL),
        ("down -v", f"{USUAL} shop_files shop_rows of-db"),
        ("down -v --remove-orphans", f"{USUAL} shop_files shop_rows of-db web-run orphan"),
        ("down -v web", "web shop_default shop_files"),
        ("down --remove-orphans web", "web shop_default web-run orphan"),
        ("down --rmi local", f"{USUAL} shop-web"),
        ("down --rmi all", f"{USUAL} shop-web postgres"),
        # Without the file, only the labels tell what belongs to the project.
        ("-p shop down --remove-orphans --rmi local", f"{USUAL} web-run orphan shop-web"),
        ("-p blog down -v", "web-of-blog blog_networks blog_volumes"),
        ("-p blog down -v web", "web-of-blog blog_networks"),
        ("rm -f", "db"),
        ("rm -f -v", "db of-db"),
        ("rm -f -s web", "web"),
    ],
)
def test_only_what_the_flags_select_is_removed(engine, line, removed):
    assert removed_by(engine, line) == set(removed.split())


def test_images_are_removed_also_after_their_containers_are_gone(engine):
    removed_by(engine, "down --remove-orphans --timeout 3")
    assert engine.stopped == {"web": 3}
    assert removed_by(engine, "down --rmi local") == {"shop-web"}


@pytest.mark.parametrize("agrees", [False, True])
def test_rm_asks_first_if_there_is_something_to_remove(engine, monkeypatch, agrees):
    questions = []
    monkeypatch.setattr(stop_commands, "confirm", lambda text: questions.append(text) or agrees)
    assert removed_by(engine, "rm web") == set()
    assert removed_by(engine, "rm") == ({"db"} if agrees else set())
    assert questions == ["This will remove db."]


@pytest.fixture
def pods(engine, monkeypatch):
    """The project also runs on pods."""
    pods = MagicMock(**{"refuse.side_effect": CtlError("runs on pods")})
    monkeypatch.setattr(group.Session, "locate", lambda session, _: setattr(session, "pods", pods) or pods)
    return pods


@pytest.mark.parametrize(("flags", "deletes_data"), [("", False), ("-v", True)])
def test_down_on_pods_leaves_the_copy_on_the_engine_alone(engine, pods, flags, deletes_data):
    assert removed_by(engine, f"down {flags}") == set()
    assert pods.down.call_args.args[2] is deletes_data


@pytest.mark.parametrize("line", ["rm -f -v", "down --rmi all"])
def test_removing_containers_or_images_is_refused_on_pods(engine, pods, line):
    with pytest.raises(CtlError, match="runs on pods"):
        removed_by(engine, line)
    pods.down.assert_not_called()
