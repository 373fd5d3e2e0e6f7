"""Unpacked layers that a power cut has damaged are repaired from their blobs. Needs root: layers are unpacked."""

import json
import os
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.images.client.hosts import Registries
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.pull import Puller

pytestmark = pytest.mark.root
Make = Callable[..., Any]
FILES = {"bin/app": b"program", "etc/app/config": b"settings", "intact": b"untouched"}
DAMAGE: dict[str, Callable[[Path], object]] = {
    "empty file": lambda layer: (layer / "bin/app").write_bytes(b""),
    "missing directory": lambda layer: shutil.rmtree(layer / "etc"),
    "zeros": lambda layer: (layer / "bin/app").write_bytes(bytes(len(FILES["bin/app"]))),
    "empty record": lambda layer: [path.write_bytes(b"") for path in (layer / "bin/app", layer.with_suffix(".json"))],
}


@pytest.fixture
async def layer(lab: Any, add: Make, tar: Make, e: Make) -> Path:
    """The unpacked layer of the image "app", which the registry has too."""
    image = await add("docker.io/library/app:latest", layers=[tar(*(e(path, data) for path, data in FILES.items()))])
    await lab.pusher.push("app", f"{lab.address}/app")
    return (await lab.store.lower_dirs(image.id))[0]


def as_earlier_release(layer: Path) -> None:
    record = json.loads((path := layer.with_suffix(".json")).read_text())
    path.write_text(json.dumps({key: record[key] for key in ("chain_id", "diff_id", "size_bytes", "inodes")}))


def content(layer: Path) -> dict[str, bytes]:
    return {str(path.relative_to(layer)): path.read_bytes() for path in layer.rglob("*") if path.is_file()}


@pytest.mark.parametrize(("damage", "is_old"), [*((name, True) for name in DAMAGE), ("empty file", False)])
async def test_a_pull_replaces_only_the_damaged_files(lab: Any, layer: Path, damage: str, is_old: bool) -> None:
    if is_old:
        as_earlier_release(layer)
    DAMAGE[damage](layer)
    inode = (layer / "intact").stat().st_ino
    await Puller(ImageStore(lab.store.root), Registries(), lab.session).pull(f"{lab.address}/app")
    assert (content(layer), (layer / "intact").stat().st_ino) == (FILES, inode)


@pytest.mark.parametrize("damage", ["empty file", "missing directory", "empty record"])
async def test_an_earlier_releases_layer_is_repaired_before_its_first_use(lab: Any, layer: Path, damage: str) -> None:
    as_earlier_release(layer)
    DAMAGE[damage](layer)
    assert await ImageStore(lab.store.root).lower_dirs("app") == [layer]
    assert content(layer) == FILES


async def test_a_layer_that_was_unpacked_with_one_id_gets_its_owners(lab: Any, add: Make, tar: Make, e: Make) -> None:
    entries = e("db", uid=7, gid=8), e("db/table", b"rows", uid=7, gid=8)
    image = await add("docker.io/library/db:latest", layers=[tar(*entries)])
    (layer,) = await lab.store.lower_dirs(image.id)
    for path in layer.rglob("*"):
        os.chown(path, 0, 0)
    lab.store.snapshots.mark_as_lacking_owners()
    restarted = ImageStore(lab.store.root)
    assert await restarted.lower_dirs("db") == [layer]
    assert [path.stat()[4:6] for path in layer.rglob("*")] == [(7, 8), (7, 8)]
    assert not any(snapshot.lacks_owners for snapshot in restarted.snapshots.all())


# --- layers whose tar headers an earlier release has misread


def with_access_time(archive: bytes) -> bytes:
    """Convert the first header to GNU's format with an access time, which tarfile takes for a directory."""
    block = bytearray(archive[:512])
    block[257:265], block[345:356], block[148:156] = b"ustar  \0", b"14524770400", b" " * 8
    block[148:155] = b"%06o\0" % sum(block)
    return bytes(block) + archive[512:]


def as_release_0_7(layer: Path) -> None:
    record = json.loads((path := layer.with_suffix(".json")).read_text())
    del record["matches_go"]
    path.write_text(json.dumps(record))


@pytest.fixture
async def misread(lab: Any, add: Make, tar: Make, e: Make) -> list[Path]:
    """The three layers of the image "app", lowest first, as knarr 0.7 left them. It has misread the middle one."""
    archives = [tar(e("base", b"1")), with_access_time(tar(e("file", b"2"))), tar(e("top", b"3"))]
    image = await add("docker.io/library/app:latest", layers=archives)
    await lab.pusher.push("app", f"{lab.address}/app")
    layers = (await lab.store.lower_dirs(image.id))[::-1]
    os.renames(layers[1] / "file", layers[1] / "14524770400/file")
    for layer in layers:
        as_release_0_7(layer)
    return layers


@pytest.mark.parametrize("is_pulled", [False, True])
async def test_a_misread_layer_and_those_above_it_are_unpacked_again(lab: Any, misread: Any, is_pulled: bool) -> None:
    inodes = [layer.stat().st_ino for layer in misread]
    store = ImageStore(lab.store.root)
    await (
        Puller(store, Registries(), lab.session).pull(f"{lab.address}/app") if is_pulled else store.lower_dirs("app")
    )
    assert [content(layer) for layer in misread] == [{"base": b"1"}, {"file": b"2"}, {"top": b"3"}]
    assert [layer.stat().st_ino == inode for layer, inode in zip(misread, inodes, strict=True)] == [True, False, False]
    restarted = ImageStore(lab.store.root)
    assert all(restarted.snapshots.is_usable(layer.chain_id) for layer in restarted.get("app").layers)


async def test_containers_keep_a_misread_layer_until_its_image_is_removed(lab: Any, misread: Any) -> None:
    keep_id_copy = Path(shutil.copytree(misread[1], misread[1].with_suffix(".1000-1000")))
    await ImageStore(lab.store.root).lower_dirs("app")
    restarted = ImageStore(lab.store.root)
    await restarted.sweep()
    kept = [content(tree) for tree in misread[1].parent.glob(f"{misread[1].name}.old-*")]
    assert (kept, keep_id_copy.exists()) == ([{"14524770400/file": b"2"}] * 2, False)
    await restarted.remove("app")
    assert [*misread[1].parent.iterdir()] == []


async def test_a_misread_layer_is_kept_if_its_blob_is_lost(lab: Any, misread: Any) -> None:
    store = ImageStore(lab.store.root)
    store.blobs.path(store.get("app").layers[1].descriptor.digest).unlink()
    assert await store.lower_dirs("app") == misread[::-1]
    assert content(misread[1]) == {"14524770400/file": b"2"}
