"""Projects in a directory that another machine changes: polling, the notes about it, and the project's identity."""

import os
import queue
import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest
from support.memory_cluster import MemoryCluster
from support.memory_engine import MemoryEngine
from support.shared_directory import shared_directory
from support.waiting import until

from knarr.ctl.dev.first_run.answers import Answers, path_of, read_answers, write_answers
from knarr.ctl.dev.targets.engine.resources import Resources
from knarr.ctl.dev.targets.pods.objects.objects import Objects
from knarr.ctl.dev.targets.takeover import settle_ownership
from knarr.ctl.lib.errors import CtlError
from knarr.ctl.local.state.errors import LocalClusterError
from knarr.ctl.local.state.layout import Layout
from knarr.ctl.local.state.owned_files import check_unused
from knarr.ctl.projects import fingerprints, origin
from knarr.ctl.projects.origin import Identity, Origin, format_annotation, identity_of, project_id, read_identity
from knarr.ctl.projects.ownership import Mark, Verdict, decide, plan_takeover
from knarr.ctl.projects.watch import polling, shared
from knarr.ctl.projects.watch.files import Watcher
from knarr.ctl.projects.watch.index import Index
from knarr.ctl.projects.watch.polling import Poller
from knarr.ctl.projects.watch.rules import FILES_WITH_OBJECTS, Rule, reload_rules
from knarr.ctl.testkit.keeper import Keeper
from knarr.ctl.testkit.options import Options
from knarr.linux import shared_directories
from knarr.linux.shared_directories import find_shared, is_shared_type, read_status

HERE = Origin(Path("/shop/api"), "default")
FULL = "a-b-c-d-e-f-g-h"


def write(directory, *names, text="", time_s=None):
    for name in names:
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
        if time_s:
            os.utime(directory / name, (time_s, time_s))


def poller_of(rule):
    return Poller(Index(rule).directories, rule.concerns)


@pytest.fixture(autouse=True)
def no_earlier_notes(monkeypatch):
    monkeypatch.setattr(shared, "_noted", set())


@pytest.fixture
def all_shared(monkeypatch):
    """Make every file system count as shared."""
    monkeypatch.setattr(shared_directories, "is_shared_type", lambda _: True)


def test_only_file_systems_that_others_can_change_are_shared():
    remote = ["virtiofs", "9p", "drvfs", "fuse", "fuse.sshfs", "fuse.vmhgfs-fuse", "vboxsf", "nfs4", "cifs", "smb3"]
    local = ["ext4", "btrfs", "tmpfs", "overlay", "fuseblk", "fusectl", "fuse.fuse-overlayfs", "nfsd"]
    assert [*filter(is_shared_type, remote + local)] == remote


def test_the_status_is_the_same_with_and_without_the_cache(tmp_path):
    write(tmp_path, "file", text="abc", time_s=1234.5)
    (tmp_path / "link").symlink_to("file")
    for path in map(str, (tmp_path, tmp_path / "file", tmp_path / "link")):
        assert read_status(path, bypasses_cache=True) == read_status(path, bypasses_cache=False)


def test_a_round_reports_exactly_the_changed_paths(tmp_path):
    write(tmp_path, "edited", "renamed", "deleted", "same", "old/a", "kind/a", "node_modules/a", "a.log", time_s=5)
    poller = poller_of(Rule("web", "sync", tmp_path, "/app", ignore=("node_modules", "*.log")))
    assert poller.poll() == set()
    write(tmp_path, "edited", "draft", "created", "new/a", "node_modules/b", "a.log", "b.log", text="2")
    (tmp_path / "draft").rename(tmp_path / "renamed")
    (tmp_path / "deleted").unlink()
    shutil.rmtree(tmp_path / "old")
    shutil.rmtree(tmp_path / "kind")
    write(tmp_path, "kind")
    expected = ["edited", "renamed", "deleted", "created", "new", "old", "old/a", "kind", "kind/a"]
    assert poller.poll() == {tmp_path / name for name in expected}
    assert poller.poll() == set()


