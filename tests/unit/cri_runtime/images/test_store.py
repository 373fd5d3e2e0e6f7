"""The image store: names, removal, pins, pruning, restarts."""

import asyncio
import shutil
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.images.errors import (
    AmbiguousId,
    ContentMismatch,
    ImageHasContainers,
    ImageInUse,
    ImageNotFound,
    InvalidManifest,
    InvalidReference,
)
from knarr.cri_runtime.images.oci.manifest import OCI_INDEX, OCI_LAYER, Descriptor, ImageConfig
from knarr.cri_runtime.images.storage import catalog
from knarr.cri_runtime.images.storage.store import ImageStore

Make = Callable[..., Any]
KUBIA = "docker.io/library/kubia:latest"


async def test_an_image_is_found_by_every_name(store: ImageStore, add: Make) -> None:
    image = await add(KUBIA, "localhost:5000/kubia:v1", cmd=("app",))
    digest = image.manifest.digest
    await store.name(image.id, {f"localhost:5000/kubia@{digest}": image.manifest})
    for reference in (
        "kubia",
        "kubia:latest",
        "docker.io/kubia",
        "localhost:5000/kubia:v1",
        f"localhost:5000/kubia@{digest}",
        f"localhost:5000/kubia:v1@{digest}",
        image.id,
        image.id.hex,
        image.id[:19],
        image.id.hex[:12],
    ):
        assert store.get(reference).id == image.id, reference
    assert store.get("kubia").repo_digests == (f"localhost:5000/kubia@{digest}",)
    assert store.get("kubia").config.cmd == ("app",)


async def test_a_missing_image_is_reported_with_a_remedy(store: ImageStore) -> None:
    with pytest.raises(ImageNotFound, match='no image "nosuch" on this node; pull or build'):
        store.get("nosuch")
    with pytest.raises(InvalidReference):
        store.get("Not A Name")


async def test_an_id_prefix_must_be_unique(store: ImageStore, add: Make) -> None:
    ids: dict[str, str] = {}
    for number in range(17):  # sixteen hex digits: two IDs must start with the same one
        image = await add(cmd=(str(number),))
        if image.id.hex[0] in ids:
            break
        ids[image.id.hex[0]] = image.id
    with pytest.raises(AmbiguousId, match="2 images"):
        store.get(image.id.hex[0])


async def test_everything_survives_a_restart(store: ImageStore, add: Make) -> None:
    image = await add(KUBIA)
    again = ImageStore(store.root)
    assert again.get("kubia") == image
    assert await again.lower_dirs("kubia") == await store.lower_dirs(image.id)


async def test_lower_dirs_are_topmost_first_and_recreated_when_lost(
    store: ImageStore, add: Make, tar: Make, e: Make
) -> None:
    image = await add(KUBIA, layers=[tar(e("one", b"1")), tar(e("two", b"2"))])
    lower = await store.lower_dirs(image.id)
    assert [sorted(p.name for p in path.iterdir()) for path in lower] == [["two"], ["one"]]
    shutil.rmtree(lower[0])
    again = ImageStore(store.root)
    assert (await again.lower_dirs(image.id)) == lower
    assert (lower[0] / "two").read_bytes() == b"2"


async def test_images_share_layers(store: ImageStore, add: Make, tar: Make, e: Make) -> None:
    base = tar(e("base", b"x" * 100))
    one = await add("docker.io/library/one:latest", layers=[base])
    two = await add("docker.io/library/two:latest", layers=[base, tar(e("more", b"y"))])
    assert one.layers[0] == two.layers[0]
    assert len(list((store.root / "snapshots").glob("*.json"))) == 2
    await store.remove("one")
    assert (await store.lower_dirs("two"))[-1].joinpath("base").exists()


async def test_an_image_that_cannot_be_read_does_not_hide_the_others(store: ImageStore, add: Make) -> None:
    damaged = await add("docker.io/library/damaged:latest", user="1")
    intact = await add(KUBIA)
    store.blobs.delete(damaged.id)
    assert ImageStore(store.root).images() == [intact]


