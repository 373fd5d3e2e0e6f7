"""A layer that two processes unpack equals the one that a single process unpacks, however they are scheduled."""

import errno
import os
import random
import select
import signal
import tarfile
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest
from support.random_trees import describe_tree

from knarr.cri_runtime.images import worker
from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.layers import whiteouts
from knarr.cri_runtime.images.layers.unpack import Usage, unpack
from knarr.trees import parallel
from knarr.trees.copy import copy_tree
from knarr.trees.entry import DIRECTORY, FILE, HARD_LINK, SYMLINK, Entry
from knarr.trees.helper import Helper
from knarr.trees.keep import Keep
from knarr.trees.unpack import Unpacker

pytestmark = pytest.mark.root


class LateHelper:
    """Takes each batch, and creates its files at the last possible moment."""

    def __init__(self, tree, is_volume):
        self.unpacker = Unpacker(tree, Keep(needs_owners=True))
        self.files = []

    def offer(self, batch):
        self.files += batch
        return True

    def wait(self):
        files, self.files = self.files, []
        try:
            for rel, entry in files:
                self.unpacker.create_file(entry, rel)
        except OSError:
            return files
        return []

    def close(self):
        pass


@pytest.fixture(autouse=True)
def small_batches(monkeypatch):
    monkeypatch.setattr(parallel, "_has_two_cpus", lambda: True)
    monkeypatch.setattr(parallel, "FILES_BEFORE_HELPER", 1)
    monkeypatch.setattr(parallel, "_BATCH_FILES", 2)
    monkeypatch.setattr(whiteouts, "_PENDING_MAX", 0)


@pytest.fixture
def helpers(monkeypatch):
    """The real helpers that were started. Each is ready before the unpacker goes on, and so gets the next batches."""
    started = []

    def start(tree, is_volume):
        started.append(helper := Helper(tree, is_volume))
        select.select([helper._socket], [], [])
        return helper

    monkeypatch.setattr(parallel, "Helper", start)
    yield started
    assert not any(helper._process.alive() for helper in started)


def random_entries(rng):
    """Few names, in nearly sorted order, so that entries often replace, contain or refer to earlier ones."""
    last_names = rng.choice(["abc", "abcxyzxyz"])  # with names that are never parents, more layers are valid

    def path():
        parents = rng.choices("abc", k=rng.choice([0, 1, 1, 2]))
        return "/".join([*parents, rng.choice(last_names)])

    entries = [Entry("0")]
    for name in sorted((path() for _ in range(9)), key=lambda name: name if rng.random() < 0.8 else path()):
        kind = rng.choice([FILE] * 5 + [DIRECTORY, SYMLINK, HARD_LINK, "whiteout"])
        entry = Entry(
            name, kind, rng.choice([0o644, 0o500, 0o4755]), rng.choice([0, 5]), mtime_ns=rng.randrange(10**18)
        )
        if kind == "whiteout":
            entry = Entry(str(Path(name).with_name(f".wh.{Path(name).name}")))
        elif kind == FILE:
            entry.content = [rng.randbytes(3)]
            entry.size = 3
        elif kind != DIRECTORY:
            entry.linkname = rng.choice([path(), rng.choice(entries).name])
        entries.append(entry)
    return entries


def outcome(entries, target, lowers=()):
    target.mkdir()
    try:
        usage = unpack(map(replace, entries), target, lowers)
    except (UnsafeLayer, OSError) as err:
        return str(err).replace(str(target), "")
    # A directory without an entry has the current time.
    tree = {name: facts[:4] if (target / name).is_dir() else facts for name, facts in describe_tree(target).items()}
    return tree, usage.is_exact and usage