def test_a_deletion_is_reported_again_once_the_kernel_has_forgotten_the_file(tmp_path, monkeypatch):
    write(tmp_path, "a")
    poller = poller_of(Rule("web", "sync", tmp_path, "/app"))
    cache = {str(tmp_path / "a"): read_status(str(tmp_path / "a"), False)}
    monkeypatch.setattr(polling, "read_status", lambda path, fresh: cache.get(path) or read_status(path, fresh))
    (tmp_path / "a").unlink()
    poller.poll()
    cache.clear()
    assert poller.poll() == {tmp_path / "a"}
    assert poller.poll() == set()


def test_files_and_directories_that_may_match_later_are_polled(tmp_path):
    write(tmp_path, "empty.yaml", time_s=5)
    manifests = poller_of(reload_rules([tmp_path / FILES_WITH_OBJECTS])[0])
    sources = poller_of(Rule("web", "sync", tmp_path, "/app", include=("**/*.py",)))
    write(tmp_path, "empty.yaml", "package/a.py", text="kind: Pod")
    assert tmp_path / "empty.yaml" in manifests.poll()
    assert sources.poll() == {tmp_path / "package"}


def test_a_round_has_a_bounded_cost_and_prefers_likely_changes(tmp_path, monkeypatch):
    for name, size in (("RECENT", 4), ("DIRECTORIES", 5), ("PATHS", 10)):
        monkeypatch.setattr(polling, f"{name}_PER_ROUND", size)
    write(tmp_path, *(f"{directory}/{number}" for directory in "abcd" for number in range(25)), "ignored/a", time_s=5)
    write(tmp_path, "d/newest", time_s=2**32)
    poller = poller_of(Rule("web", "sync", tmp_path, "/app", ignore=("ignored",)))
    read = []
    monkeypatch.setattr(polling, "read_status", lambda path, fresh: read.append(path) or read_status(path, fresh))
    assert poller.poll() == set() and len(read) <= 4 + 5 + 10

    write(tmp_path, "d/newest", "c/draft", text="2")
    (tmp_path / "c/draft").rename(tmp_path / "c/7")
    assert poller.poll() == {tmp_path / "d/newest", tmp_path / "c/7"}

    write(tmp_path, "d/9", text="2")
    rounds = round(poller.sweep_s / polling.INTERVAL_S)
    assert [path for _ in range(rounds) for path in poller.poll()] == [tmp_path / "d/9"]
    write(tmp_path, "d/9", text="33")
    assert poller.poll() == {tmp_path / "d/9"}
    assert not any("ignored" in Path(path).parts for path in read)


def test_mounts_of_a_shared_directory_are_noted_once(tmp_path, monkeypatch, capsys):
    volumes = {"web": {"type": "bind", "source": str(tmp_path)}, "db": {"type": "volume", "source": "rows"}}
    project = SimpleNamespace(services={name: {"volumes": [volume]} for name, volume in volumes.items()})
    monkeypatch.setattr(shared_directories, "is_shared_type", lambda _: False)
    shared.note_bind_mounts(project)
    assert capsys.readouterr().err == ""
    monkeypatch.setattr(shared_directories, "is_shared_type", lambda _: True)
    shared.note_bind_mounts(project)
    shared.note_bind_mounts(project)
    (line,) = capsys.readouterr().err.splitlines()
    assert "is mounted in web. " in line and "CHOKIDAR_USEPOLLING=true" in line


def test_host_paths_are_noted_too(tmp_path, all_shared, capsys):
    templates = [("web", {"spec": {"volumes": [{"hostPath": {"path": str(tmp_path)}}]}}), ("service", {})]
    shared.note_host_paths([*templates, ("db", {"spec": {"volumes": [{"emptyDir": {}}]}})])
    note = capsys.readouterr().err
    assert "is mounted in web. " in note and "develop.watch" not in note  # only Compose has that key


