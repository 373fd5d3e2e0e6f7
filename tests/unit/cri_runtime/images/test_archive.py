"""Image archives: load reads what save wrote, and refuses other files. Needs root."""

import gzip
import io
import json
import os
import tarfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from support.uploads import uploaded

from knarr.cri_runtime.images.errors import ImageNotFound, InvalidArchive, InvalidManifest
from knarr.cri_runtime.images.oci.digest import Digest, Hasher
from knarr.cri_runtime.images.oci.manifest import OCI_INDEX, ImageConfig, Platform
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer import archive

pytestmark = pytest.mark.root
Make = Callable[..., Any]


def save(store: ImageStore, path: Path, *references: str, docker: bool = True) -> Path:
    """Save to a file."""
    path.write_bytes(b"".join(archive.save(store, archive.select_for_save(store, references), docker)))
    return path


@pytest.mark.parametrize("docker", [True, False])
async def test_saved_images_load_as_they_were(
    docker: bool, store: ImageStore, add: Make, tar: Make, e: Make, tmp_path: Path
) -> None:
    one = await add("docker.io/library/one:latest", "docker.io/library/uno:v1", layers=[tar(e("a", b"1"))])
    two = await add(layers=[tar(e("a", b"1")), tar(e("b", b"2"))], cmd=("x",))
    path = save(store, tmp_path / "x.tar", "one", "uno:v1", two.id, docker=docker)
    other = ImageStore(tmp_path / "other")
    names = await archive.load(other, uploaded(path))
    assert names == ["docker.io/library/one:latest", "docker.io/library/uno:v1", two.id]
    assert other.get("one") == one
    assert other.get(two.id) == two


async def test_saving_by_name_keeps_only_that_tag_and_saving_by_id_keeps_none(
    store: ImageStore, add: Make, tmp_path: Path
) -> None:
    image = await add("docker.io/library/one:latest", "docker.io/library/uno:v1")
    other = ImageStore(tmp_path / "other")
    await archive.load(other, uploaded(save(store, tmp_path / "x.tar", "uno:v1")))
    assert other.get(image.id).repo_tags == ("docker.io/library/uno:v1",)
    assert await archive.load(other, uploaded(save(store, tmp_path / "x.tar", image.id))) == [image.id]


async def test_the_same_images_give_the_same_archive(store: ImageStore, add: Make, tmp_path: Path) -> None:
    await add("docker.io/library/one:latest")
    assert save(store, tmp_path / "a", "one").read_bytes() == save(store, tmp_path / "b", "one").read_bytes()


async def test_an_old_docker_archive_with_links_loads(store: ImageStore, tar: Make, e: Make, tmp_path: Path) -> None:
    layer = tar(e("f", b"x"))
    config = ImageConfig(diff_ids=(Digest.of(layer),) * 2).to_bytes()
    manifest = [{"Config": "c.json", "RepoTags": ["old:v1"], "Layers": ["1/layer.tar", "2/layer.tar"]}]
    with tarfile.open(tmp_path / "old.tar.gz", "w:gz") as out:
        for info, data in (
            e("1/layer.tar", layer),
            e("2/layer.tar", type=tarfile.SYMTYPE, linkname="../1/layer.tar"),
            e("c.json", config),
            e("manifest.json", json.dumps(manifest).encode()),
        ):
            out.addfile(info, io.BytesIO(data))
    assert await archive.load(store, uploaded(tmp_path / "old.tar.gz")) == ["docker.io/library/old:v1"]
    assert len(await store.lower_dirs("old:v1")) == 2


def with_layer(tar: Make, e: Make, path: Path, blob: bytes, diff_id: Digest) -> Path:
    """Write the archive of an image with one layer."""
    manifest = json.dumps([{"Config": "c.json", "RepoTags": ["one:v1"], "Layers": ["layer"]}]).encode()
    config = ImageConfig(diff_ids=(diff_id,)).to_bytes()
    path.write_bytes(tar(e("layer", blob), e("c.json", config), e("manifest.json", manifest)))
    return path