@pytest.mark.slow
def test_no_entry_notices_that_earlier_files_are_created_late(tmp_path, monkeypatch):
    monkeypatch.setattr(parallel, "Helper", LateHelper)
    lower = tmp_path / "lower"
    for name in ("a/a", "a/b/c", "c/a"):
        (lower / name).parent.mkdir(parents=True, exist_ok=True)
        (lower / name).write_text(name)
    (lower / "b").symlink_to("a")
    accepted = 0
    for seed in range(int(os.environ.get("KNARR_TEST_LAYERS", "600"))):
        entries = random_entries(random.Random(seed))
        with monkeypatch.context() as patch:
            patch.setattr(parallel, "_has_two_cpus", lambda: False)
            expected = outcome(entries, tmp_path / f"{seed}-serial", [lower])
        assert outcome(entries, tmp_path / f"{seed}-parallel", [lower]) == expected, seed
        accepted += not isinstance(expected, str)
    assert accepted >= 100


def test_a_whiteout_sees_a_file_that_is_created_late(tmp_path, monkeypatch):
    monkeypatch.setattr(parallel, "Helper", LateHelper)
    (tmp_path / "lower").mkdir()
    (tmp_path / "lower/.env").touch()
    tree, usage = outcome([Entry("+"), Entry(".env"), Entry(".wh..env")], tmp_path / "layer", [tmp_path / "lower"])
    assert sorted(tree) == ["+", ".env"] and usage == Usage(0, 2)


def many_files(count=60):
    directories = [Entry(f"d{number}", DIRECTORY, 0o2755, 0, 7, mtime_ns=number) for number in range(3)]
    files = [
        Entry(f"d{number % 3}/ä\udcff{number}", FILE, 0o4710, number, 9, 2, number, content=[b"%02d" % number])
        for number in range(count)
    ]
    return sorted(directories + files, key=lambda entry: entry.name)


@pytest.mark.parametrize("killed_at", [None, 3, 6, 40])
def test_all_files_are_created_even_if_the_helper_is_killed(tmp_path, monkeypatch, helpers, killed_at):
    def entries():
        for number, entry in enumerate(many_files()):
            if number == killed_at:
                helpers[0]._process.send_signal(signal.SIGKILL)
            yield entry

    with monkeypatch.context() as patch:
        patch.setattr(parallel, "_has_two_cpus", lambda: False)
        outcome(many_files(), tmp_path / "serial")
    created_here = Mock(side_effect=Unpacker.create_file)
    monkeypatch.setattr(Unpacker, "create_file", lambda *arguments: created_here(*arguments))
    outcome(entries(), tmp_path / "parallel")
    assert describe_tree(tmp_path / "parallel") == describe_tree(tmp_path / "serial")
    assert killed_at or created_here.call_count < 60


def test_an_error_in_the_helper_names_its_own_file(tmp_path, helpers):
    def entries():
        yield from [Entry("a"), Entry("b", DIRECTORY), Entry("b/1")]
        (tmp_path / "b").rmdir()
        yield from [Entry("c"), Entry("d"), Entry("a")]

    with pytest.raises(FileNotFoundError) as raised:
        unpack(entries(), tmp_path)
    assert raised.value.filename == str(tmp_path / "b/1")
    assert len(helpers) == 1


def test_a_tree_is_copied_even_if_no_process_can_be_started(tmp_path, monkeypatch):
    monkeypatch.setattr(parallel, "Helper", Mock(side_effect=OSError(errno.EAGAIN, "too many processes")))
    outcome(many_files(), tmp_path / "source")
    copy_tree(tmp_path / "source", tmp_path / "copy", Keep())
    assert describe_tree(tmp_path / "copy") == describe_tree(tmp_path / "source")
    assert len(describe_tree(tmp_path / "copy")) == 63


def test_a_worker_of_a_pull_starts_no_helper(helpers, tmp_path):
    with tarfile.open(tmp_path / "blob", "w") as archive:
        for name in "abc":
            archive.addfile(tarfile.TarInfo(name))
    (tmp_path / "layer").mkdir()
    job = {"blob": tmp_path / "blob", "target": tmp_path / "layer", "has_lowers": False, "partial": "", "limits": {}}
    assert worker._run_job(job, Mock(), Mock())["inodes"] == 3
    assert helpers == []
