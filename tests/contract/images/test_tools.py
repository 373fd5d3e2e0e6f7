"""Interoperability with skopeo and umoci in both directions: registry, archives, layers."""

import json
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.protos.knarr import images_pb2 as pb

pytestmark = pytest.mark.root
Call = Callable[..., Awaitable[Any]]
FILES = {"a": b"A", "b": b"B" * 100_000}
DOCKERFILE = 'FROM scratch\nCOPY a /d/a\nCOPY b /d/b\nCOPY a /gone\nUSER 5\nENV X=y\nENTRYPOINT ["/d/a"]\n'


async def pull(runtime: Any, name: str) -> str:
    """Pull over the socket; returns the id."""
    return str([message async for message in runtime.images.Pull(pb.PullRequest(image=name))][-1].result)


async def push(runtime: Any, name: str, target: str) -> str:
    """Push over the socket; returns the digest."""
    return str([m async for m in runtime.images.Push(pb.PushRequest(image=name, target=target))][-1].result)


async def test_skopeo_reads_what_we_pushed(runtime: Any, registry: str, build: Call, tool: Call) -> None:
    await build("x", DOCKERFILE, FILES)
    digest = await push(runtime, "x", f"{registry}/x:v1")
    result = await tool("skopeo", "inspect", "--tls-verify=false", f"docker://{registry}/x:v1")
    inspected = json.loads(result.out)
    assert (inspected["Digest"], len(inspected["Layers"]), inspected["Env"][-1]) == (digest, 3, "X=y")
    result = await tool("skopeo", "list-tags", "--tls-verify=false", f"docker://{registry}/x")
    assert json.loads(result.out)["Tags"] == ["v1"]


@pytest.mark.parametrize(
    ("form", "compression"), [("oci", "gzip"), ("oci", "zstd"), ("oci", "none"), ("v2s2", "gzip"), ("v2s2", "none")]
)
async def test_an_image_that_skopeo_pushed_round_trips_unchanged(
    runtime: Any, registry: str, build: Call, tool: Call, tmp_path: Path, form: str, compression: str
) -> None:
    image_id = await build("x", DOCKERFILE, FILES)
    lower = [sorted(p.name for p in path.rglob("*")) for path in await runtime.subsystem.store.lower_dirs(image_id)]
    await push(runtime, "x", f"{registry}/x:v1")
    options = ["--dest-compress", f"--dest-compress-format={compression}"] if compression != "none" else []
    options = options or ["--dest-decompress"]
    await tool("skopeo", "copy", "--src-tls-verify=false", *options, f"docker://{registry}/x:v1", f"dir:{tmp_path}/d")
    await tool(
        "skopeo",
        "copy",
        "--dest-tls-verify=false",
        "-f",
        form,
        f"dir:{tmp_path}/d",
        f"docker://{registry}/again:{form}",
    )
    await runtime.images.Remove(pb.RemoveRequest(image="x", force=True))
    await runtime.images.Prune(pb.PruneRequest(all=True))
    pulled = await pull(runtime, f"{registry}/again:{form}")
    image = runtime.subsystem.store.get(pulled)
    assert (image.config.user, image.config.environment["X"], image.config.entrypoint) == ("5", "y", ("/d/a",))
    assert [
        sorted(p.name for p in path.rglob("*")) for path in await runtime.subsystem.store.lower_dirs(pulled)
    ] == lower


async def test_umoci_unpacks_what_we_built(runtime: Any, build: Call, tool: Call, tmp_path: Path) -> None:
    await build("x", DOCKERFILE, FILES)
    data = b"".join([c.data async for c in runtime.images.Save(pb.SaveRequest(images=["x"], format=1))])
    (tmp_path / "x.tar").write_bytes(data)
    await tool("skopeo", "copy", f"oci-archive:{tmp_path}/x.tar", f"oci:{tmp_path}/oci:x")
    await tool("umoci", "unpack", "--image", f"{tmp_path}/oci:x", f"{tmp_path}/bundle")
    assert (tmp_path / "bundle/rootfs/d/b").read_bytes() == FILES["b"]


