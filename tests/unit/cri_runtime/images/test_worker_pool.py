"""Parallel unpacking of layers by worker processes. Needs root."""

import asyncio
import os
import signal
import stat
import tarfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.images.errors import UnsafeLayer
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import chain_ids
from knarr.cri_runtime.images.progress import REPORT_INTERVAL_S, Progress
from knarr.cri_runtime.images.storage.snapshots import Snapshots
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.worker import THREAD_BYTES_MIN

pytestmark = [pytest.mark.slow, pytest.mark.root]

Make = Callable[..., Any]
LARGE = os.urandom(300_000)
"""Random bytes do not compress, so a layer with them is large enough for a worker process."""


def snapshot_paths(store: ImageStore, layers: list[bytes]) -> list[Path]:
    """The snapshot directories of a stack of layers."""
    return [store.snapshots.path(chain_id) for chain_id in chain_ids([Digest.of(layer) for layer in layers])]


async def test_layers_that_depend_on_lower_layers_wait_for_them(
    lab: Any, store: ImageStore, tmp_path: Path, add: Make, tar: Make, e: Make
) -> None:
    layers = [
        tar(
            e("usr"),
            e("usr/lib", mode=0o711, uid=5),
            e("lib", type=tarfile.SYMTYPE, linkname="usr/lib"),
            e("gone", b"x"),
            e("old"),
            e("old/inside", b"y"),
            e("big0", LARGE),
        ),
        tar(e("lib/x", b"through the link"), e(".wh.gone", b""), e("big1", LARGE)),
        tar(e("old"), e("old/.wh..wh..opq", b""), e("h", type=tarfile.LNKTYPE, linkname="lib/x"), e("big2", LARGE)),
        tar(e("small", b"in a thread")),
        tar(e("last", LARGE)),
    ]
    name = f"{lab.address}/stack:v1"
    await add(name, layers=layers)
    await lab.pusher.push(name)
    other = ImageStore(tmp_path / "other")
    puller = type(lab.puller)(other, lab.puller._registries, lab.session)
    await puller.pull(name)
    first, second, third, _, last = snapshot_paths(other, layers)
    assert (first / "big0").read_bytes() == LARGE
    assert (second / "usr/lib/x").read_bytes() == b"through the link"
    assert not (second / "lib").exists()
    directory = (second / "usr/lib").stat()
    assert (directory.st_mode & 0o7777, directory.st_uid) == (0o711, 5)
    assert stat.S_ISCHR((second / "gone").lstat().st_mode)
    assert os.getxattr(third / "old", "trusted.overlay.opaque") == b"y"
    assert (third / "h").samefile(third / "usr/lib/x")
    assert (last / "last").read_bytes() == LARGE
    assert not other.snapshots.workers.open
    assert [*(other.root / "unpacking").iterdir()] == []


class PausedUnpack:
    """An unpack in a worker that waits for the lower layer until ``go``, and is then killed ``kills`` times."""

    def __init__(self, store: ImageStore, layer: bytes, kills: int = 0) -> None:
        self.kills = kills
        self.snapshots: Snapshots = store.snapshots
        self.scratch = store.root / "unpacking"
        self.blob = store.blobs.put(layer)
        self.chain = chain_ids([Digest.of(b"below"), Digest.of(layer)])
        self.asked = asyncio.Event()
        self.go = asyncio.Event()
        self.diff_id = Digest.of(layer)

    async def below(self) -> None:
        """Provide the lower layer, which is empty."""
        self.asked.set()
        await self.go.wait()
        self.snapshots.path(self.chain[0]).mkdir(exist_ok=True)
        if self.kills:
            self.kills -= 1
            os.kill(*children(), signal.SIGKILL)

    async def run(self) -> None:
        """Unpack."""
        async with self.snapshots.workers.working():
            await self.snapshots.ensure(self.blob, self.diff_id, self.chain, self.below)


def children() -> list[int]:
    """The PIDs of this process's unpack workers."""
    pids = []
    for path in Path("/proc/self/task").glob("*/children"):
        with suppress(FileNotFoundError, ProcessLookupError):  # a thread or a process has exited
            for pid in path.read_text().split():
                if b"knarr.cri_runtime.images.worker" in Path("/proc", pid, "cmdline").read_bytes():
                    pids.append(int(pid))
    return pids


