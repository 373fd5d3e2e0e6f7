"""``ctl up --mirror``: the flags of the local registry and the registries file of the runtime."""

import tomllib
from pathlib import Path

import pytest

from knarr.ctl.local.state import components, mirror
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings

PLAIN = Settings("node-1", "192.0.2.7", port_offset=100)
MIRRORING = Settings("node-1", "192.0.2.7", port_offset=100, mirror="docker.io")


@pytest.mark.parametrize(
    ("given", "name", "url"),
    [
        ("docker.io", "docker.io", "https://registry-1.docker.io"),
        ("registry.k8s.io", "registry.k8s.io", "https://registry.k8s.io"),
        ("http://lab.test:5000", "lab.test:5000", "http://lab.test:5000"),
    ],
)
def test_a_registry_is_specified_by_name_or_url(given: str, name: str, url: str) -> None:
    assert (mirror.name_of(given), mirror.url_of(given)) == (name, url)


def test_the_local_registry_mirrors_and_the_runtime_tries_it_first(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    argv = components.registry(LocalCluster(layout, MIRRORING)).argv
    assert argv[-2:] == ["--mirror=https://registry-1.docker.io", f"--registries={layout.registries}"]
    mirror.write_registries(LocalCluster(layout, MIRRORING))
    assert tomllib.loads(layout.registries.read_text()) == {"docker.io": {"mirrors": ["http://127.0.0.1:10362"]}}
    mirror.write_registries(LocalCluster(layout, MIRRORING))  # and again


def test_without_a_mirror_nothing_changes(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    assert not [flag for flag in components.registry(LocalCluster(layout, PLAIN)).argv if flag.startswith("--mirror")]
    mirror.write_registries(LocalCluster(layout, PLAIN))
    assert tomllib.loads(layout.registries.read_text()) == {}
    mirror.write_registries(LocalCluster(layout, MIRRORING))  # an unedited file may be overwritten
    assert "docker.io" in tomllib.loads(layout.registries.read_text())


def test_an_edited_file_is_preserved_and_a_missing_mirror_is_reported(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    layout.registries.write_text('["lab.test"]\ninsecure = true\n')
    with pytest.raises(
        LocalClusterError, match=r'add this to it\n\["docker.io"\]\nmirrors = \["http://127.0.0.1:10362"\]'
    ):
        mirror.write_registries(LocalCluster(layout, MIRRORING))
    assert layout.registries.read_text() == '["lab.test"]\ninsecure = true\n'
    layout.registries.write_text('["docker.io"]\r\nmirrors = ["http://127.0.0.1:10362/"]\r\n', encoding="utf-16")
    mirror.write_registries(LocalCluster(layout, MIRRORING))
    layout.registries.write_text('[docker.io]\nmirrors = ["http://127.0.0.1:5100"]\n')
    mirror.write_registries(LocalCluster(layout, MIRRORING))
    layout.registries.write_text("[")
    with pytest.raises(LocalClusterError, match="is not a valid registries file"):
        mirror.write_registries(LocalCluster(layout, MIRRORING))


def test_the_table_of_an_earlier_release_moves_to_the_registrys_own_port(tmp_path: Path) -> None:
    layout = Layout(tmp_path)
    text = mirror.TEMPLATE + '\n["docker.io"]\nmirrors = ["http://127.0.0.1:5100"]\nusername = "me"\n'
    layout.registries.write_text(text)
    mirror.write_registries(LocalCluster(layout, MIRRORING))
    assert layout.registries.read_text() == text.replace("5100", "10362")
