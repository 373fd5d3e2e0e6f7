"""A new layer is packed and unpacked in one pass, shows its progress, and can be canceled."""

import asyncio
import errno
import io
import random
import shutil
import subprocess
import tarfile
import tracemalloc
from contextlib import ExitStack

import pytest
from support.random_trees import create_random_tree, describe_tree

from knarr.cri_runtime.build import fingerprint_cache, meter
from knarr.cri_runtime.build.context_changes import ContextChanges
from knarr.cri_runtime.build.diff import changes_of
from knarr.cri_runtime.build.errors import StepFailed
from knarr.cri_runtime.build.new_layer import new_layer
from knarr.cri_runtime.build.request import BuildRequest
from knarr.cri_runtime.images.content.blobs import BlobWriter
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.cri_runtime.images.oci.manifest import chain_ids
from knarr.cri_runtime.images.progress import Progress
from knarr.cri_runtime.images.storage.snapshots import Snapshots
from knarr.trees.entry import Entry
from knarr.trees.pack import pack
from knarr.trees.tree import Tree

pytestmark = pytest.mark.root


def directories(store, layers):
    return [store.snapshots.path(chain_id) for chain_id in reversed(chain_ids([layer.diff_id for layer in layers]))]


async def add_layer(store, layers, upper):
    async with new_layer(store, [layer.diff_id for layer in layers]) as layer:
        layer.write(changes_of(upper, directories(store, layers), ()), donor=upper)
        shutil.rmtree(upper)
    return layer.written


@pytest.fixture(params=range(12))
async def layers(request, store, tmp_path):
    rng = random.Random(request.param)
    layers = []
    for _ in range(3):
        layers.append(await add_layer(store, layers, create_random_tree(tmp_path / "upper", rng)))
    return layers


@pytest.mark.slow
async def test_the_snapshot_equals_the_unpacked_blob(store, layers, tmp_path):
    other_node = Snapshots(tmp_path / "other", store.blobs)
    chain = chain_ids([layer.diff_id for layer in layers])
    for number, (layer, chain_id) in enumerate(zip(layers, chain, strict=True), 1):
        unpacked = await other_node.ensure(layer.descriptor.digest, layer.diff_id, chain[:number])
        assert store.snapshots.get(chain_id) == unpacked
        assert describe_tree(store.snapshots.path(chain_id)) == describe_tree(other_node.path(chain_id))


@pytest.mark.slow
def test_a_walk_finds_the_files_that_overlayfs_shows(store, layers, tmp_path):
    lower = directories(store, layers)
    (merged := tmp_path / "merged").mkdir()
    script = 'mount -t overlay overlay -o "lowerdir=$1" "$2" && find "$2" -mindepth 1 -printf "%P %m\n"'
    command = ["unshare", "--mount", "sh", "-c", script, "sh", ":".join(map(str, lower)), merged]
    expected = subprocess.run(command, capture_output=True, text=True).stdout.splitlines()
    with ExitStack() as opened:
        stack = Stack([opened.enter_context(Tree(path)) for path in lower])
        found = [f"{'/'.join(rel)} {entry.st.st_mode & 0o7777:o}" for rel, entry, _ in stack.walk()]
    assert found == sorted(expected)


async def test_the_files_of_a_command_are_moved_instead_of_copied(store, tmp_path):
    (upper := tmp_path / "upper").mkdir()
    (upper / "large").write_bytes(content := random.Random(0).randbytes(3 << 20))
    inode = (upper / "large").stat().st_ino
    (directory,) = directories(store, [await add_layer(store, [], upper)])
    assert (directory / "large").stat().st_ino == inode and (directory / "large").read_bytes() == content


def test_memory_does_not_grow_with_the_changes_of_a_command(tmp_path):
    for number in range(2000):
        (directory := tmp_path / f"modules/{number // 50}").mkdir(parents=True, exist_ok=True)
        (directory / str(number)).touch()
    tracemalloc.start()
    try:
        assert sum(1 for _ in changes_of(tmp_path, [], ())) == 2041
        assert tracemalloc.get_traced_memory()[1] < 400_000
    finally:
        tracemalloc.stop()


