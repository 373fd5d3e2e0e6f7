"""Which volumes ``ctl dev`` uses and deletes on the engine."""

import json

import pytest
from support.memory_engine import MemoryEngine

from knarr.ctl.dev.targets.engine.decisions import MOUNT, TRANSFER, has_only_packages, is_deleted_by_down
from knarr.ctl.dev.targets.engine.resources import LabeledUp, Resources
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.projects.compose.labels import IMAGE
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.origin import Origin


def deploy(engine, directory, namespace="default", volumes=("rows:/rows", "/data", "/node_modules"), **rows):
    directory.mkdir(exist_ok=True)
    services = {"db": {"image": "db", "volumes": [*volumes]}}
    (directory / "compose.yaml").write_text(json.dumps({"services": services, "volumes": {"rows": rows}}))
    resources = Resources(engine, Origin(directory, namespace))
    project = load(Options((), resources.name_for(load(Options(), directory, {}, print))), directory, {}, print)
    resources.check(project)
    steps = LabeledUp(resources, project, {})
    steps.create_resources()
    steps.create()
    resources.remove_old_packages("db")
    return resources


def uses(engine):
    return {name: volume["Labels"].get(MOUNT, name) for name, volume in engine.volumes.items()}


def test_the_labels_decide_which_volumes_are_deleted():
    data = {MOUNT: "db:/data"}
    packages = {MOUNT: "db:/node_modules", IMAGE: "one"}
    assert not any(is_deleted_by_down(labels, with_volumes=False) for labels in ({}, data, packages))
    assert is_deleted_by_down(data, with_volumes=True) and not is_deleted_by_down({TRANSFER: "a"}, with_volumes=True)
    assert has_only_packages(packages, "db") and not has_only_packages(packages, "d")
    assert not has_only_packages(data, "db")


def test_down_keeps_anonymous_volumes_and_only_volumes_deletes_them(tmp_path):
    resources = deploy(engine := MemoryEngine(), tmp_path / "shop")
    before = uses(engine)
    assert sorted(before.values()) == ["db:/data", "db:/node_modules", "shop_rows"]
    resources.remove_all(None, with_volumes=False)
    assert not engine.containers and uses(engine) == before
    resources.remove_all(None, with_volumes=True)
    assert not engine.volumes


def test_a_rebuild_renews_only_packages_even_if_no_container_uses_the_data(tmp_path):
    deploy(engine := MemoryEngine(), tmp_path / "shop")
    before = uses(engine)
    engine.image = "sha256:two"
    deploy(engine, tmp_path / "shop", volumes=["/node_modules"])
    assert [use for name, use in before.items() if name not in engine.volumes] == ["db:/node_modules"]


def test_an_explicit_name_shares_a_volume_with_another_directory_only_if_it_is_external(tmp_path):
    deploy(engine := MemoryEngine(), tmp_path / "shop", name="rows")
    deploy(engine, tmp_path / "shop", "second", name="rows").remove_all(None, with_volumes=True)
    with pytest.raises(CtlError, match=r"(?s)rows belongs to 'ctl dev' in .*/shop\. .*external.*--take-over"):
        deploy(engine, tmp_path / "blog", name="rows")
    deploy(engine, tmp_path / "blog", name="rows", external=True).remove_all(None, with_volumes=True)
    assert "rows" in engine.volumes


def test_a_transfer_covers_nothing_that_the_previous_owner_creates_later(tmp_path):
    first = deploy(engine := MemoryEngine(), tmp_path / "shop")
    second = Resources(engine, Origin(tmp_path, "default"))
    second.take_over(first.find_marks())
    engine.create(
        "/volumes/create", {"Name": "later", "Labels": Resources(engine, Origin(tmp_path / "shop", "default")).labels}
    )
    second.remove_all(None, with_volumes=True)
    assert [*engine.volumes] == ["later"] and not engine.containers


def test_missing_external_resources_are_named_with_their_commands_before_anything_is_created(tmp_path):
    model = {
        "services": {"db": {"image": "db", "volumes": ["rows:/rows"], "networks": ["edge"]}},
        "volumes": {"rows": {"external": True}, "unused": {"external": True}},
        "networks": {"edge": {"external": True, "name": "proxy"}},
    }
    (tmp_path / "compose.yaml").write_text(json.dumps(model))
    project = load(Options((), "shop"), tmp_path, {}, print)
    engine = MemoryEngine()
    resources = Resources(engine, Origin(tmp_path, "default"))
    with pytest.raises(CtlError) as error:
        resources.check(project)
    commands = str(error.value).split("\n  ")[1:]
    assert commands == ["ctl container network create proxy", "ctl container volume create rows"]

    engine.create("/networks/create", {"Name": "proxy", "Labels": {}})
    engine.create("/volumes/create", {"Name": "rows", "Labels": {}})
    assert resources.check(project) == []
