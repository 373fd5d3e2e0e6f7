"""File sync to a pod, whose commands run on the host with the real sh and tar."""

import asyncio
import shutil
import subprocess
from unittest.mock import MagicMock

import pytest

from knarr.ctl.dev.targets.pods.sync import Replica, Syncer
from knarr.ctl.dev.targets.pods.templates import Slot
from knarr.ctl.dev.targets.pods.tracker import ExecResult, Pods
from knarr.ctl.projects.progress import warn
from knarr.ctl.projects.watch.index import Index
from knarr.ctl.projects.watch.overlay import Overlay
from knarr.ctl.projects.watch.rules import Rule
from knarr.protos.k8s.core_v1_pb2 import Pod

DIRECTORY = "it's $(a) *"


class Project:
    """A directory that is synced to a container. The directory ``target`` takes the place of the container."""

    def __init__(self, path):
        self.source = path / "source"
        self.target = path / "target"
        for root in (self.source, self.target):
            (root / DIRECTORY).mkdir(parents=True)
        self.programs = []
        self.has_shell = True
        self.mounts = ()
        self._index = Index(Rule("web", "sync", self.source, str(self.target)))
        self._overlay = Overlay()
        self._syncer = Syncer(self)
        self._sync()

    def execute(self, pod, container, command, stdin=None):
        self.programs.append(command[0])
        if command[0] == "sh" and not self.has_shell:
            return ExecResult(127, "no such program in $PATH: sh")
        result = subprocess.run(command, input=stdin, stdout=subprocess.PIPE, stderr=subprocess.STDOUT)
        return ExecResult(result.returncode, result.stdout.decode())

    def save(self, text):
        (self.source / DIRECTORY / "page").write_text(text)
        self._sync()

    def _sync(self):
        for change in self._index.update(self.source):
            self._overlay.add(change)
        replica = Replica(Pod(), Slot("web", "web", self.mounts, ()), "id")
        assert self._syncer.update([replica], self._overlay, {}, []) == ""


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_each_save_needs_one_command(project):
    for count, text in enumerate(["first", "the second"], 1):
        project.save(text)
        assert (project.target / DIRECTORY / "page").read_text() == text
        assert len(project.programs) == count


def test_a_container_without_a_shell_receives_the_file(project):
    project.has_shell = False
    project.save("first")
    assert (project.target / DIRECTORY / "page").read_text() == "first"


def test_a_directory_that_the_container_removed_gets_its_mode_again(project):
    (project.source / DIRECTORY).chmod(0o710)
    project.save("first")
    shutil.rmtree(project.target / DIRECTORY)
    project.save("the second")
    assert (project.target / DIRECTORY / "page").read_text() == "the second"
    assert (project.target / DIRECTORY).stat().st_mode & 0o777 == 0o710


def link_to(project, directory):
    """Replace the container's directory with a link."""
    warn.cache_clear()
    shutil.rmtree(project.target / DIRECTORY)
    directory.mkdir(exist_ok=True)
    (project.target / DIRECTORY).symlink_to(directory)


def test_files_are_written_and_deleted_behind_a_link_which_stays(project, tmp_path):
    link_to(project, tmp_path / "shared")
    project.save("first")
    assert (tmp_path / "shared/page").read_text() == "first"
    shutil.rmtree(project.source / DIRECTORY)
    project._sync()
    assert (project.target / DIRECTORY).is_symlink()
    assert list((tmp_path / "shared").iterdir()) == []


@pytest.mark.parametrize("mount", ["volume", "link to the volume", "volume/page"])
def test_a_link_into_a_volume_is_not_followed_even_if_it_appears_between_two_saves(project, tmp_path, capsys, mount):
    project.mounts = (str(tmp_path / mount),)
    project.save("first")
    link_to(project, tmp_path / "volume")
    (tmp_path / "link to the volume").symlink_to("volume")
    (tmp_path / "volume/page").write_text("data")
    project.save("the second")
    shutil.rmtree(project.source / DIRECTORY)
    project._sync()
    assert (tmp_path / "volume/page").read_text() == "data"
    assert "is not synced, because it is a symbolic link" in capsys.readouterr().err


def test_a_link_into_a_volume_is_found_behind_another_link(project, tmp_path):
    project.mounts = (str(tmp_path / "volume"),)
    link_to(project, tmp_path / "shared")
    (tmp_path / "volume").mkdir()
    (tmp_path / "shared/inner").symlink_to("../volume")
    (project.source / DIRECTORY / "inner").mkdir()
    (project.source / DIRECTORY / "inner/page").touch()
    project.save("first")
    assert (tmp_path / "shared/page").exists()
    assert list((tmp_path / "volume").iterdir()) == []


def test_a_name_that_the_exec_api_cannot_carry_is_a_failed_command():
    name = b"caf\xe9".decode(errors="surrogateescape")
    result = Pods.execute(MagicMock(_run=asyncio.run), Pod(), "web", ["rm", name])
    assert result.exit_code and "not valid UTF-8" in result.output