async def test_a_full_disk_in_the_compressing_thread_fails_the_step(build, store, monkeypatch):
    errors = [OSError(errno.ENOSPC, "No space left on device")]
    write = BlobWriter.write

    def fail_once(self, data):
        if errors:
            raise errors.pop()
        return write(self, data)

    monkeypatch.setattr(BlobWriter, "write", fail_once)
    with pytest.raises(StepFailed, match="No space left"):
        await build("FROM scratch\nCOPY a /", {"a": "a"})
    assert not [*store.blobs.digests(), *store.snapshots.all(), *(store.root / "unpacking").iterdir()]


async def test_each_long_phase_reports_its_progress(build, monkeypatch):
    monkeypatch.setattr(meter, "INTERVAL_S", 0)
    for name, checks in (("first", []), ("changed", ["checking files"])):
        steps = (await build("FROM scratch\nADD a.tar /", {"a.tar": tarfile.TarInfo(name).tobuf()})).steps
        phases = dict.fromkeys(text for _, status, text in steps if status == "working")
        assert list(phases) == ["unpacking the context", "unpacking the archive", *checks, "copying files"]


async def test_files_that_were_hashed_while_they_were_copied_are_found_in_the_cache(build):
    for source, status in (("a", "missed"), ("a", "cached"), ("./a", "cached")):
        steps = (await build(f"FROM scratch\nCOPY {source} /", {"a": b"content"})).steps
        assert status in {step[1] for step in steps}


async def test_changed_files_are_checked_first_only_if_that_has_found_a_layer_last_time(builder, monkeypatch):
    async def passes(content, **fields):
        """Build with a kept context, whose file is sent again unless ``content`` is None."""
        context = builder.contexts.acquire("project")
        if content:
            archive = io.BytesIO(b"".join(pack([Entry("a", size=len(content), content=[content])])))
            context.update(ContextChanges(archive, None, b"listing", 0))
        steps = []
        request = BuildRequest(b"FROM scratch\nCOPY a /", context, **fields)
        await builder.build(request, lambda _, status, text, **more: steps.append(text if more else status))
        return [step for step in dict.fromkeys(steps) if step in ("checking files", "copying files", "cached")]

    monkeypatch.setattr(meter, "INTERVAL_S", 0)
    assert await passes(b"first") == ["copying files"]
    assert await passes(None) == ["cached"]
    assert await passes(b"edited") == ["copying files"]
    assert await passes(b"edited") == ["copying files", "cached"]
    assert await passes(b"first") == ["checking files", "cached"]
    assert await passes(b"new", use_cache=False) == ["copying files"]
    assert await passes(b"new") == ["copying files", "cached"]
    assert await passes(b"newer") == ["checking files", "copying files"]


async def test_the_pull_of_a_base_image_reports_the_sum_of_its_layers(build, builder, monkeypatch):
    base = (await build("FROM scratch\nCOPY a /", {"a": "a"})).image

    async def fetch(reference, platform, auth, report):
        for layer, size in ("a", 1), ("b", 10), ("a", 2):
            report(Progress(layer, "downloading", size))
        report(Progress("a", "unpacking", 1))
        return base

    monkeypatch.setattr(meter, "INTERVAL_S", 0)
    monkeypatch.setattr(builder, "_fetch", fetch)
    reports = []
    await builder.build(BuildRequest(b"FROM remote", None), lambda *_, **fields: reports.append(fields))
    assert [fields["current_bytes"] for fields in reports if "current_bytes" in fields] == [1, 11, 12, 1]


async def test_a_cancellation_stops_the_thread(monkeypatch):
    monkeypatch.setattr(meter, "INTERVAL_S", 0.01)
    pieces = iter(range(50_000_000))
    task = asyncio.create_task(meter.metered(lambda count: any(map(count, pieces)), lambda _: task.cancel()))
    await asyncio.wait([task])
    assert task.cancelled() and next(pieces, None)


def test_stored_fingerprints_are_limited_and_a_torn_one_is_computed_again(tmp_path, monkeypatch):
    monkeypatch.setattr(fingerprint_cache, "ENTRIES_MAX", 3)
    cache = fingerprint_cache.FingerprintCache(tmp_path)
    for key in "abcde":
        cache.remember(key, lambda: "first")
    assert (len([*tmp_path.iterdir()]), cache.remember("e", lambda: "second")) == (3, "first")
    (tmp_path / "e").write_text("")
    assert cache.remember("e", lambda: "second") == "second"
