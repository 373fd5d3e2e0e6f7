"""Pull and push against our registry, and against one that misbehaves. Needs root: layers are unpacked."""

import asyncio
import base64
import random
import threading
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from support.waiting import until_async

from knarr.cri_runtime.images.client.hosts import Auth, Registries, Settings
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.errors import (
    ContentMismatch,
    ImageError,
    InvalidManifest,
    NotInRegistry,
    RegistryDenied,
    RegistryError,
    RegistryUnavailable,
    UnsafeLayer,
)
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import OCI_CONFIG, OCI_INDEX, OCI_MANIFEST, Platform, dump
from knarr.cri_runtime.images.progress import Progress
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher

pytestmark = [pytest.mark.slow, pytest.mark.root]
Make = Callable[..., Any]
Lab = Any
Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
Fault = Callable[[web.Request, Handler], Awaitable[web.StreamResponse]]


async def test_a_pushed_image_can_be_pulled_again(lab: Lab, add: Make, tar: Make, e: Make, tmp_path: Path) -> None:
    image = await add("docker.io/library/kubia:latest", layers=[tar(e("a", b"1")), tar(e("b", b"2"))], cmd=("x",))
    digest = await lab.pusher.push("kubia", f"{lab.address}/luksa/kubia:v1")
    other = ImageStore(tmp_path / "other")
    pulled = await Puller(other, Registries(), lab.session).pull(f"{lab.address}/luksa/kubia:v1")
    assert (pulled.id, pulled.layers, pulled.config) == (image.id, image.layers, image.config)
    assert pulled.repo_tags == (f"{lab.address}/luksa/kubia:v1",)
    assert pulled.repo_digests == (f"{lab.address}/luksa/kubia@{digest}",)
    assert lab.store.get("kubia").repo_digests == pulled.repo_digests


async def test_a_pull_by_digest_adds_no_tag(lab: Lab, add: Make, tmp_path: Path) -> None:
    await add("docker.io/library/kubia:latest")
    digest = await lab.pusher.push("kubia", f"{lab.address}/kubia:v1")
    other = ImageStore(tmp_path / "other")
    pulled = await Puller(other, Registries(), lab.session).pull(f"{lab.address}/kubia@{digest}")
    assert pulled.repo_tags == ()
    assert pulled.repo_digests == (f"{lab.address}/kubia@{digest}",)


async def test_only_what_is_missing_is_sent(lab: Lab, add: Make, tar: Make, e: Make) -> None:
    base = tar(e("base", b"x" * 1000))
    await add("docker.io/library/one:latest", layers=[base])
    await add("docker.io/library/two:latest", layers=[base, tar(e("more", b"y"))])
    seen: list[Progress] = []
    await lab.pusher.push("one", f"{lab.address}/one", report=seen.append)
    await lab.pusher.push("one", f"{lab.address}/one", report=lambda p: seen.append(p))
    again = [p.status for p in seen[-3:] if p.id]
    assert again == ["exists", "exists"]
    seen.clear()
    await lab.pusher.push("two", f"{lab.address}/two", report=seen.append)
    base_digest = lab.store.get("one").layers[0].descriptor.digest
    assert {p.status for p in seen if p.id == base_digest} == {"mounted"}