async def test_a_tag_moves(store: ImageStore, add: Make) -> None:
    first, second = await add(KUBIA, cmd=("1",)), await add(KUBIA, cmd=("2",))
    assert store.get("kubia").id == second.id
    assert store.get(first.id).repo_tags == ()
    removal = await store.prune()
    assert removal.deleted == (first.id,)
    assert [image.id for image in store.images()] == [second.id]


async def test_removal_behaves_as_in_docker(store: ImageStore, add: Make) -> None:
    image = await add(KUBIA)
    await store.tag("kubia", "other:v2")
    removal = await store.remove("kubia")
    assert removal.untagged == (KUBIA,)
    assert removal.deleted == ()
    await store.tag("other:v2", "third")
    with pytest.raises(ImageInUse, match="several names"):
        await store.remove(image.id)
    removal = await store.remove(image.id, force=True)
    assert removal.deleted == (image.id,)
    assert removal.freed_bytes > 0
    assert store.usage().used_bytes == 0
    assert not list((store.root / "snapshots").iterdir())


@pytest.mark.parametrize(
    ("holders", "message"),
    [
        (["a"], 'container a uses "kubia"; remove it first'),
        (["b", "a"], 'containers a, b use "kubia"; remove them first'),
    ],
)
async def test_a_refused_removal_names_the_containers(
    store: ImageStore, add: Make, holders: list[str], message: str
) -> None:
    await add(KUBIA)
    for holder in holders:
        store.pin("kubia", holder)
    with pytest.raises(ImageHasContainers) as raised:
        await store.remove("kubia")
    assert str(raised.value) == message


async def test_an_image_in_use_stays_until_it_is_unpinned(store: ImageStore, add: Make) -> None:
    image = await add(KUBIA)
    store.pin("kubia", "container-1")
    with pytest.raises(ImageHasContainers, match="container-1"[:12]):
        await store.remove("kubia")
    await store.remove_image(image)  # as CRI removes it: no longer visible
    with pytest.raises(ImageNotFound):
        store.get("kubia")
    assert store.images() == []
    lower = await store.lower_dirs(image.id)
    assert lower[0].exists()
    again = ImageStore(store.root)  # after a restart the container pins the image again
    again.pin(image.id, "container-1")
    await again.sweep()
    assert lower[0].exists()
    again.unpin(image.id, "container-1")
    await again.sweep()
    assert not lower[0].exists()


@pytest.mark.parametrize("when", [1, 2])
async def test_a_container_created_during_a_removal_keeps_its_layers(
    store: ImageStore, add: Make, monkeypatch: pytest.MonkeyPatch, when: int
) -> None:
    writes = 0
    save = catalog.save

    def pin(path: Path, table: catalog.Table) -> None:
        nonlocal writes
        writes += 1
        if writes == when:
            store.pin(image.id, "c")
        save(path, table)

    image = await add(KUBIA)
    monkeypatch.setattr(catalog, "save", pin)
    await store.remove_image(image)
    assert store.images() == []
    for instance in (store, ImageStore(store.root)):
        instance.pin(image.id, "c")
        await instance.sweep()
        assert (instance.snapshots.path(image.layers[0].chain_id) / "hello").exists()
        assert image.layers[0].descriptor.digest in instance.blobs


async def test_adding_a_removed_image_brings_it_back(store: ImageStore, add: Make) -> None:
    image = await add(KUBIA)
    store.pin(image.id, "c")
    await store.remove_image(image)
    assert (await add(KUBIA)).id == image.id
    assert store.get("kubia").repo_tags == (KUBIA,)


async def test_concurrent_removals_all_succeed(store: ImageStore, add: Make) -> None:
    image = await add(KUBIA)
    await asyncio.gather(*(store.remove_image(image) for _ in range(5)))
    assert store.images() == []


async def test_removing_the_last_names_concurrently_deletes_the_image(store: ImageStore, add: Make) -> None:
    image = await add(KUBIA)
    await store.tag("kubia", "other")
    first, second = await asyncio.gather(store.remove("kubia"), store.remove("other"))
    assert (first.deleted, second.deleted) == ((), (image.id,))
    assert store.images() == []