@pytest.mark.root
@pytest.mark.needs("bindfs")
def test_saves_on_the_host_are_noticed_in_the_shared_part_of_a_project(tmp_path, capsys):
    host = tmp_path / "host"
    project = tmp_path / "project"
    guest = project / "src"
    write(host, "a")
    write(project, "local")
    events = queue.SimpleQueue()
    watcher = Watcher(events.put)

    def wait_for(name, size):
        def has_arrived():
            changes = watcher.changes(events.get(timeout=60))
            return any(change.path == guest / name and (change.new and change.new.size) == size for change in changes)

        until(has_arrived, name)

    with shared_directory(host, guest):
        assert [*find_shared([project, guest, guest / "missing/too"])] == [guest, guest / "missing/too"]
        try:
            watcher.set_rules([Rule("web", "sync", project, "/app")])
            watcher.changes(events.get(timeout=60))  # the first scan
            for name, text in (("a", "1"), ("new/b", "1"), ("new/b", "22")):
                write(host, name, text=text)
                wait_for(name, len(text))
            (host / "a").unlink()
            wait_for("a", None)
        finally:
            watcher.close()
    assert capsys.readouterr().err.count(f"Polling for changes, because {guest} is a shared directory (fuse") == 1


def mark(path, identity):
    return Mark(project_id(Path(path), "default"), f"{identity}:{path}")


@pytest.mark.parametrize(
    ("found", "here", "there", "verdict"),
    [
        (mark("/shop/api", "7...a-b"), "8...b-c", "", "OURS"),  # a restart has changed the inode number
        (mark("/shop/api", f"7...{FULL}"), "8...h-i", "", "OURS"),
        (mark("/shop/api", "7...a-b"), "7...c-d", "", "OURS"),  # every file of a tiny project was edited
        (mark("/shop/api", "7..1.a"), "8..1.c", "", "OURS"),  # the birth time is the host's
        (mark("/shop/api", "7.."), "7...a", "", "OURS"),  # as earlier releases wrote it
        (mark("/shop/api", f"7...{FULL}"), "7", "", "OURS"),  # the directory cannot be listed
        (mark("/shop/api", "7.."), "8...a", "", "REPLACED"),
        (mark("/shop/api", "7.."), "8", "", "REPLACED"),
        (mark("/shop/api", "7..1"), "8..1", "", "REPLACED"),
        (mark("/shop/api", "7...a-b"), "8...c-d", "", "REPLACED"),
        (mark("/shop/api", f"7...{FULL}"), "7...i-j", "", "REPLACED"),  # a new clone has got the inode number
        (mark("/shop/api", "7..1.a"), "7..2.a", "", "REPLACED"),  # a copy that preserves times
        (mark("/old", "7...a"), "7...a", "", "NAMESAKE"),
        (mark("/old", "7...a"), "8...a", "", "NAMESAKE"),
        (mark("/old", "7..1.a"), "8..1.a", "", "NAMESAKE"),
        (mark("/old", "7..1.a"), "7..1.a", "", "MOVED"),
        (mark("/old", "7...a"), "7...b", "9...a", "FOREIGN"),  # this directory has got the other's number
        (mark("/old", f"7...{FULL}"), "7...i", "", "FOREIGN"),
        (mark("/old", "7...a"), "8...a", "9...a", "FOREIGN"),  # a copy beside the original
    ],
)
def test_a_shared_directory_is_recognized_by_its_fingerprints(found, here, there, verdict):
    identities = {found.directory: Identity(*there.split(".")), HERE.directory: Identity(*here.split("."))}
    assert decide(found, HERE, identities).verdict is Verdict[verdict]


def test_only_own_marks_without_a_valid_fingerprint_are_renewed():
    renewed = {mark("/shop/api", "7.."), mark("/shop/api", "7...x")}
    others = {mark("/shop/api", "8...a"), mark("/shop/api", "8...x"), mark("/blog", "7...x"), Mark(project_id(*HERE))}
    identities = {HERE.directory: Identity("7", "", "", "a-b"), Path("/blog"): Identity("9", "", "", "x")}
    assert plan_takeover(renewed | others, HERE, identities, None).adopted == renewed
    assert plan_takeover(renewed, HERE, {HERE.directory: Identity("7")}, None).adopted == set()


def test_the_annotation_of_a_local_directory_is_unchanged():
    assert format_annotation(Path("/a"), Identity("7", "b", "1")) == "7.b.1:/a"
    assert identity_of(format_annotation(Path("/a"), Identity("7", "", "", "a-b"))) == ("7", "", "", "a-b")