async def test_umoci_unpacks_an_image_that_was_pulled_with_a_docker_manifest(
    runtime: Any, registry: str, build: Call, tool: Call, tmp_path: Path
) -> None:
    await build("x", DOCKERFILE, FILES)
    await push(runtime, "x", f"{registry}/x:v1")
    flags = ["--src-tls-verify=false", "--dest-tls-verify=false", "--format=v2s2", f"--digestfile={tmp_path}/digest"]
    await tool("skopeo", "copy", *flags, f"docker://{registry}/x:v1", f"docker://{registry}/x:v2")
    await runtime.images.Remove(pb.RemoveRequest(image="x", force=True))
    await pull(runtime, f"{registry}/x:v2")
    digest = (tmp_path / "digest").read_text()
    for layout, name in (("tagged", f"{registry}/x:v2"), ("pinned", f"{registry}/x@{digest}")):
        request = pb.SaveRequest(images=[name], format=pb.SaveRequest.OCI_ARCHIVE)
        (tmp_path / "x.tar").write_bytes(b"".join([chunk.data async for chunk in runtime.images.Save(request)]))
        (tmp_path / layout).mkdir()
        await tool("tar", "-xf", f"{tmp_path}/x.tar", "-C", f"{tmp_path}/{layout}")
    await tool("umoci", "unpack", "--image", f"{tmp_path}/tagged:v2", f"{tmp_path}/bundle")
    assert (tmp_path / "bundle/rootfs/d/b").read_bytes() == FILES["b"]
    assert json.loads((tmp_path / "pinned/index.json").read_text())["manifests"][0]["digest"] == digest


async def test_whiteouts_of_umoci_hide_files(
    runtime: Any, registry: str, build: Call, tool: Call, tmp_path: Path
) -> None:
    await build("x", DOCKERFILE, FILES)
    await push(runtime, "x", f"{registry}/x:v1")
    layout = f"{tmp_path}/oci:x"
    bundle = f"{tmp_path}/bundle"
    await tool("skopeo", "copy", "--src-tls-verify=false", f"docker://{registry}/x:v1", f"oci:{layout}")
    await tool("umoci", "unpack", "--image", layout, bundle)
    (Path(bundle) / "rootfs/gone").unlink()
    (Path(bundle) / "rootfs/d/new").write_text("new")
    await tool("umoci", "repack", "--image", layout, bundle)
    await tool("skopeo", "copy", "--dest-tls-verify=false", f"oci:{layout}", f"docker://{registry}/x:v2")
    top = (await runtime.subsystem.store.lower_dirs(await pull(runtime, f"{registry}/x:v2")))[0]
    assert (top / "gone").is_char_device()
    assert (top / "d/new").read_text() == "new"


@pytest.mark.parametrize("kind", ["docker-archive", "oci-archive"])
async def test_archives_both_ways(runtime: Any, build: Call, tool: Call, tmp_path: Path, kind: str) -> None:
    image_id = await build("x", DOCKERFILE, FILES)
    form = pb.SaveRequest.DOCKER_ARCHIVE if kind == "docker-archive" else pb.SaveRequest.OCI_ARCHIVE
    knarr_path = tmp_path / "ours.tar"
    skopeo_path = tmp_path / "theirs.tar"
    data = b"".join([c.data async for c in runtime.images.Save(pb.SaveRequest(images=["x"], format=form))])
    knarr_path.write_bytes(data)
    await tool("skopeo", "copy", f"{kind}:{knarr_path}", f"{kind}:{skopeo_path}:y/z:v1")
    await runtime.images.Remove(pb.RemoveRequest(image="x"))

    async def chunks() -> Any:
        yield pb.Chunk(data=skopeo_path.read_bytes())

    loaded = await runtime.images.Load(chunks())
    assert list(loaded.images) == ["docker.io/y/z:v1"]
    image = runtime.subsystem.store.get("y/z:v1")
    assert image.config.entrypoint == ("/d/a",)
    assert image.config.diff_ids == runtime.subsystem.store.get(image.id).config.diff_ids
    assert kind == "docker-archive" or image.id == image_id


async def test_skopeo_deletes_and_mirrors(runtime: Any, registry: str, build: Call, tool: Call, tmp_path: Path) -> None:
    await build("x", DOCKERFILE, FILES)
    await push(runtime, "x", f"{registry}/a/b/x:v1")
    (tmp_path / "sync").mkdir()
    source, target = f"{registry}/a/b/x", tmp_path / "sync"
    await tool("skopeo", "sync", "--src-tls-verify=false", "--src", "docker", "--dest", "dir", source, target)
    assert list(target.rglob("manifest.json"))
    await tool("skopeo", "delete", "--tls-verify=false", f"docker://{registry}/a/b/x:v1")
    with pytest.raises(Exception, match="not found in registry"):
        await pull(runtime, f"{registry}/a/b/x:v1")