@pytest.mark.parametrize(("last", "size"), [("c", 5), ("a/b", 2), ("a", 2)])
async def test_the_recorded_size_omits_links_and_replaced_files(
    store: ImageStore, tar: Make, e: Make, last: str, size: int
) -> None:
    link = e("link", type=tarfile.LNKTYPE, linkname="big")
    held = PausedUnpack(store, tar(e("big", LARGE), link, e("a/b", b"123"), e(last, b"45")))
    held.go.set()
    await held.run()
    assert [snapshot.file_bytes for snapshot in store.snapshots.all()] == [len(LARGE) + size]


async def test_a_layer_that_is_read_ahead_arrives_whole(store: ImageStore, tar: Make, e: Make) -> None:
    content = os.urandom(THREAD_BYTES_MIN)
    held = PausedUnpack(store, tar(e("big", content), e("a/b", b"x")))
    held.go.set()
    await held.run()
    assert Digest.of((store.snapshots.path(held.chain[-1]) / "big").read_bytes()) == Digest.of(content)


async def test_a_killed_process_is_replaced(store: ImageStore, tar: Make, e: Make) -> None:
    held = PausedUnpack(store, tar(e("big", LARGE), e("a/b", b"x")), kills=1)
    held.go.set()
    await held.run()
    assert children() == [] and [*held.scratch.iterdir()] == []
    assert (store.snapshots.path(held.chain[-1]) / "a/b").read_bytes() == b"x"


async def test_a_killed_process_is_replaced_before_layers_that_wait_for_its_own(
    tmp_path: Path, tar: Make, e: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(os, "cpu_count", lambda: 1)
    store = ImageStore(tmp_path / "store")
    held = PausedUnpack(store, tar(e("big", LARGE), e("a/b", b"x")), kills=1)
    started = asyncio.Event()
    done = asyncio.Event()
    above = tar(e("big", LARGE), e("a/c", b"y"))
    chain = [*held.chain, Digest.of(b"above")]

    async def below() -> None:
        await done.wait()

    async def first() -> None:
        await store.snapshots.ensure(held.blob, held.diff_id, held.chain, held.below, started.set)
        done.set()

    async def second() -> None:
        await started.wait()
        await store.snapshots.ensure(store.blobs.put(above), Digest.of(above), chain, below)

    held.go.set()
    async with asyncio.timeout(60), store.snapshots.workers.working():
        await asyncio.gather(first(), second())
    assert (store.snapshots.path(chain[-1]) / "a/c").read_bytes() == b"y"


async def test_a_process_killed_again_is_an_error_and_leaves_nothing(store: ImageStore, tar: Make, e: Make) -> None:
    held = PausedUnpack(store, tar(e("big", LARGE), e("a/b", b"x")), kills=2)
    held.go.set()
    with pytest.raises(OSError, match=r"was killed \(status -9\)"):
        await held.run()
    assert children() == [] and [*held.scratch.iterdir()] == []
    assert store.snapshots.get(held.chain[-1]) is None


async def test_a_cancelled_pull_terminates_its_workers(store: ImageStore, tar: Make, e: Make) -> None:
    held = PausedUnpack(store, tar(e("big", LARGE), e("a/b", b"x")))
    task = asyncio.create_task(held.run())
    await held.asked.wait()
    assert children()
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert children() == [] and [*held.scratch.iterdir()] == []


async def test_a_worker_reports_an_unsafe_layer(store: ImageStore, tar: Make, e: Make) -> None:
    held = PausedUnpack(store, tar(e("big", LARGE), e("../evil", b"x")))
    held.go.set()
    with pytest.raises(UnsafeLayer, match=r'"../evil": escapes the destination'):
        await held.run()
    assert children() == [] and [*held.scratch.iterdir()] == []


async def test_a_worker_reports_its_position_in_the_layer(store: ImageStore, tar: Make, e: Make) -> None:
    layer = tar(e("implied/parent", LARGE), e("more", LARGE))
    paused = PausedUnpack(store, layer)
    paused.go.set()
    seen: list[Progress] = []

    async def below() -> None:
        await asyncio.sleep(2 * REPORT_INTERVAL_S)  # so that a report is due when the worker continues
        await paused.below()

    async with store.snapshots.workers.working():
        await store.snapshots.ensure(paused.blob, paused.diff_id, paused.chain, below, report=seen.append)
    assert any(0 < progress.current_bytes < len(layer) for progress in seen)
    assert seen[-1] == Progress(paused.blob, "unpacked", len(layer), len(layer))
