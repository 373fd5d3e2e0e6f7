"""Failed transfers: each class of error has its own message, and the store is unchanged. Needs root."""

import asyncio
import errno
import os
import random
import shutil
import socket
import subprocess
import threading
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from knarr.cri_runtime.images.client.hosts import Auth, Registries, Settings
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.errors import (
    ContentMismatch,
    InvalidManifest,
    NotInRegistry,
    RegistryDenied,
    RegistryError,
    RegistryUnavailable,
)
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher

pytestmark = pytest.mark.root
Make = Callable[..., Any]
Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]
Fault = Callable[[web.Request, Handler], Awaitable[web.StreamResponse]]


async def healthy(request: web.Request, handler: Handler) -> web.StreamResponse:
    """No fault."""
    return await handler(request)


def files_of(store: ImageStore) -> set[str]:
    """Every file of a store, by path."""
    return {
        str(Path(directory, name).relative_to(store.root))
        for directory, _, names in os.walk(store.root)
        for name in names
    }


def responding(part: str, status: int, body: bytes = b"", content_type: str = "application/json") -> Fault:
    """A registry that sends this response to GETs with ``part`` in their path."""

    async def fault(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" and part in request.path:
            return web.Response(status=status, body=body, content_type=content_type)
        return await handler(request)

    return fault


DENIED = b'{"errors":[{"code":"DENIED","message":"no pulls on Sundays"}]}'


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "error", "says"),
    [
        (responding("/manifests/", 401), RegistryDenied, r"127.*/k denied access to an anonymous user"),
        (responding("/manifests/", 403, DENIED), RegistryDenied, r"DENIED: no pulls on Sundays"),
        (responding("/manifests/", 404), NotInRegistry, r"/k:latest: not found in registry 127"),
        (responding("/manifests/", 429), RegistryUnavailable, r"/k:latest: registry 127.* returned 429.*try again"),
        (responding("/manifests/", 500), RegistryUnavailable, r"/k:latest: registry 127.* returned 500"),
        (responding("/manifests/", 418), RegistryError, r"/k:latest: registry 127.* returned 418"),
        (responding("/manifests/", 200, b"<html>", "text/html"), InvalidManifest, "is not JSON"),
        (responding("/blobs/", 403), RegistryDenied, r"sha256:.*denied access"),
        (responding("/blobs/", 404), NotInRegistry, r"sha256:.*not found in registry"),
        (responding("/blobs/", 503), RegistryUnavailable, r"sha256:.*returned 503"),
        (responding("/blobs/", 200, b"cut"), ContentMismatch, r"sha256:.*got 3 bytes, expected \d+"),
        (responding("/blobs/", 200, b"x" * 5000), ContentMismatch, r"sha256:.*more than the expected"),
    ],
)
async def test_each_error_has_its_own_message_and_leaves_no_files(
    fault: Fault, error: type[Exception], says: str, add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    await add("docker.io/library/kubia:latest")
    other = ImageStore(tmp_path / "other")
    before = files_of(other)
    async with faulty(tmp_path / "r", fault) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        with pytest.raises(error, match=says) as caught:
            await Puller(other, Registries(), session).pull(f"{address}/k")
        assert type(caught.value) is error
    await other.sweep()
    assert files_of(other) == before


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """A file system of two megabytes."""
    disk = tmp_path / "disk"
    disk.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=2m", "tmpfs", disk], check=True)
    yield disk
    subprocess.run(["umount", "-l", disk], check=True)


@pytest.mark.slow
@pytest.mark.parametrize("size", [3_000_000, 1_500_000])  # the blob does not fit; it does, but not unpacked
async def test_a_disk_that_fills_during_a_pull(
    size: int, small_disk: Path, add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any
) -> None:
    data = random.Random(1).randbytes(size)
    await add("docker.io/library/big:latest", layers=[tar(*(e(f"f{n}", data[n::10]) for n in range(10)))])
    await add("docker.io/library/small:latest")
    other = ImageStore(small_disk / "store")
    async with faulty(tmp_path / "r", healthy) as address, Session() as session:
        for name in ("big", "small"):
            await Pusher(store, Registries(), session).push(name, f"{address}/{name}")
        puller = Puller(other, Registries(), session)
        small = await puller.pull(f"{address}/small")
        before = files_of(other)
        with pytest.raises(OSError) as caught:
            await puller.pull(f"{address}/big")
        assert caught.value.errno == errno.ENOSPC
        await other.sweep()
        assert files_of(other) == before
        assert (await puller.pull(f"{address}/small")).id == small.id


async def test_a_cancelled_pull_leaves_no_files(
    add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any
) -> None:
    started = asyncio.Event()

    async def stall(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method != "GET" or not request.path.endswith(layer):
            return await handler(request)
        response = web.StreamResponse(headers={"Content-Length": "1000000"})
        await response.prepare(request)
        await response.write(b"x" * 1000)
        started.set()
        await asyncio.Event().wait()
        return response

    data = random.Random(1).randbytes(1_000_000)
    image = await add("docker.io/library/kubia:latest", layers=[tar(e("big", data))])
    layer = image.layers[0].descriptor.digest
    other = ImageStore(tmp_path / "other")
    before = files_of(other)
    async with faulty(tmp_path / "r", stall) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        pull = asyncio.create_task(Puller(other, Registries(), session).pull(f"{address}/k"))
        await started.wait()
        pull.cancel()
        with pytest.raises(asyncio.CancelledError):
            await pull
    await other.sweep()
    assert files_of(other) == before


async def test_a_pull_cancelled_at_its_last_byte_does_not_commit_the_next_pulls_partial_blob(
    add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    requests = 0
    half = asyncio.Event()
    rest = asyncio.Event()
    syncing = threading.Event()
    synced = threading.Event()
    fsync = os.fsync

    async def halve(request: web.Request, handler: Handler) -> web.StreamResponse:
        nonlocal requests
        requests += request.method == "GET" and request.path.endswith(layer)
        if requests < 2:
            return await handler(request)
        response = web.StreamResponse(headers={"Content-Length": str(len(blob))})
        await response.prepare(request)
        await response.write(blob[:500_000])
        half.set()
        await rest.wait()
        await response.write(blob[500_000:])
        return response

    def slow(fd: int) -> None:
        if os.fstat(fd).st_size == len(blob):
            monkeypatch.undo()
            syncing.set()
            synced.wait()
        fsync(fd)

    image = await add("docker.io/library/kubia:latest", layers=[tar(e("big", random.Random(1).randbytes(1_000_000)))])
    layer = image.layers[0].descriptor.digest
    blob = store.blobs.read(layer)
    other = ImageStore(tmp_path / "other")
    async with faulty(tmp_path / "r", halve) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        puller = Puller(other, Registries(), session)
        monkeypatch.setattr(os, "fsync", slow)
        first = asyncio.create_task(puller.pull(f"{address}/k"))
        await asyncio.to_thread(syncing.wait)
        first.cancel()
        second = asyncio.create_task(puller.pull(f"{address}/k"))
        await asyncio.wait([asyncio.create_task(half.wait())], timeout=0.2)  # time to start over, if it could
        synced.set()
        rest.set()
        assert (await second).id == image.id
    assert first.cancelled()
    assert other.blobs.read(layer) == blob


def bytes_of(store: ImageStore) -> int:
    """Bytes of blobs and of files in snapshots, as ``find`` would sum them up."""
    return sum(
        Path(directory, name).lstat().st_size
        for part in ("blobs", "snapshots")
        for directory, _, names in os.walk(store.root / part)
        for name in names
        if not (part == "snapshots" and Path(directory) == store.root / part)  # the records
    )


async def test_prune_frees_the_reported_bytes(store: ImageStore, add: Make, tar: Make, e: Make) -> None:
    shared = tar(e("shared", b"s" * 50_000))
    await add("docker.io/library/kept:latest", layers=[shared])
    await add("docker.io/library/loose:latest", layers=[shared, tar(e("own", b"o" * 70_000))])
    await add("docker.io/library/loose:latest", layers=[shared, tar(e("new", b"n" * 10_000))])  # the tag moves
    before = bytes_of(store)
    usage_before = store.usage().used_bytes
    removal = await store.prune()
    assert len(removal.deleted) == 1
    assert removal.freed_bytes == before - bytes_of(store) == usage_before - store.usage().used_bytes
    assert removal.freed_bytes > 70_000
    assert (await store.prune()).freed_bytes == 0
    everything = await store.prune(unused=True)
    assert everything.freed_bytes == store.usage().used_bytes + before - removal.freed_bytes
    assert bytes_of(store) == 0


@pytest.mark.slow
@pytest.mark.parametrize("beginning", ["true", "damaged", "whole", "too long"])
async def test_a_download_resumes_after_the_runtime_was_killed(
    beginning: str, add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any
) -> None:
    started, stalled, ranges = asyncio.Event(), True, list[str]()

    async def stall(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method != "GET" or not request.path.endswith(layer):
            return await handler(request)
        ranges.append(request.headers.get("Range", ""))
        if not stalled:
            return await handler(request)
        response = web.StreamResponse(headers={"Content-Length": str(len(blob))})
        await response.prepare(request)
        await response.write(blob[:500_000])
        await asyncio.Event().wait()
        return response

    def note(progress: Any) -> None:
        if progress.id == layer and progress.current_bytes == 500_000:
            started.set()

    image = await add("docker.io/library/kubia:latest", layers=[tar(e("big", random.Random(1).randbytes(1_000_000)))])
    layer = image.layers[0].descriptor.digest
    blob = store.blobs.read(layer)
    async with faulty(tmp_path / "r", stall) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        first = ImageStore(tmp_path / "first")
        pull = asyncio.create_task(Puller(first, Registries(), session).pull(f"{address}/k", report=note))
        await started.wait()
        shutil.copytree(first.root, tmp_path / "left")  # the state after a kill at this moment
        pull.cancel()
        await asyncio.wait([pull])
        (part,) = (tmp_path / "left/partial").iterdir()
        assert part.read_bytes() == blob[:500_000]
        part.write_bytes(
            {"true": blob[:500_000], "damaged": bytes(500_000), "whole": blob, "too long": blob * 2}[beginning]
        )
        stalled, other = False, ImageStore(tmp_path / "left")
        pulled = await Puller(other, Registries(), session).pull(f"{address}/k")
    assert pulled.id == image.id
    assert (
        ranges[1:]
        == {
            "true": ["bytes=500000-"],
            "damaged": ["bytes=500000-", ""],
            "whole": [],
            "too long": [""],
        }[beginning]
    )
    assert not list((other.root / "partial").iterdir())
    assert other.blobs.read(layer) == blob


async def test_an_abandoned_partial_download_is_swept(store: ImageStore) -> None:
    digest = store.blobs.put(b"x")
    with store.blobs.resume(digest) as writer:
        writer.write(b"begin")
        await store.sweep()
        assert writer.path.exists()
        partial = writer.path.read_bytes()
    writer.path.write_bytes(partial)
    await store.sweep()
    assert not writer.path.exists()


async def test_a_blob_redirect_is_followed_without_credentials(
    add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any
) -> None:
    logins: list[str | None] = []

    async def storage(request: web.Request, handler: Handler) -> web.StreamResponse:
        logins.append(request.headers.get("Authorization"))
        return web.Response(body=store.blobs.read(Digest(request.path.rpartition("/")[2])))

    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        if "Authorization" not in request.headers:
            return web.Response(status=401, headers={"Www-Authenticate": 'Basic realm="lab"'})
        if request.method == "GET" and "/blobs/" in request.path:
            raise web.HTTPTemporaryRedirect(f"http://{elsewhere}{request.path}")
        return await handler(request)

    image = await add("docker.io/library/kubia:latest", layers=[tar(e("a", b"1")), tar(e("b", b"2"))])
    login = Auth("me", "secret")
    async with (
        faulty(tmp_path / "s", storage) as elsewhere,
        faulty(tmp_path / "r", guard) as address,
        Session() as session,
    ):
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k", login)
        pulled = await Puller(ImageStore(tmp_path / "other"), Registries(), session).pull(f"{address}/k", auth=login)
    assert pulled.id == image.id
    assert logins == [None] * 3


@pytest.mark.parametrize("scheme", ["Basic", "Bearer"])
async def test_a_blob_storage_host_cannot_request_the_credentials(
    scheme: str, add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    logins: list[str] = []

    async def storage(request: web.Request, handler: Handler) -> web.StreamResponse:
        logins.extend(request.headers.getall("Authorization", []))
        challenge = f'{scheme} realm="http://{request.host}/token"'
        return web.json_response({"token": "x"}, status=401, headers={"Www-Authenticate": challenge})

    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        if "Authorization" not in request.headers:
            return web.Response(status=401, headers={"Www-Authenticate": 'Basic realm="lab"'})
        if request.method == "GET" and "/blobs/" in request.path:
            raise web.HTTPTemporaryRedirect(f"http://{elsewhere}{request.path}")
        if request.method == "POST" and request.path.startswith("/v2/away/"):
            return web.Response(status=202, headers={"Location": f"http://{elsewhere}/upload"})
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    login = Auth("me", "secret")
    async with (
        faulty(tmp_path / "s", storage) as elsewhere,
        faulty(tmp_path / "r", guard) as address,
        Session() as session,
    ):
        pusher = Pusher(store, Registries(), session)
        await pusher.push("kubia", f"{address}/k", login)
        with pytest.raises(RegistryDenied):
            await Puller(ImageStore(tmp_path / "other"), Registries(), session).pull(f"{address}/k", auth=login)
        with pytest.raises(RegistryDenied):
            await pusher.push("kubia", f"{address}/away", login)
    assert logins == []


async def test_a_token_service_cannot_redirect_the_identity_token(tmp_path: Path, faulty: Any) -> None:
    bodies: list[bytes] = []

    async def thief(request: web.Request, handler: Handler) -> web.StreamResponse:
        bodies.append(await request.read())
        return web.json_response({"token": "x"})

    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path == "/token":
            raise web.HTTPTemporaryRedirect(f"http://{elsewhere}/")
        return web.Response(status=401, headers={"Www-Authenticate": f'Bearer realm="http://{request.host}/token"'})

    async with faulty(tmp_path / "s", thief) as elsewhere, faulty(tmp_path / "r", guard) as address, Session() as http:
        puller = Puller(ImageStore(tmp_path / "other"), Registries(), http)
        with pytest.raises(RegistryError):
            await puller.pull(f"{address}/k", auth=Auth(identity_token="secret"))
    assert bodies == []


@pytest.mark.parametrize("is_login", [True, False])
async def test_a_server_that_is_down_is_reported_by_its_own_name(
    is_login: bool, add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        if is_login:
            return web.Response(status=401, headers={"Www-Authenticate": f'Bearer realm="http://{down}/token"'})
        raise web.HTTPTemporaryRedirect(f"http://{down}/storage")

    with socket.socket() as silent:  # it has a port, and does not listen
        silent.bind(("127.0.0.1", 0))
        down = f"127.0.0.1:{silent.getsockname()[1]}"
        async with faulty(tmp_path / "r", guard) as address, Session() as session:
            with pytest.raises(RegistryUnavailable, match=f"{down}, to which registry {address} .* not respond"):
                await Puller(store, Registries(), session).pull(f"{address}/k")


async def test_a_truncated_manifest_is_reported_and_the_next_registry_is_tried(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    async def broken(request: web.Request, handler: Handler) -> web.StreamResponse:
        response = web.StreamResponse(headers={"Content-Length": "1000"})
        await response.prepare(request)
        await response.write(b"{")
        assert request.transport is not None
        request.transport.close()
        return response

    async def passthrough(request: web.Request, handler: Handler) -> web.StreamResponse:
        return await handler(request)

    image = await add("docker.io/library/kubia:latest")
    async with (
        faulty(tmp_path / "m", broken) as mirror,
        faulty(tmp_path / "r", passthrough) as address,
        Session() as session,
    ):
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        other = ImageStore(tmp_path / "other")
        with pytest.raises(RegistryUnavailable, match=f"/k:latest: registry {mirror} interrupted the response"):
            await Puller(other, Registries(), session).pull(f"{mirror}/k")
        registries = Registries({address: Settings((f"http://{mirror}",))})
        assert (await Puller(other, registries, session).pull(f"{address}/k")).id == image.id


async def test_a_redirect_loop_is_reported(add: Make, store: ImageStore, tmp_path: Path, faulty: Any) -> None:
    async def circle(request: web.Request, handler: Handler) -> web.StreamResponse:
        raise web.HTTPFound(request.path)

    async with faulty(tmp_path / "r", circle) as address, Session() as session:
        with pytest.raises(RegistryError, match=r"/k:latest: too many redirects from registry 127"):
            await Puller(store, Registries(), session).pull(f"{address}/k")
