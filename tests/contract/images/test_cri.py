"""The CRI image service, tested against the CRI specification and the assertions of its validation suite."""

import asyncio
import base64
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import grpc
import pytest

from knarr.cri_runtime.registry.serve import Options, running
from knarr.linux.passwords import crypt
from knarr.protos.cri import runtime_pb2 as cri
from knarr.protos.knarr import images_pb2 as pb

pytestmark = pytest.mark.root
Call = Callable[..., Awaitable[Any]]


def spec(name: str) -> cri.ImageSpec:
    """An image by name."""
    return cri.ImageSpec(image=name)


@pytest.fixture
async def pushed(runtime: Any, registry: str, build: Call) -> dict[str, str]:
    """Images in the registry, not in the store: name to id."""
    ids = {}
    for name, user in (("root", ""), ("uid", "USER 1002:x\n"), ("name", "USER www-data:x\n")):
        image_id = await build(name, f"FROM scratch\nCOPY f /f\n{user}", {"f": name.encode()})
        target = f"{registry}/test/{name}:v1"
        async for message in runtime.images.Push(pb.PushRequest(image=name, target=target)):
            ids["digest:" + name] = message.result
        ids[target] = ids[name] = image_id
    await runtime.images.Prune(pb.PruneRequest(all=True))
    return ids


async def test_pull_status_list_remove(runtime: Any, registry: str, pushed: dict[str, str]) -> None:
    name = f"{registry}/test/root:v1"
    pulled = await runtime.cri.PullImage(cri.PullImageRequest(image=spec(name)))
    assert pulled.image_ref == pushed[name]
    by_digest = f"{registry}/test/root@{pushed['digest:root']}"
    for reference in (name, pulled.image_ref, pulled.image_ref[:20], by_digest):
        image = (await runtime.cri.ImageStatus(cri.ImageStatusRequest(image=spec(reference)))).image
        assert (image.id, list(image.repo_tags), list(image.repo_digests)) == (pulled.image_ref, [name], [by_digest])
        assert image.size > 0
    listed = await runtime.cri.ListImages(cri.ListImagesRequest(filter=cri.ImageFilter(image=spec(name))))
    assert [i.id for i in listed.images] == [pulled.image_ref]
    streamed = [i.id async for page in runtime.cri.StreamImages(cri.StreamImagesRequest()) for i in page.images]
    assert streamed == [pulled.image_ref]
    await asyncio.gather(*(runtime.cri.RemoveImage(cri.RemoveImageRequest(image=spec(name))) for _ in range(3)))
    assert not (await runtime.cri.ImageStatus(cri.ImageStatusRequest(image=spec(name)))).HasField("image")
    assert not (await runtime.cri.ListImages(cri.ListImagesRequest())).images


@pytest.mark.parametrize(
    "auth",
    [cri.AuthConfig(username="bob", password="secret"), cri.AuthConfig(auth=base64.b64encode(b"bob:secret").decode())],
    ids=["name and password", "both in one"],
)
async def test_a_pull_may_include_credentials(runtime: Any, build: Call, tmp_path: Path, auth: cri.AuthConfig) -> None:
    image_id = await build("x", "FROM scratch\nCOPY f /f\n", {"f": b"x"})
    (tmp_path / "users").write_text(f"bob:{crypt(b'secret', b'$6$rounds=1000$salt').decode()}\n")
    async with running(tmp_path / "guarded", "127.0.0.1:0", Options(users=tmp_path / "users")) as address:
        login = pb.Auth(username="bob", password="secret")
        async for _ in runtime.images.Push(pb.PushRequest(image="x", target=f"{address}/x", auth=login)):
            pass
        await runtime.images.Prune(pb.PruneRequest(all=True))
        with pytest.raises(grpc.aio.AioRpcError, match="denied access to an anonymous user"):
            await runtime.cri.PullImage(cri.PullImageRequest(image=spec(f"{address}/x")))
        pulled = await runtime.cri.PullImage(cri.PullImageRequest(image=spec(f"{address}/x"), auth=auth))
    assert pulled.image_ref == image_id


async def test_an_image_pulled_by_digest_has_no_tag(runtime: Any, registry: str, pushed: dict[str, str]) -> None:
    name = f"{registry}/test/root@{pushed['digest:root']}"
    await runtime.cri.PullImage(cri.PullImageRequest(image=spec(name)))
    (image,) = (await runtime.cri.ListImages(cri.ListImagesRequest())).images
    assert (list(image.repo_tags), list(image.repo_digests)) == ([], [name])


async def test_the_user_is_a_number_or_a_name(runtime: Any, registry: str, pushed: dict[str, str]) -> None:
    images = {}
    for name in ("root", "uid", "name"):
        await runtime.cri.PullImage(cri.PullImageRequest(image=spec(f"{registry}/test/{name}:v1")))
        images[name] = (await runtime.cri.ImageStatus(cri.ImageStatusRequest(image=spec(pushed[name])))).image
    assert (images["uid"].uid.value, images["uid"].username) == (1002, "")
    assert (images["name"].HasField("uid"), images["name"].username) == (False, "www-data")
    assert (images["root"].HasField("uid"), images["root"].username) == (False, "")


