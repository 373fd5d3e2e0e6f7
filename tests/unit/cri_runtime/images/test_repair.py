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
