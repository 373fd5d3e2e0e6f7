"""``up`` deletes the data of a changed volume only with the user's consent."""

from types import SimpleNamespace
from unittest.mock import MagicMock

import pytest
from support.memory_engine import MemoryEngine

from knarr.ctl.docker.compose import creation
from knarr.ctl.docker.compose.creation import Creation
from knarr.ctl.docker.compose.stop_commands import _is_owned
from knarr.ctl.projects.compose.labels import LABEL, PROJECT
from knarr.ctl.projects.engine.resources import SETTINGS_HASH, Drift, find_drift
from knarr.ctl.projects.engine.up import Up

FILE = "{services: {db: {image: db, volumes: ['rows:/rows']}}, volumes: {rows: {driver_opts: {type: tmpfs}}}}"
OWN = {PROJECT: "shop", f"{LABEL}.volume": "rows"}
DESIRED = {"Name": "shop_rows", "DriverOpts": {"type": "tmpfs"}, "Labels": OWN | {SETTINGS_HASH: "new"}}
CREATORS = {"ctl": OWN | {SETTINGS_HASH: "old"}, "docker compose": OWN | {f"{LABEL}.config-hash": "old"}}


def engine_with(labels):
    engine = MemoryEngine()
    engine.volumes["shop_rows"] = {"Name": "shop_rows", "Labels": labels, "has data": True}
    return engine


@pytest.mark.parametrize(
    ("labels", "options", "drift"),
    [
        (DESIRED["Labels"], {}, Drift.NONE),
        (CREATORS["ctl"], {"type": "tmpfs"}, Drift.CHANGED),
        (CREATORS["docker compose"], {"type": "tmpfs"}, Drift.NONE),
        (CREATORS["docker compose"], {}, Drift.CHANGED),
        (OWN | {PROJECT: "blog"}, {}, Drift.FOREIGN),
        ({}, {"type": "tmpfs"}, Drift.NONE),
    ],
)
def test_only_a_volume_of_the_project_counts_as_changed(labels, options, drift):
    assert find_drift("volume", DESIRED, {"Name": "shop_rows", "Labels": labels, "Options": options}) is drift


@pytest.mark.parametrize("creator", [*CREATORS, "another project"])
@pytest.mark.parametrize(
    ("yes", "terminals", "reply", "agrees"),
    [
        (True, (), False, True),
        (False, (0, 1), True, True),
        (False, (0, 1), False, False),
        (False, (0,), True, False),
        (False, (1,), True, False),
    ],
)
def test_a_changed_volume_is_recreated_only_with_consent(project, monkeypatch, creator, yes, terminals, reply, agrees):
    monkeypatch.setattr(creation, "os", SimpleNamespace(isatty=lambda descriptor: descriptor in terminals))
    monkeypatch.setattr(creation, "confirm", lambda warning: reply)
    monkeypatch.setattr(creation, "ensure_images", lambda *_: None)
    monkeypatch.setattr(creation, "move_from_pods", lambda *_: None)
    engine = engine_with(CREATORS.get(creator, OWN | {PROJECT: "blog"}))
    Creation(yes=yes).create(MagicMock(client=engine, is_quiet=False, build_flags=[]), project(FILE))
    assert ("has data" not in engine.volumes["shop_rows"]) == (agrees and creator in CREATORS)


@pytest.mark.parametrize("creator", CREATORS)
def test_the_edit_loop_never_recreates_a_volume(project, creator):
    Up(engine := engine_with(CREATORS[creator]), project(FILE)).create_resources()
    assert "has data" in engine.volumes["shop_rows"]


@pytest.mark.parametrize(("declaration", "is_kept"), [("{}", False), ("{name: shop_rows, external: true}", True)])
def test_down_keeps_a_volume_that_has_become_external(project, declaration, is_kept):
    loaded = project(f"{{services: {{db: {{image: db, volumes: ['rows:/rows']}}}}, volumes: {{rows: {declaration}}}}}")
    assert _is_owned(loaded, "volumes", "shop_rows") is not is_kept


@pytest.mark.parametrize(
    ("settings", "existing"),
    [
        ({"Internal": True}, {}),
        ({"IPAM": {"Config": [{"Subnet": "10.1.0.0/24"}]}}, {"IPAM": {"Config": None}}),
        ({"Options": {"a": "1", "b": "2"}}, {"Options": {"a": "1"}}),
        ({"Options": {"a": "1"}}, {"Options": None}),
    ],
)
def test_a_network_differs_if_it_lacks_any_setting(settings, existing):
    desired = {"Labels": {PROJECT: "shop"}, **settings}
    assert find_drift("network", desired, existing) is Drift.FOREIGN
    assert find_drift("network", desired, settings) is Drift.NONE
