"""File sync to a pod, whose commands run on the host with the real sh and tar."""

import asyncio
import shutil
import subprocess
from unittest.mock import MagicMock

import pytest

from knarr.ctl.dev.targets.pods.sync import Replica, Syncer
from knarr.ctl.dev.targets.pods.templates import Slot
from knarr.ctl.dev.targets.pods.tracker import ExecResult, Pods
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
        replica = Replica(Pod(), Slot("web", "web", (), ()), "id")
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


def test_a_link_that_appears_between_two_saves_is_not_followed(project, tmp_path, capsys):
    project.save("first")
    shutil.rmtree(project.target / DIRECTORY)
    (tmp_path / "elsewhere").mkdir()
    (project.target / DIRECTORY).symlink_to(tmp_path / "elsewhere")
    project.save("the second")
    assert not any((tmp_path / "elsewhere").iterdir())
    assert "is not synced, because it is a symbolic link" in capsys.readouterr().err


def test_a_name_that_the_exec_api_cannot_carry_is_a_failed_command():
    name = b"caf\xe9".decode(errors="surrogateescape")
    result = Pods.execute(MagicMock(_run=asyncio.run), Pod(), "web", ["rm", name])
    assert result.exit_code and "not valid UTF-8" in result.output