def test_fingerprints_survive_edits_but_not_a_new_clone(tmp_path):
    names = [f"file{number}" for number in range(20)]
    write(tmp_path / "a", *names, time_s=1000)
    write(tmp_path / "a", ".git/description", time_s=999)
    write(tmp_path / "clone", *names, ".git/description", time_s=2000)
    for directory in ("a", "clone"):
        write(tmp_path / directory, "reproducible", time_s=1)
    recorded = fingerprints.read_fingerprints(tmp_path / "a")
    write(tmp_path / "a", *names)
    assert fingerprints.overlap(recorded, fingerprints.read_fingerprints(tmp_path / "a"))
    assert fingerprints.conflict(recorded, fingerprints.read_fingerprints(tmp_path / "clone"))


def renumber(directory):
    """Give a directory another inode number, and keep everything that the host stores."""
    old = directory.rename(directory.with_name("old"))
    shutil.copytree(old, directory)


async def test_data_and_answers_of_an_earlier_release_survive_a_restart(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    monkeypatch.setattr(origin, "_read_birth", lambda _: "")
    monkeypatch.setattr(origin, "_read_generation", lambda _: "")
    here = Origin(tmp_path / "shop", "default")
    write(here.directory, "compose.yaml", time_s=1000)
    engine = MemoryEngine()
    engine.create("/volumes/create", {"Name": "rows", "Labels": Resources(engine, here).labels})
    write_answers(here.directory, Answers(variables={"PASSWORD": "secret"}))
    monkeypatch.setattr(shared_directories, "is_shared_type", lambda _: True)

    async def start():
        resources = Resources(engine, here)
        await settle_ownership(Objects(MemoryCluster(), project_id(*here), here), resources, here)
        return resources.owns(engine.volumes["rows"]["Labels"]) and read_answers(here.directory).variables

    assert await start() == {"PASSWORD": "secret"}
    before = read_identity(here.directory)
    renumber(here.directory)
    assert read_identity(here.directory).inode != before.inode
    assert await start() == {"PASSWORD": "secret"}
    assert len(engine.volumes) == 2 and capsys.readouterr().err == ""

    here.directory.rename(tmp_path / "away")
    write(here.directory, "compose.yaml")
    assert read_answers(here.directory) == Answers()
    with pytest.raises(CtlError, match="--take-over"):
        await start()


def test_only_a_new_state_directory_is_refused(tmp_path, all_shared, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    layout = Layout(tmp_path / "state")
    with pytest.raises(LocalClusterError, match=r"is a shared directory .* KNARR_STATE_DIR"):
        check_unused(layout)
    write(layout.state_dir, layout.settings.name)
    check_unused(layout)


def test_a_test_cluster_with_containers_is_refused_before_anything_is_created(tmp_path, all_shared, monkeypatch):
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    monkeypatch.setattr(Keeper, "_run", lambda *_: (tmp_path / "started").touch())
    keeper = Keeper(tmp_path / "test", os.getpid())
    with pytest.raises(CtlError, match="set TMPDIR"):
        keeper.start(Options(1, True, [], ""), tmp_path)
    assert [*tmp_path.iterdir()] == []
    keeper.start(Options(1, False, [], ""), tmp_path)
    assert (tmp_path / "started").exists()


@pytest.mark.parametrize(("variable", "base"), [("{}/state", "state"), ("relative", ".local/state")])
def test_answers_are_private_and_are_read_only_for_the_path_that_they_name(tmp_path, monkeypatch, variable, base):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_STATE_HOME", variable.format(tmp_path))
    (directory := tmp_path / "first").mkdir()
    write_answers(directory, given := Answers(variables={"PASSWORD": "a"}))
    [file] = (tmp_path / base).glob("knarr/projects/*")
    assert file.parent.stat().st_mode & 0o077 == 0
    inode = file.stat().st_ino
    assert read_answers(directory) == given and file.stat().st_ino == inode
    moved = directory.rename(tmp_path / "second")
    file.rename(path_of(moved))
    assert read_answers(moved) == Answers()
