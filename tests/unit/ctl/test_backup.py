"""The files that ``ctl backup restore`` accepts, and its errors for all others."""

import io
import json
import os
import tarfile
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import pytest

from ctl.admin.backup import FORMAT, settings_of, unpack
from ctl.local.state.errors import LabError
from ctl.local.state.nodes import nodes
from ctl.local.state.settings import own_address

METADATA = {
    "format": FORMAT,
    "version": "1.0",
    "made": "today",
    "settings": {"node_name": "a", "network": 3, "rest": True},
}


PARTS = ("pki/ca.crt", "pki/ca.key", "store")


def archive(path: Path, metadata: Any, name: str = "backup.json", parts: Sequence[str] = PARTS) -> Path:
    with tarfile.open(path, "w") as target:
        for member, content in ((name, json.dumps(metadata).encode()), *((part, b"") for part in parts)):
            entry = tarfile.TarInfo(member)
            entry.size = len(content)
            target.addfile(entry, io.BytesIO(content))
    return path


def test_a_restored_cluster_keeps_its_networks_and_the_addresses_of_its_nodes(tmp_path: Path) -> None:
    (tmp_path / "scratch").mkdir()
    settings = settings_of(unpack(archive(tmp_path / "b", METADATA), tmp_path / "scratch"), "192.0.2.9", 300)
    assert (settings.node_name, settings.network, settings.node_ip) == ("a", 3, "192.0.2.9")
    assert settings.members == "a=https://192.0.2.9:2680" and settings.is_founding_host
    assert nodes(settings)[0].pod_cidr == ""


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (lambda path: None, "there is no file"),
        (lambda path: path.write_text("hello"), "is not a backup, or is damaged"),
        (lambda path: archive(path, METADATA, "other.json"), "is not a backup"),
        (lambda path: archive(path, {"format": "x"}), "is not a backup, or is damaged"),
        (lambda path: archive(path, {**METADATA, "format": FORMAT + 1}), "was created by knarr 1.0, which is newer"),
        (lambda path: archive(path, METADATA, "../outside"), "is not a backup, or is damaged"),
        (lambda path: archive(path, METADATA, parts=PARTS[1:]), "is a damaged backup, without pki/ca.crt"),
        (lambda path: os.truncate(archive(path, METADATA), 900), "is not a backup, or is damaged"),
        (lambda path: path.mkdir(), "cannot read .*: Is a directory"),
    ],
)
def test_a_file_that_is_not_a_backup_is_rejected(tmp_path: Path, make: Any, why: str) -> None:
    (tmp_path / "scratch").mkdir()
    make(tmp_path / "b")
    with pytest.raises(LabError, match=why):
        unpack(tmp_path / "b", tmp_path / "scratch")
    assert not (tmp_path / "outside").exists()


@pytest.mark.parametrize(
    "kept", [{"network": 1}, {"node_name": "a", "network": "x", "rest": True}, [], {"node_name": 1, "rest": True}]
)
def test_malformed_settings_are_reported(kept: Any) -> None:
    with pytest.raises(LabError, match="the backup's settings cannot be read"):
        settings_of({"settings": kept}, "192.0.2.9", 0)


@pytest.mark.parametrize("address", ["abc", "192.0.2.9", ""])
def test_an_address_of_another_host_is_rejected(address: str) -> None:
    with pytest.raises(ValueError, match=r"is not an address of this host|does not appear"):
        own_address(address)