async def test_an_uncompressed_layer_is_hashed_once(
    store: ImageStore, tar: Make, e: Make, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    layer = tar(e("f", bytes(100_000)))
    path = with_layer(tar, e, tmp_path / "x.tar", layer, Digest.of(layer))
    sizes = []
    update = Hasher.update
    monkeypatch.setattr(Hasher, "update", lambda hasher, data: sizes.append(len(data)) or update(hasher, data))
    await archive.load(store, uploaded(path))
    assert sum(sizes) // len(layer) == 1
    assert Path((await store.lower_dirs("one:v1"))[0], "f").read_bytes() == bytes(100_000)


@pytest.mark.parametrize("is_compressed", [False, True])
async def test_a_layer_must_unpack_to_its_diff_id(
    is_compressed: bool, store: ImageStore, tar: Make, e: Make, tmp_path: Path
) -> None:
    layer = tar(e("f", b"x"))
    compressed = gzip.compress(layer)
    path = with_layer(tar, e, tmp_path / "x.tar", compressed if is_compressed else layer, Digest.of(compressed))
    with pytest.raises(InvalidArchive, match=f"unpacks to {Digest.of(layer)}"):
        await archive.load(store, uploaded(path))


@pytest.mark.parametrize("name", ["", "absent/layer.tar", "empty.tar"])
async def test_an_archive_may_omit_the_layers_that_the_store_has(
    name: str, store: ImageStore, add: Make, tar: Make, e: Make, tmp_path: Path
) -> None:
    lower, top = tar(e("a", b"1")), tar(e("b", b"2"))
    config = ImageConfig(diff_ids=(Digest.of(lower), Digest.of(top))).to_bytes()
    manifest = json.dumps([{"Config": "c.json", "RepoTags": ["thin:1"], "Layers": [name, "top.tar"]}]).encode()
    thin = tmp_path / "thin.tar"
    thin.write_bytes(tar(e("empty.tar", b""), e("top.tar", top), e("c.json", config), e("manifest.json", manifest)))
    with pytest.raises(InvalidArchive):
        await archive.load(store, uploaded(thin))
    base = await add(layers=[lower])
    await archive.load(store, uploaded(thin))
    await store.remove(base.id)
    other = ImageStore(tmp_path / "other")  # the image must be complete, so that it can be saved or pushed
    await archive.load(other, uploaded(save(store, tmp_path / "whole.tar", "thin:1")))
    assert [[file.name for file in layer.iterdir()] for layer in await other.lower_dirs("thin:1")] == [["b"], ["a"]]


@pytest.mark.parametrize(
    ("entries", "says"),
    [
        ({}, "neither"),
        ({"manifest.json": b"[]"}, "no image"),
        ({"manifest.json": b"{"}, "not JSON"),
        ({"manifest.json": b'[{"Config":"gone.json"}]'}, 'references "gone.json"'),
        ({"oci-layout": b"{}", "index.json": b'{"manifests":[]}'}, "no image"),
        (
            {
                "oci-layout": b"{}",
                "index.json": b'{"manifests":[{"mediaType":"x","size":1,"digest":"sha256:%s"}]}' % (b"a" * 64),
            },
            "does not contain",
        ),
    ],
)
async def test_an_invalid_archive_is_refused(
    entries: dict[str, bytes], says: str, store: ImageStore, tar: Make, e: Make, tmp_path: Path
) -> None:
    (tmp_path / "x.tar").write_bytes(tar(*(e(name, data) for name, data in entries.items())))
    with pytest.raises(InvalidArchive, match=says):
        await archive.load(store, uploaded(tmp_path / "x.tar"))
    assert store.images() == []
    await store.sweep()
    assert store.usage().used_bytes == 0


@pytest.mark.parametrize("field", ["Layers", "RepoTags"])
async def test_fields_of_the_wrong_type_are_reported(
    field: str, store: ImageStore, tar: Make, e: Make, tmp_path: Path
) -> None:
    manifest = json.dumps([{"Config": "c.json", field: 5}]).encode()
    (tmp_path / "x.tar").write_bytes(tar(e("c.json", b"{}"), e("manifest.json", manifest)))
    with pytest.raises(InvalidManifest, match=f"{field} is not a list"):
        await archive.load(store, uploaded(tmp_path / "x.tar"))


async def test_random_bytes_are_refused(store: ImageStore, tmp_path: Path) -> None:
    (tmp_path / "noise").write_bytes(os.urandom(5000))
    with pytest.raises(InvalidArchive, match="not an image archive"):
        await archive.load(store, uploaded(tmp_path / "noise"))


@pytest.mark.parametrize("name", ["pinned:1", "pinned:1@{}", "pinned@{}"])
async def test_a_loaded_image_keeps_the_digest_of_its_index_on_every_node(
    name: str, store: ImageStore, add: Make, tar: Make, e: Make, tmp_path: Path
) -> None:
    image = await add()
    here = image.manifest.to_json() | {"platform": {"os": "linux", "architecture": Platform.host().architecture}}
    absent = here | {"digest": Digest.of(b""), "platform": {"os": "linux", "architecture": "s390x"}}
    index = json.dumps({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [absent, here]}).encode()
    digest = Digest.of(index)
    entry = {"mediaType": OCI_INDEX, "digest": digest, "size": len(index)}
    entry["annotations"] = {"io.containerd.image.name": name.format(digest)}
    blobs = [index, *map(store.blobs.read, (image.id, image.manifest.digest, image.layers[0].descriptor.digest))]
    files = {f"blobs/sha256/{Digest.of(data).hex}": data for data in blobs}
    files |= {"oci-layout": b"{}", "index.json": json.dumps({"manifests": [entry]}).encode()}
    (path := tmp_path / "x.tar").write_bytes(tar(*(e(*file) for file in files.items())))
    for node in ("first", "second"):
        names = await archive.load(ImageStore(tmp_path / node), uploaded(path))
        restarted = ImageStore(tmp_path / node)
        await restarted.sweep()
        assert restarted.get(f"pinned@{digest}").id == restarted.get(f"pinned:2@{digest}").id == image.id
        assert restarted.get(image.id).is_own == (":1" in name)  # so the kubelet does not collect it
        with pytest.raises(ImageNotFound):
            restarted.get(f"another@{digest}")
        save(restarted, path, *names)
