"""Interoperability in both directions with Debian's docker-registry, and with skopeo for OCI layout directories."""

import asyncio
import hashlib
import json
import shutil
import urllib.request
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.images.client.hosts import load_registries
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.registry.serve import Options
from knarr.cri_runtime.registry.serve import running as mirroring
from knarr.protos.knarr import images_pb2 as pb

pytestmark = pytest.mark.root
Call = Callable[..., Awaitable[Any]]
FILES = {"a": b"A", "b": b"B" * 100_000}
DOCKERFILE = 'FROM scratch\nCOPY a /d/a\nCOPY b /d/b\nENTRYPOINT ["/d/a"]\n'


async def test_push_to_and_pull_from_a_stock_registry(runtime: Any, stock: str, build: Call, tool: Call) -> None:
    image_id = await build("x", DOCKERFILE, FILES)
    result = await runtime.ctl("push", "x", f"{stock}/a/x:v1")
    assert result.code == 0, result.err
    again = await runtime.ctl("push", "x", f"{stock}/a/x:v1")
    assert again.out.count("Already exists") == 3
    mounted = await runtime.ctl("push", "x", f"{stock}/b/x:v1")
    assert mounted.out.count("Mounted from another repository") >= 2
    await runtime.images.Remove(pb.RemoveRequest(image=image_id, force=True))
    result = await runtime.ctl("pull", f"{stock}/b/x:v1")
    assert result.code == 0, result.err
    assert runtime.subsystem.store.get(f"{stock}/b/x:v1").id == image_id
    missing = await runtime.ctl("pull", f"{stock}/b/x:v2")
    assert (missing.code, "not found in registry" in missing.err) == (1, True)


async def test_an_image_of_a_stock_registry_moves_to_the_builtin_registry_and_back(
    runtime: Any, stock: str, registry: str, build: Call, tool: Call
) -> None:
    image_id = await build("x", DOCKERFILE, FILES)
    assert (await runtime.ctl("push", "x", f"{registry}/x:v1")).code == 0
    options = ["--src-tls-verify=false", "--dest-tls-verify=false"]
    await tool("skopeo", "copy", *options, f"docker://{registry}/x:v1", f"docker://{stock}/x:v1")
    await tool("skopeo", "copy", *options, f"docker://{stock}/x:v1", f"docker://{registry}/y:v1")
    await runtime.images.Remove(pb.RemoveRequest(image=image_id, force=True))
    assert (await runtime.ctl("pull", f"{registry}/y:v1")).code == 0
    assert runtime.subsystem.store.get(f"{registry}/y:v1").id == image_id


async def test_layout_directories_both_ways(runtime: Any, build: Call, tool: Call, tmp_path: Path) -> None:
    image_id = await build("x", DOCKERFILE, FILES)
    knarr_path = tmp_path / "ours"
    skopeo_path = tmp_path / "theirs"
    result = await runtime.ctl("save", "--format", "oci-dir", "-o", knarr_path, "x")
    assert result.code == 0, result.err
    assert sorted(p.name for p in knarr_path.iterdir()) == ["blobs", "index.json", "oci-layout"]
    await tool("umoci", "unpack", "--image", f"{knarr_path}:latest", f"{tmp_path}/bundle")
    assert (tmp_path / "bundle/rootfs/d/b").read_bytes() == FILES["b"]
    await tool("skopeo", "copy", f"oci:{knarr_path}:latest", f"oci:{skopeo_path}:y/z:v1")
    await runtime.images.Remove(pb.RemoveRequest(image="x"))
    result = await runtime.ctl("load", "-i", skopeo_path)
    assert (result.code, result.out) == (0, "Loaded image: y/z:v1\n"), result.err
    assert runtime.subsystem.store.get("y/z:v1").id == image_id
    assert (await runtime.ctl("save", "--format", "oci-dir", "-o", knarr_path, "y/z:v1")).code == 1
    (skopeo_path / "index.json").write_text("{")
    broken = await runtime.ctl("load", "-i", skopeo_path)
    assert (broken.code, "index.json is not JSON" in broken.err) == (1, True)


async def test_an_index_passes_through_intact(
    runtime: Any, stock: str, registry: str, build: Call, tool: Call, tmp_path: Path
) -> None:
    """After we pull and push an index, skopeo finds it unchanged, with every platform, in a stock registry."""
    await build("x", DOCKERFILE, FILES)
    assert (await runtime.ctl("push", "x", f"{registry}/x:v1")).code == 0
    raw = await tool("skopeo", "inspect", "--raw", "--tls-verify=false", f"docker://{registry}/x:v1")
    digest = f"sha256:{hashlib.sha256(raw.raw).hexdigest()}"
    size = len(raw.raw)
    kind = "application/vnd.oci.image"
    entries = [
        {
            "mediaType": f"{kind}.manifest.v1+json",
            "digest": digest,
            "size": size,
            "platform": {"os": "linux", "architecture": architecture},
        }
        for architecture in ("amd64", "arm64")
    ]
    index = json.dumps({"schemaVersion": 2, "mediaType": f"{kind}.index.v1+json", "manifests": entries}).encode()
    request = urllib.request.Request(
        f"http://{registry}/v2/x/manifests/all", index, {"Content-Type": f"{kind}.index.v1+json"}, method="PUT"
    )
    with await asyncio.to_thread(urllib.request.urlopen, request) as response:
        assert response.status == 201
    result = await runtime.ctl("pull", "--all-platforms", f"{registry}/x:all")
    assert result.code == 0, result.err
    result = await runtime.ctl("push", f"{registry}/x:all", f"{stock}/x:all")
    assert result.code == 0, result.err
    inspected = await tool("skopeo", "inspect", "--raw", "--tls-verify=false", f"docker://{stock}/x:all")
    assert inspected.raw == index
    await tool("skopeo", "copy", "--all", "--src-tls-verify=false", f"docker://{stock}/x:all", f"oci:{tmp_path}/all:x")


async def test_a_lab_works_offline_after_the_first_pull(
    runtime: Any, stock: str, build: Call, tool: Call, tmp_path: Path
) -> None:
    """As with ``ctl up --mirror``: the local registry caches what it fetches, and the runtime tries it first."""
    image_id = await build("x", DOCKERFILE, FILES)
    assert (await runtime.ctl("push", "x", f"{stock}/lab/x:v1")).code == 0
    file = tmp_path / "registries.toml"
    options = Options(mirror=f"http://{stock}")
    async with mirroring(tmp_path / "mirror", "127.0.0.1:0", options) as local, Session() as session:
        file.write_text(f'["lab.test"]\nmirrors = ["http://{local}"]\n')
        first, second = (Puller(ImageStore(tmp_path / n), load_registries(file), session) for n in ("one", "two"))
        assert (await first.pull("lab.test/lab/x:v1")).id == image_id
        await tool("skopeo", "delete", "--tls-verify=false", f"docker://{stock}/lab/x:v1")
        shutil.rmtree(tmp_path / "stock/docker/registry/v2/blobs")  # the upstream registry is now empty
        assert (await second.pull("lab.test/lab/x:v1")).id == image_id
