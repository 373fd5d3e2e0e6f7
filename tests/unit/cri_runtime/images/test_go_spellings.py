"""An image's JSON means to knarr what it means to dockerd, whose decoder is compared in test_go_json.py."""

import io
import json
import tarfile
from pathlib import Path
from typing import Any

import pytest
from support.uploads import uploaded

from knarr.cri_runtime.engine.model.docker_types import Config
from knarr.cri_runtime.engine.model.settings import merge_image_config
from knarr.cri_runtime.images.oci import manifest
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import (
    DOCKER_MANIFEST,
    OCI_LAYER,
    OCI_MANIFEST,
    Descriptor,
    Manifest,
    normalize_config,
    parse_config,
    parse_document,
)
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.archive import load
from knarr.cri_runtime.registry.manifests import read_manifest
from knarr.formats.go_json import zero_value

A, B = Digest.of(b"a"), Digest.of(b"b")


@pytest.mark.parametrize(
    "text",
    [
        '{"config": {"user": "1234"}}',
        '{"Config": {"U\u017fER": "1234"}}',
        '{"config": {"User": "0", "user": "1234"}}',
        '{"config": {"User": "0", "user": "0", "User": "1234"}}',
        '{"config": {"User": "1234", "User": null}}',
        '{"config": {"User": "1234"}, "config": {"Cmd": ["id"]}}',
        '{"CONFIG": {"User": "1234"}, "config": {}}',
    ],
)
def test_the_user_is_found_in_any_spelling_and_is_written_in_one(text: str) -> None:
    config = parse_config(text.encode())
    assert config.user == "1234"
    for written in (config.to_bytes(), normalize_config(text.encode())):
        assert json.loads(written)["config"]["User"] == "1234"
        assert written.lower().count(b'"user"') == written.lower().count(b'"config"') == 1


def test_nulls_single_strings_and_latin_1_are_read_as_by_dockerd() -> None:
    data = b'{"config": {"Labels": {"a": null, "A": "caf\xe9"}, "env": [null, "X=1"], "Cmd": "id -u"}}'
    config = parse_config(data)
    assert (config.labels, config.environment, config.cmd) == ({"a": "", "A": "caf\ufffd"}, {"X": "1"}, ("id -u",))
    container = merge_image_config(zero_value(Config), json.loads(normalize_config(data))["config"], "id")
    assert (container["Labels"], container["Env"], container["Cmd"]) == (config.labels, ["X=1"], ["id -u"])


def test_the_store_and_the_registry_find_the_same_blobs_in_a_manifest() -> None:
    config, layer = {"MediaType": None, "Digest": A, "Size": 1}, {"DIGEST": B, "SIZE": 1}
    body = {"SchemaVersion": 2, "mediaType": None, "Config": config, "Layers": [layer], "manifests": None}
    document = parse_document(data := json.dumps(body).encode())
    assert isinstance(document, Manifest)
    assert (document.config.digest, document.layers[0].digest) == read_manifest(data, OCI_MANIFEST).blobs == (A, B)


@pytest.mark.parametrize("config_type", ["application/octet-stream", "application/json", "text/html"])
@pytest.mark.parametrize(
    ("fields", "layer_type", "is_image"),
    [
        ({"mediaType": DOCKER_MANIFEST}, "application/octet-stream", True),
        ({}, f"{OCI_LAYER}+gzip", True),
        ({}, "text/plain", False),
        ({"artifactType": "application/example"}, OCI_LAYER, False),
    ],
)
def test_a_mislabeled_config_makes_an_image_unless_the_rest_is_an_artifact(
    config_type: str, fields: dict[str, str], layer_type: str, is_image: bool
) -> None:
    config, layer = ({"mediaType": kind, "digest": A, "size": 1} for kind in (config_type, layer_type))
    document = parse_document(json.dumps({"schemaVersion": 2, "config": config, "layers": [layer], **fields}).encode())
    assert (document.artifact_type == "") == is_image


async def test_a_docker_archive_may_use_any_case(store: ImageStore, tmp_path: Path) -> None:
    files = {"manifest.json": b'[{"config": "c", "repoTags": ["app:1"]}]', "c": b'{"Config": {"user": "1234"}}'}
    with tarfile.open(tmp_path / "app.tar", "w") as archive:
        for name, data in files.items():
            info = tarfile.TarInfo(name)
            info.size = len(data)
            archive.addfile(info, io.BytesIO(data))
    await load(store, uploaded(tmp_path / "app.tar"))
    assert ImageStore(store.root).get("app:1").config.user == "1234"


async def test_an_image_that_an_earlier_release_took_for_an_artifact_is_pulled_again(
    lab: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    blob = b'{"config": {"Cmd": ["old"]}}'
    config = Descriptor("application/octet-stream", lab.store.blobs.put(blob), len(blob))
    data = Manifest(DOCKER_MANIFEST, config, ()).to_bytes()
    top = Descriptor(DOCKER_MANIFEST, lab.store.blobs.put(data), len(data))
    name = f"{lab.address}/old:1"
    with monkeypatch.context() as earlier:
        earlier.setattr(manifest, "MISLABELED_CONFIGS", ())
        await lab.store.add_artifact(top, {name: top, f"{lab.address}/old@{top.digest}": top})
        await lab.pusher.push(name, name)
    await lab.puller.pull(name)
    assert (lab.store.get(name).config.cmd, lab.store.artifacts()) == (("old",), [])
