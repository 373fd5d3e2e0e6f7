"""Volumes on disk, those of earlier versions too, and which of them a filter means."""

from pathlib import Path

import pytest

from ctl.container import flags
from ctl.container.errors import DaemonError
from ctl.container.spec import Mount, Spec
from ctl.container.volumes import ANONYMOUS, Volumes, matching, users_of
from ctl.errors import CtlError


def test_volumes_are_made_once_found_and_removed(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path / "volumes")
    assert volumes.all() == []
    (tmp_path / "volumes/old/_data").mkdir(parents=True)  # as earlier versions left them
    (tmp_path / f"volumes/{'ab' * 32}/_data").mkdir(parents=True)
    created = volumes.create("data", {"a": "b"})
    (created.place / "_data/file").write_text("kept")
    assert volumes.create("data", {"other": ""}) == volumes.get("data")
    assert volumes.get("data").labels == {"a": "b"} and (created.place / "_data/file").read_text() == "kept"
    nameless = volumes.create()
    assert [each.is_anonymous for each in volumes.all()].count(True) == 2 and ANONYMOUS in nameless.labels
    assert {"old", "data"} == {each.name for each in volumes.all() if not each.is_anonymous}
    document = volumes.get("old").document
    assert document["Labels"] is None and document["Mountpoint"] == str(tmp_path / "volumes/old/_data")
    (tmp_path / "volumes/d/_data").mkdir(parents=True)  # a name that docker refuses, and earlier versions took
    assert volumes.create("d") == volumes.get("d") and flags.parse_volume("d:/d", tmp_path).name == "d"
    volumes.remove("data")
    volumes.remove("nosuch")
    with pytest.raises(DaemonError, match="get data: no such volume"):
        volumes.get("data")


@pytest.mark.parametrize("name", ["a b", "../up", ".", "-a", "x/y"])
def test_an_invalid_name_is_refused_and_reaches_nothing(tmp_path: Path, name: str) -> None:
    volumes = Volumes(tmp_path / "volumes")
    (tmp_path / "up/_data").mkdir(parents=True)
    with pytest.raises(DaemonError):
        volumes.create(name)
    with pytest.raises(DaemonError):
        volumes.get(name)
    volumes.remove(name)
    assert (tmp_path / "up/_data").is_dir()


def test_filters(tmp_path: Path) -> None:
    volumes = Volumes(tmp_path)
    volumes.create("data", {"a": "b", "c": ""})
    volumes.create("logs", {"a": "x"})

    def names(**filters: list[str]) -> list[str]:
        return [volume.name for volume in matching(volumes.all(), filters, {"logs"})]

    assert names(label=["a"]) == ["data", "logs"] and names(label=["a=b", "c"]) == ["data"]
    assert names(name=["dat", "og"]) == ["data", "logs"] and names(driver=["nfs"]) == []
    assert names(dangling=["true"]) == ["data"] and names(dangling=["0"]) == ["logs"]
    assert names(**{"label!": ["c"]}) == ["logs"]
    with pytest.raises(DaemonError, match="dangling=x"):
        names(dangling=["x"])


def test_the_users_of_a_volume_are_the_containers_that_mount_it() -> None:
    specs = [
        Spec(id="1", mounts=[Mount("volume", "/a", name="data")]),
        Spec(id="2", mounts=[Mount("bind", "/a", "/b")]),
    ]
    assert users_of("data", specs) == ["1"] and users_of("", specs) == []


def test_options_of_volumes_in_flags() -> None:
    place = Path("/v")
    assert flags.parse_volume("data:/d:ro,nocopy", place).nocopy
    mount = flags.parse_mount(
        "src=data,dst=/d,volume-nocopy,volume-label=a=b,volume-label=c,volume-driver=local", place
    )
    labels = {"a": "b", "c": ""}
    assert mount == Mount("volume", "/d", "/v/data/_data", name="data", nocopy=True, labels=labels, is_kept=True)
    for text in ("src=a1", "dst=/d,ro=maybe", "type=bind,src=/,dst=/d,volume-nocopy", "dst=/d,volume-driver=nfs"):
        with pytest.raises(CtlError):
            flags.parse_mount(text, place)
    with pytest.raises(CtlError, match="nocopy is for volumes"):
        flags.parse_volume("/a:/b:nocopy", place)
