"""If a file, an image or a node cannot be used, nothing else silently takes its place."""

import ctypes
import io
import os
from pathlib import Path

import pytest

from knarr.ctl.client.context import Context
from knarr.ctl.dev.project.application import Selection, load_application
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.settings import Settings
from knarr.ctl.local.state.settings_file import write_settings
from knarr.ctl.projects.build.base_images import _download
from knarr.ctl.projects.build.named_contexts import is_image
from knarr.ctl.projects.compose.loader import Options, load
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.files import EVERYTHING
from knarr.ctl.projects.watch.images import Images
from knarr.ctl.projects.watch.index import Index
from knarr.ctl.projects.watch.rules import Rule

COMPOSE = "services: {web: {image: web}}"
MANIFEST = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: a}"


@pytest.fixture(autouse=True)
def in_project(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    warn.cache_clear()


@pytest.fixture
def without_capabilities():
    """Make file permissions apply to root too, in this thread."""
    libc = ctypes.CDLL(None)
    header = (ctypes.c_uint32 * 2)(0x20080522, 0)
    sets = (ctypes.c_uint32 * 6)()
    assert libc.capget(header, sets) == 0
    effective, sets[0] = sets[0], 0
    assert libc.capset(header, sets) == 0
    yield
    sets[0] = effective
    assert libc.capset(header, sets) == 0


@pytest.mark.parametrize("name", ["compose.yaml", "compose.override.yaml"])
def test_a_broken_link_to_a_compose_file_is_an_error(tmp_path, name):
    Path("compose.yaml").write_text(COMPOSE)
    (child := tmp_path / "child").mkdir()
    (child / "a.yaml").write_text(MANIFEST)
    (child / name).symlink_to("missing")
    if "override" in name:
        (child / "compose.yaml").write_text(COMPOSE)
    with pytest.raises(CtlError, match=f"child/{name} is a broken symbolic link"):
        load(Options(), child, {}, print)
    with pytest.raises(CtlError, match=f"child/{name} is a broken symbolic link"):
        load_application(Selection(), child, set())


@pytest.mark.parametrize(
    ("name", "create", "count"),
    [
        (".env", lambda path: path.symlink_to("missing"), 1),
        (".env", os.mkfifo, 1),
        (".env", Path.mkdir, 0),  # a virtual environment
        ("docker-compose.yml", Path.touch, 1),
        ("docker-compose.yml", lambda path: path.symlink_to("compose.yaml"), 0),
    ],
)
def test_a_file_of_a_project_that_is_not_read_is_named(tmp_path, name, create, count):
    Path("compose.yaml").write_text(COMPOSE)
    create(tmp_path / name)
    load(Options(), tmp_path, {}, (warnings := []).append)
    assert [f"{name} is ignored" in text for text in warnings] == [True] * count


def test_an_unreadable_manifest_does_not_count_as_removed(tmp_path, without_capabilities):
    for name in "ab":
        Path(f"{name}.yaml").write_text(MANIFEST.replace("name: a", f"name: {name}"))
    Path("b.yaml").chmod(0)
    with pytest.raises(CtlError, match=r"cannot read .*b\.yaml"):
        load_application(Selection(), tmp_path, set())


@pytest.mark.parametrize("mode", [0, 0o400])
def test_the_files_of_an_unreadable_directory_do_not_count_as_deleted(tmp_path, without_capabilities, capsys, mode):
    (file := tmp_path / "src/deep/a").parent.mkdir(parents=True)
    file.touch()
    index = Index(Rule("web", "sync", tmp_path, "/app"))
    Path("src").chmod(mode)
    changes = index.update(tmp_path / "src") + index.update(EVERYTHING)
    Path("src").chmod(0o700)
    assert not changes and f"cannot read {tmp_path}/src" in capsys.readouterr().err
    file.unlink()
    assert [(change.path, change.new) for change in index.update(tmp_path / "src")] == [(file, None)]


def test_an_unreachable_runtime_does_not_mean_that_an_image_is_missing(tmp_path, monkeypatch):
    monkeypatch.setenv("CONTAINER_RUNTIME_ENDPOINT", f"unix://{tmp_path}/cri.sock")
    with pytest.raises(CtlError, match="cannot connect to a container runtime"):
        Images(Context()).find("web")


@pytest.mark.parametrize(("source", "warns"), [("assets", True), ("assets:1", False), ("docker-image://assets", False)])
def test_a_build_context_that_may_be_a_missing_directory_is_named(capsys, source, warns):
    assert is_image(source)
    assert ("there is no directory assets" in capsys.readouterr().err) == warns


async def test_a_failed_search_for_a_base_image_is_reported(tmp_path, capsys):
    write_settings(Layout(tmp_path), Settings(node_name="a", node_ip="127.0.0.1"))
    assert await _download(Layout(tmp_path), "base:1", io.BytesIO()) == ""  # it has no certificates
    assert "cannot look for base:1 on other nodes" in capsys.readouterr().err