async def test_an_image_that_gets_a_name_during_a_prune_stays(store: ImageStore, add: Make) -> None:
    image = await add(KUBIA)
    await add(KUBIA, cmd=("2",))
    _, removal = await asyncio.gather(store.tag(image.id, "kept"), store.prune())
    assert removal.deleted == () and store.get("kept").id == image.id


async def test_an_image_that_is_being_removed_cannot_be_tagged(store: ImageStore, add: Make) -> None:
    await add(KUBIA)
    removal, tag = await asyncio.gather(store.remove("kubia"), store.tag("kubia", "late"), return_exceptions=True)
    assert isinstance(tag, ImageNotFound)
    assert not isinstance(removal, BaseException)
    assert store.images() == []


async def test_a_cancelled_change_does_not_overwrite_a_later_one(
    store: ImageStore, add: Make, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = threading.Event()
    go = threading.Event()

    def slow(path: Path, table: catalog.Table) -> None:
        monkeypatch.undo()
        started.set()
        go.wait()
        catalog.save(path, table)

    await add(KUBIA)
    monkeypatch.setattr(catalog, "save", slow)
    first = asyncio.create_task(store.tag("kubia", "kubia:first"))
    await asyncio.to_thread(started.wait)
    first.cancel()
    second = asyncio.create_task(store.tag("kubia", "kubia:second"))
    await asyncio.wait([second], timeout=0.2)  # long enough to overtake the first, if that were possible
    go.set()
    await asyncio.wait([first, second])
    assert first.cancelled()
    assert "docker.io/library/kubia:second" in store.get("kubia").repo_tags
    assert ImageStore(store.root).get("kubia") == store.get("kubia")


async def test_a_sweep_spares_blobs_that_are_being_written(store: ImageStore) -> None:
    async with store.holding():
        digest = store.blobs.put(b"half an image")
        await store.sweep()
        assert digest in store.blobs
    await store.sweep()
    assert digest not in store.blobs


async def test_a_layer_that_does_not_match_the_config_is_refused(store: ImageStore, tar: Make, e: Make) -> None:
    wrong = ImageConfig(diff_ids=(store.blobs.put(b"x"),))
    data = tar(e("f", b"x"))
    layer = Descriptor(OCI_LAYER, store.blobs.put(data), len(data))
    with pytest.raises(ContentMismatch, match="the image config specifies"):
        await store.add_config(wrong, [layer], [KUBIA])
    assert store.images() == []
    assert not list((store.root / "unpacking").iterdir())


async def test_adding_an_image_again_writes_its_config_only_if_that_is_damaged(store: ImageStore, add: Make) -> None:
    image = await add(KUBIA)
    config = store.blobs.path(image.id)
    content = config.read_bytes()
    inode = config.stat().st_ino
    with config.open("rb"):  # keeps a new file from getting the same inode
        await add("docker.io/library/other:latest")
        assert config.stat().st_ino == inode
    assert ImageStore(store.root).get("other").id == image.id

    config.write_bytes(b"damaged")
    await add(KUBIA)
    assert config.read_bytes() == content


async def test_a_manifest_and_config_that_disagree_are_refused(store: ImageStore) -> None:
    with pytest.raises(InvalidManifest, match="1 layers, its config 0"):
        await store.add_config(ImageConfig(), [Descriptor(OCI_LAYER, store.blobs.put(b""), 0)], [KUBIA])
    index = store.blobs.put(b'{"schemaVersion":2,"manifests":[]}')
    with pytest.raises(InvalidManifest, match="index"):
        await store.add(Descriptor(OCI_INDEX, index, 1), {})


async def test_usage_counts_blobs_and_snapshots(store: ImageStore, add: Make, tar: Make, e: Make) -> None:
    assert store.usage().used_bytes == 0
    image = await add(KUBIA, layers=[tar(e("f", b"x" * 1000))])
    assert image.size_bytes == 1000
    assert store.usage().used_bytes > 1000
    assert store.usage().inodes >= 4


def test_a_catalog_of_another_release_is_not_touched(tmp_path: Path) -> None:
    (tmp_path / "catalog.json").write_text('{"version": 99}')
    with pytest.raises(ValueError, match="version 99"):
        ImageStore(tmp_path)
    assert (tmp_path / "catalog.json").read_text() == '{"version": 99}'
