"""``ctl up --registry-port``: which port the registry borrows, and which ones are refused."""

from dataclasses import replace
from pathlib import Path

import pytest

from knarr.ctl.local.state import components, reservations
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.resolution import check, resolve_settings
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings

PLAIN = Settings("node-1", "192.0.2.7")


@pytest.mark.parametrize(
    ("changes", "own", "borrowed"),
    [
        ({}, 10262, 5000),
        ({"port_offset": 300}, 10562, 5300),
        ({"port_offset": 300, "registry_port": 5005}, 10562, 5005),
        ({"registry_port": 0}, 10262, 0),
        ({"has_node": False}, 5000, 0),
        ({"has_node": False, "registry_port": 0}, 10262, 0),
    ],
)
def test_the_registry_binds_only_its_own_port(tmp_path: Path, changes: dict, own: int, borrowed: int) -> None:
    cluster = LocalCluster(Layout(tmp_path), check(replace(PLAIN, **changes)))
    registry = components.registry(cluster)
    assert registry.listens == [f"127.0.0.1:{own}"]
    assert f"--borrowed-port={borrowed}" in registry.argv
    flags = [flag for flag in components.proxy(cluster).argv if flag.startswith("--borrow-port")]
    assert flags == ([f"--borrow-port={borrowed}={own}"] if borrowed else [])


@pytest.mark.parametrize(("port", "error"), [(80, "out of range"), (65536, "out of range"), (2379, "of the store")])
def test_a_port_that_cannot_be_borrowed_is_refused(port: int, error: str) -> None:
    with pytest.raises(LocalClusterError, match=error):
        check(replace(PLAIN, registry_port=port))


def test_two_running_clusters_cannot_borrow_one_port(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reservations, "TABLE", tmp_path / "networks")
    monkeypatch.setattr("knarr.ctl.local.state.resolution.may_isolate", lambda: True)
    first = Layout(tmp_path / "first")
    first.run.mkdir(parents=True)
    write_settings(first, PLAIN)
    reservations.reserve(PLAIN.bridge, first.settings)
    second = Layout(tmp_path / "second")
    with pytest.raises(LocalClusterError, match="port 5000 leads to the registry of the cluster in"):
        resolve_settings(second, port_offset=300, registry_port=5000)
    first.run.rmdir()
    assert resolve_settings(second, port_offset=300, registry_port=5000).borrowed_port == 5000