async def test_verbose_status_has_the_config(runtime: Any, build: Call) -> None:
    await build("x", "FROM scratch\nLABEL a=b")
    response = await runtime.cri.ImageStatus(cri.ImageStatusRequest(image=spec("x"), verbose=True))
    assert '"imageSpec"' in response.info["info"]


async def test_the_file_system_is_reported(runtime: Any, build: Call) -> None:
    await build("x", "FROM scratch\nCOPY f /f", {"f": b"x" * 1000})
    (filesystem,) = (await runtime.cri.ImageFsInfo(cri.ImageFsInfoRequest())).image_filesystems
    assert filesystem.timestamp > 0
    assert filesystem.used_bytes.value > 1000
    assert filesystem.inodes_used.value > 0
    assert filesystem.fs_id.mountpoint == str(runtime.subsystem.store.root)


@pytest.mark.parametrize(
    ("name", "code", "says"),
    [
        ("", grpc.StatusCode.INVALID_ARGUMENT, "empty"),
        ("Bad Name", grpc.StatusCode.INVALID_ARGUMENT, "invalid image name"),
        ("127.0.0.1:1/x", grpc.StatusCode.UNKNOWN, "RegistryUnavailable: 127.0.0.1:1/x:latest: registry 127.0.0.1:1"),
        ("REGISTRY/nosuch", grpc.StatusCode.NOT_FOUND, "not found in registry"),
    ],
)
async def test_failed_pulls(runtime: Any, registry: str, name: str, code: grpc.StatusCode, says: str) -> None:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await runtime.cri.PullImage(cri.PullImageRequest(image=spec(name.replace("REGISTRY", registry))))
    assert caught.value.code() == code
    assert says in str(caught.value.details())


async def test_a_pull_past_its_deadline_is_aborted(runtime: Any, registry: str, pushed: dict[str, str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent, pytest.raises(grpc.aio.AioRpcError) as caught:
        stalled = spec(f"127.0.0.1:{silent.getsockname()[1]}/test/root:v1")
        await runtime.cri.PullImage(cri.PullImageRequest(image=stalled), timeout=0.1)
    assert caught.value.code() == grpc.StatusCode.DEADLINE_EXCEEDED
    with suppress(grpc.aio.AioRpcError):  # usually aborted at its start, which must not affect the next pull
        await runtime.cri.PullImage(cri.PullImageRequest(image=spec(f"{registry}/test/root:v1")), timeout=0.001)
    pulled = await runtime.cri.PullImage(cri.PullImageRequest(image=spec(f"{registry}/test/root:v1")))
    assert pulled.image_ref == pushed["root"]


async def test_absent_images_are_not_an_error(runtime: Any) -> None:
    assert not (await runtime.cri.ImageStatus(cri.ImageStatusRequest(image=spec("nosuch")))).HasField("image")
    await runtime.cri.RemoveImage(cri.RemoveImageRequest(image=spec("nosuch")))
    listed = await runtime.cri.ListImages(cri.ListImagesRequest(filter=cri.ImageFilter(image=spec("nosuch"))))
    assert not listed.images


async def test_only_images_that_no_registry_has_are_pinned(
    runtime: Any, registry: str, pushed: dict[str, str], build: Call
) -> None:
    """The kubelet's image garbage collection then skips images that could not be pulled again."""

    async def pinned() -> dict[str, bool]:
        images = (await runtime.cri.ListImages(cri.ListImagesRequest())).images
        return {tag: image.pinned for image in images for tag in image.repo_tags}

    name = f"{registry}/test/root:v1"
    await runtime.cri.PullImage(cri.PullImageRequest(image=spec(name)))
    await build("mine", "FROM scratch\nCOPY f /f\n", {"f": b"mine"})
    assert await pinned() == {name: False, "docker.io/library/mine:latest": True}
    await runtime.images.Tag(pb.TagRequest(source=name, target="my-own-name"))
    assert (await pinned())[name]
    await runtime.images.Remove(pb.RemoveRequest(image="my-own-name"))
    async for _ in runtime.images.Push(pb.PushRequest(image="mine", target=f"{registry}/test/mine:v1")):
        pass
    await runtime.images.Tag(pb.TagRequest(source="mine", target=f"{registry}/test/mine:v1"))
    await runtime.images.Remove(pb.RemoveRequest(image="mine"))
    assert await pinned() == {name: False, f"{registry}/test/mine:v1": False}


async def test_removal_through_cri_also_frees_the_build_cache(runtime: Any, build: Call) -> None:
    await build("kept", "FROM scratch\nCOPY f /kept\n", {"f": b"k" * 100_000})
    await build("gone", "FROM scratch\nCOPY f /gone\n", {"f": b"g" * 100_000})
    chains = {
        image.repo_tags[0].partition(":")[0][-4:]: image.layers[0].chain_id
        for image in runtime.subsystem.store.images()
    }
    await runtime.images.Remove(pb.RemoveRequest(image="gone"))
    assert runtime.subsystem.store.snapshots.get(chains["gone"]) is not None  # docker's rmi keeps the cache
    again = await build("gone", "FROM scratch\nCOPY f /gone\n", {"f": b"g" * 100_000})
    await runtime.cri.RemoveImage(cri.RemoveImageRequest(image=spec(again)))
    assert runtime.subsystem.store.snapshots.get(chains["gone"]) is None
    assert runtime.subsystem.store.snapshots.get(chains["kept"]) is not None
