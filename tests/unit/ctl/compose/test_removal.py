"""What ``ctl compose down`` and ``rm`` remove from the engine."""

import pytest
from support.engine_resources import FilledEngine

from knarr.ctl.docker.compose import group, stop_commands
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.main import run
from knarr.ctl.projects.compose.labels import PROJECT
from knarr.ctl.projects.markers import MOVED_CLAIM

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


@pytest.mark.parametrize("line", ["down -v", "rm -f -v"])
def test_run_on_pods_deletes_nothing_and_does_not_advise_dropping_the_flag(engine, line):
    before = engine.names()
    with pytest.raises(CtlError, match=r"(?s)nothing was deleted.*ctl compose convert") as raised:
        run(["compose", "--run-on", "pods", *line.split()])
    assert engine.names() == before and "--run-on" not in str(raised.value)


@pytest.mark.parametrize(("line", "is_removed"), [("down", False), ("down -v", True), ("down -v web", False)])
def test_a_moved_anonymous_volume_is_removed_with_the_volumes_of_its_service(engine, line, is_removed):
    engine.add("volumes", "moved", {PROJECT: "shop", MOVED_CLAIM: "db-data-123456"})
    engine.containers["db"]["Mounts"].append({"Name": "moved"})
    assert ("moved" in removed_by(engine, line)) == is_removed