async def test_concurrent_pulls_share_each_download(add: Make, store: ImageStore, tmp_path: Path, faulty: Any) -> None:
    fetched: list[str] = []

    async def count(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" and "/blobs/sha256" in request.path:
            fetched.append(request.path.rpartition("/")[2])
            await asyncio.sleep(0.05)
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", count) as address, Session() as session:
        for name in ("a", "b"):
            await Pusher(store, Registries(), session).push("kubia", f"{address}/{name}")
        puller = Puller(ImageStore(tmp_path / "other"), Registries(), session)
        images = await asyncio.gather(*(puller.pull(f"{address}/{name}") for name in "abaabb"))
    assert len({image.id for image in images}) == 1
    assert sorted(fetched) == sorted(set(fetched))


async def test_a_pull_that_waits_for_another_reports_the_same_progress(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    layer = (await add("docker.io/library/kubia:latest")).layers[0].descriptor.digest
    first: list[Progress] = []
    second: list[Progress] = []

    async def delay(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" and request.path.endswith(layer):
            await until_async(lambda: puller._fetch._locks._locks[layer][1] == 2)  # both pulls need the layer
        return await handler(request)

    async with faulty(tmp_path / "r", delay) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/a")
        puller = Puller(ImageStore(tmp_path / "other"), Registries(), session)
        await asyncio.gather(*(puller.pull(f"{address}/a", report=seen.append) for seen in (first, second)))
    for seen in (first, second):
        assert {"downloading", "done"} <= {progress.status for progress in seen if progress.id == layer}


async def test_concurrent_callers_see_one_unpacking(add: Make, store: ImageStore, tmp_path: Path) -> None:
    image = await add("docker.io/library/kubia:latest")
    blob = image.layers[0].descriptor.digest
    diff_id = image.layers[0].diff_id
    other = ImageStore(tmp_path / "other")
    other.blobs.put(store.blobs.read(blob), blob)
    seen: list[Progress] = []
    await asyncio.gather(*(other.snapshots.ensure(blob, diff_id, [diff_id], report=seen.append) for _ in range(2)))
    assert [progress.status for progress in seen].count("unpacked") == 2


async def test_an_abandoned_pull_does_not_cancel_other_pulls(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    started = asyncio.Event()
    abandoned = asyncio.Event()

    async def slow(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" and "/blobs/" in request.path:
            started.set()
            await abandoned.wait()
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", slow) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        puller = Puller(ImageStore(tmp_path / "other"), Registries(), session)
        first = asyncio.create_task(puller.pull(f"{address}/k"))
        await started.wait()
        second = asyncio.create_task(puller.pull(f"{address}/k"))
        first.cancel()
        await asyncio.wait([first])
        abandoned.set()
        assert (await second).repo_tags == (f"{address}/k:latest",)


async def test_a_pull_restores_content_that_is_removed_concurrently(
    add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    started = threading.Event()
    go = threading.Event()
    relied = asyncio.Event()
    removals: list[asyncio.Task[Any]] = []

    async def remove(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" and request.path.endswith("/new/manifests/latest"):
            removals.append(asyncio.create_task(other.remove(old.id)))
            await asyncio.to_thread(started.wait)
        return await handler(request)

    def sweep(keep: set[Digest]) -> int:
        started.set()
        go.wait()
        return real_sweep(keep)

    def note(progress: Progress) -> None:
        if progress.id == old.layers[0].descriptor.digest:
            relied.set()

    shared = tar(e("shared", b"s"))
    old = await add("docker.io/library/old:latest", layers=[shared])
    new = await add("docker.io/library/new:latest", layers=[shared, tar(e("own", b"o"))])
    other = ImageStore(tmp_path / "other")
    async with faulty(tmp_path / "r", remove) as address, Session() as session:
        for name in ("old", "new"):
            await Pusher(store, Registries(), session).push(name, f"{address}/{name}")
        puller = Puller(other, Registries(), session)
        real_sweep = other.snapshots.sweep
        await puller.pull(f"{address}/old")
        monkeypatch.setattr(other.snapshots, "sweep", sweep)
        pull = asyncio.create_task(puller.pull(f"{address}/new", report=note))
        await asyncio.wait([asyncio.create_task(relied.wait())], timeout=0.3)  # time to reuse the layer, if it could
        go.set()
        assert (await pull).id == new.id
        await removals[0]
    assert all(layer.descriptor.digest in other.blobs for layer in new.layers)
    assert [path.is_dir() for path in await other.lower_dirs(new.id)] == [True, True]


async def test_an_interrupted_download_resumes(
    add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any
) -> None:
    ranges: list[str] = []

    async def cut(request: web.Request, handler: Handler) -> web.StreamResponse:
        is_layer = request.method == "GET" and request.path.endswith(layer)
        if is_layer:
            ranges.append(request.headers.get("Range", ""))
        if not is_layer or len(ranges) > 1:
            return await handler(request)
        response = web.StreamResponse(headers={"Content-Length": str(len(blob))})
        await response.prepare(request)
        await response.write(blob[:1000])
        assert request.transport is not None
        request.transport.close()
        return response

    data = random.Random(1).randbytes(100_000)
    image = await add("docker.io/library/kubia:latest", layers=[tar(e("big", data))])
    layer = image.layers[0].descriptor.digest
    blob = store.blobs.read(layer)
    async with faulty(tmp_path / "r", cut) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        pulled = await Puller(ImageStore(tmp_path / "other"), Registries(), session).pull(f"{address}/k")
    assert pulled.id == image.id
    assert ranges == ["", "bytes=1000-"]


async def respond(data: bytes, content_type: str = OCI_MANIFEST) -> web.StreamResponse:
    """Return a plain response."""
    return web.Response(body=data, headers={"Content-Type": content_type})


def replacing(part: str, data: bytes, content_type: str = OCI_MANIFEST) -> Fault:
    """A registry that responds with ``data`` to GETs with ``part`` in their path."""

    async def fault(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" and part in request.path:
            return await respond(data, content_type)
        return await handler(request)

    return fault


@pytest.mark.parametrize(
    ("fault", "error"),
    [
        (replacing("/blobs/", b"something else"), ContentMismatch),
        (replacing("/manifests/", b"{}"), InvalidManifest),
        (replacing("/manifests/", b"x" * (5 << 20)), InvalidManifest),
        (replacing("/manifests/", b'{"schemaVersion":2,"manifests":[]}', OCI_INDEX), InvalidManifest),
        (replacing("/manifests/", b"<html>", "text/html"), InvalidManifest),
    ],
)
async def test_invalid_content_from_a_registry_leaves_the_store_unchanged(
    fault: Fault, error: type[ImageError], add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    await add("docker.io/library/kubia:latest")
    other = ImageStore(tmp_path / "other")
    async with faulty(tmp_path / "r", fault) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        with pytest.raises(error):
            await Puller(other, Registries(), session).pull(f"{address}/k")
    assert other.images() == []
    await other.sweep()
    assert other.usage().used_bytes == 0
    assert not list((other.root / "ingest").iterdir())


async def test_a_hostile_layer_is_refused(lab: Lab, store: ImageStore, tar: Make, e: Make, tmp_path: Path) -> None:
    from knarr.cri_runtime.images.oci.manifest import OCI_CONFIG, OCI_LAYER, Descriptor, ImageConfig, Manifest

    data = tar(e("../evil", b"x"))
    config = ImageConfig(diff_ids=(Digest.of(data),)).to_bytes()
    layer = Descriptor(OCI_LAYER, store.blobs.put(data), len(data))
    manifest = Manifest(OCI_MANIFEST, Descriptor(OCI_CONFIG, store.blobs.put(config), len(config)), (layer,))
    address = lab.address
    async with lab.session.http(address).post(
        f"http://{address}/v2/evil/blobs/uploads/?digest={layer.digest}", data=data
    ) as response:
        assert response.status == 201
    async with lab.session.http(address).post(
        f"http://{address}/v2/evil/blobs/uploads/?digest={manifest.config.digest}", data=config
    ) as response:
        assert response.status == 201
    async with lab.session.http(address).put(
        f"http://{address}/v2/evil/manifests/v1", data=manifest.to_bytes(), headers={"Content-Type": OCI_MANIFEST}
    ) as response:
        assert response.status == 201
    with pytest.raises(UnsafeLayer, match="escapes the destination"):
        await Puller(ImageStore(tmp_path / "other"), Registries(), lab.session).pull(f"{address}/evil:v1")


async def test_errors_name_image_and_registry(lab: Lab) -> None:
    with pytest.raises(NotInRegistry, match=rf"{lab.address}/nosuch:v1: not found.*MANIFEST_UNKNOWN"):
        await lab.puller.pull(f"{lab.address}/nosuch:v1")
    with pytest.raises(RegistryUnavailable, match=r"registry 127\.0\.0\.1:1 does not respond"):
        await lab.puller.pull("127.0.0.1:1/x")


async def test_a_transient_failure_is_retried_and_a_persistent_one_is_reported(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    failures = 0

    async def flaky(request: web.Request, handler: Handler) -> web.StreamResponse:
        nonlocal failures
        if request.method == "GET" and "/manifests/" in request.path and failures:
            failures -= 1
            return web.Response(status=503)
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", flaky) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        puller = Puller(ImageStore(tmp_path / "other"), Registries(), session)
        failures = 2
        assert await puller.pull(f"{address}/k")
        failures = 100
        assert await puller.pull(f"{address}/k")  # it has not changed, so it is not requested again
        with pytest.raises(RegistryUnavailable, match="returned 503"):
            await Puller(ImageStore(tmp_path / "third"), Registries(), session).pull(f"{address}/k")


async def test_mirrors_are_tried_before_the_registry(lab: Lab, add: Make, tmp_path: Path) -> None:
    await add("docker.io/library/pause:latest")
    await lab.pusher.push("pause", f"{lab.address}/pause:3.9")
    hosts = Registries({"127.0.0.1:1": Settings(mirrors=("http://127.0.0.1:2", f"http://{lab.address}"))})
    other = ImageStore(tmp_path / "other")
    image = await Puller(other, hosts, lab.session).pull("127.0.0.1:1/pause:3.9")
    assert image.repo_tags == ("127.0.0.1:1/pause:3.9",)
    with pytest.raises(NotInRegistry):  # the reachable mirror's response, not that the registry is down
        await Puller(other, hosts, lab.session).pull("127.0.0.1:1/nosuch")


def basic(user: str, password: str) -> str:
    """The Authorization header for basic authentication."""
    return "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()


async def test_basic_login(add: Make, store: ImageStore, tmp_path: Path, faulty: Any) -> None:
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.headers.get("Authorization") != basic("me", "pässword"):
            return web.Response(status=401, headers={"Www-Authenticate": 'Basic realm="lab"'})
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", guard) as address, Session() as session:
        pusher = Pusher(store, Registries(), session)
        with pytest.raises(RegistryDenied, match="denied access to an anonymous user"):
            await pusher.push("kubia", f"{address}/k")
        with pytest.raises(RegistryDenied, match="denied access to user me"):
            await pusher.push("kubia", f"{address}/k", Auth("me", "wrong"))
        await pusher.push("kubia", f"{address}/k", Auth("me", "pässword"))
        hosts = Registries({address: Settings(auth=Auth("me", "pässword"))})
        assert await Puller(store, hosts, session).pull(f"{address}/k")


async def test_token_login(add: Make, store: ImageStore, tmp_path: Path, faulty: Any) -> None:
    token_requests: list[dict[str, str]] = []

    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path == "/token":
            token_requests.append({**request.query, "login": request.headers.get("Authorization", "")})
            return web.json_response({"token": "T-" + request.query["scope"].rpartition(":")[2]})
        accepted = ("Bearer T-pull", "Bearer T-pull,push") if request.method == "GET" else ("Bearer T-pull,push",)
        if request.headers.get("Authorization") not in accepted:
            realm = f"http://{request.host}/token"
            challenge = f'Bearer realm="{realm}",service="lab",scope="repository:k:pull"'
            return web.Response(status=401, headers={"Www-Authenticate": challenge})
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", guard) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k", Auth("me", "x"))
        assert await Puller(ImageStore(tmp_path / "o"), Registries(), session).pull(f"{address}/k")
    assert {"service": "lab", "scope": "repository:k:pull,push", "login": basic("me", "x")} in token_requests
    assert {"service": "lab", "scope": "repository:k:pull", "login": ""} in token_requests
    assert len(token_requests) <= 4  # tokens are cached, not fetched per blob


async def test_a_blob_that_is_rejected_as_too_large_is_uploaded_in_chunks(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    async def limit(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "PUT" and "/uploads/" in request.path and request.content_length:
            await request.read()
            return web.Response(status=413)
        return await handler(request)

    image = await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", limit) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        assert (await Puller(ImageStore(tmp_path / "o"), Registries(), session).pull(f"{address}/k")).id == image.id


async def test_an_interrupted_upload_is_restarted(
    add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any
) -> None:
    broken = 0

    async def halve(request: web.Request, handler: Handler) -> web.StreamResponse:
        nonlocal broken
        if request.method != "PUT" or "/uploads/" not in request.path or broken:
            return await handler(request)
        broken += 1
        prefix = await request.content.readexactly(100)
        async with session.http(request.host).patch(f"http://{request.host}{request.path}", data=prefix) as response:
            assert response.status == 202
        raise web.HTTPBadGateway

    image = await add("docker.io/library/kubia:latest", layers=[tar(e("big", random.Random(1).randbytes(1_000_000)))])
    async with faulty(tmp_path / "r", halve) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        pulled = await Puller(ImageStore(tmp_path / "other"), Registries(), session).pull(f"{address}/k")
    assert (pulled.id, broken) == (image.id, 1)


async def test_the_platform_is_chosen_from_an_index(lab: Lab, add: Make, tmp_path: Path) -> None:
    native = await add("docker.io/library/mine:latest", cmd=("mine",))
    await add("docker.io/library/other:latest", cmd=("other",))
    entries = []
    for name, platform in (("other", "linux/riscv64"), ("mine", str(Platform.host()))):
        digest = await lab.pusher.push(name, f"{lab.address}/multi:{name}")
        system, architecture = platform.split("/")
        entries.append(
            {
                "mediaType": OCI_MANIFEST,
                "digest": digest,
                "size": lab.store.blobs.size(digest),
                "platform": {"os": system, "architecture": architecture},
                "artifactType": OCI_CONFIG,  # as ko and crane write it
            }
        )
    index = dump({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries})
    url = f"http://{lab.address}/v2/multi/manifests/all"
    async with lab.session.http(lab.address).put(url, data=index, headers={"Content-Type": OCI_INDEX}) as response:
        assert response.status == 201
    puller = Puller(ImageStore(tmp_path / "o"), Registries(), lab.session)
    base = await puller.pull_base(f"{lab.address}/multi:all", Platform.parse("linux/riscv64"))
    assert (base.config.cmd, base.repo_tags) == (("other",), ())
    assert base.repo_digests == (f"{lab.address}/multi@{entries[0]['digest']}",)
    assert (await puller.pull_base(f"{lab.address}/multi:all")).repo_tags == (f"{lab.address}/multi:all",)
    pulled = await puller.pull(f"{lab.address}/multi:all")
    assert pulled.id == native.id
    assert pulled.repo_digests == (f"{lab.address}/multi@{Digest.of(index)}",)
    assert (await puller.pull(f"{lab.address}/multi:all", Platform.parse("linux/riscv64"))).config.cmd == ("other",)
    with pytest.raises(InvalidManifest, match="no variant for linux/s390x"):
        await puller.pull(f"{lab.address}/multi:all", Platform.parse("linux/s390x"))


async def test_a_push_without_location_is_an_error(add: Make, store: ImageStore, tmp_path: Path, faulty: Any) -> None:
    async def silent(request: web.Request, handler: Handler) -> web.StreamResponse:
        return web.Response(status=202) if request.method == "POST" else await handler(request)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", silent) as address, Session() as session:
        with pytest.raises(RegistryError, match="did not return an upload location"):
            await Pusher(store, Registries(), session).push("kubia", f"{address}/k")


async def test_an_index_is_copied_with_all_platforms(lab: Lab, add: Make, tar: Make, e: Make, tmp_path: Path) -> None:
    entries = []
    for name, architecture in (("mine", Platform.host().architecture), ("other", "riscv64")):
        await add(f"docker.io/library/{name}:latest", layers=[tar(e(name, name.encode() * 100))], cmd=(name,))
        digest = await lab.pusher.push(name, f"{lab.address}/multi:{name}")
        size = lab.store.blobs.size(digest)
        platform = {"os": "linux", "architecture": architecture}
        entries.append({"mediaType": OCI_MANIFEST, "digest": digest, "size": size, "platform": platform})
    index = dump({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries})
    url = f"http://{lab.address}/v2/multi/manifests/all"
    headers = {"Content-Type": OCI_INDEX}
    async with lab.session.http(lab.address).put(url, data=index, headers=headers) as response:
        assert response.status == 201
    store = ImageStore(tmp_path / "o")
    puller = Puller(store, Registries(), lab.session)
    pusher = Pusher(store, Registries(), lab.session)
    alone = await puller.pull(f"{lab.address}/multi:all")
    assert await pusher.push(f"{lab.address}/multi:all", f"{lab.address}/alone:v1") == alone.manifest.digest
    await puller.pull(f"{lab.address}/multi:all", all_platforms=True)
    await store.tag(f"{lab.address}/multi:all", "copy:v1")
    await store.sweep()  # the other platform is kept
    assert await pusher.push("copy:v1", f"{lab.address}/copy:v1") == Digest.of(index)
    third = ImageStore(tmp_path / "t")
    copied = Puller(third, Registries(), lab.session)
    other = await copied.pull(f"{lab.address}/copy:v1", Platform.parse("linux/riscv64"))
    assert other.config.cmd == ("other",)
    await store.prune(unused=True)
    assert store.usage().used_bytes == 0


async def test_a_push_with_nothing_new_is_one_request(
    lab: Lab, store: ImageStore, add: Make, faulty: Make, tmp_path: Path
) -> None:
    requests: list[str] = []

    async def note(request: web.Request, handler: Any) -> web.StreamResponse:
        requests.append(f"{request.method} {request.path}")
        return await handler(request)

    async with faulty(tmp_path / "noted", note) as address:
        name = f"{address}/one:v1"
        await add(name)
        digest = await lab.pusher.push(name)
        requests.clear()
        assert await lab.pusher.push(name) == digest
        assert requests == ["HEAD /v2/one/manifests/v1"]
        requests.clear()
        await lab.pusher.push(name, f"{address}/one:v2")  # a new tag must be pushed
        assert "PUT /v2/one/manifests/v2" in requests
