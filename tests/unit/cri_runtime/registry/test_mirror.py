"""The pull-through mirror, against a local upstream that can be stopped."""

import asyncio
import errno
import gzip
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from knarr.cri_runtime.images.client.hosts import Auth, load_registries
from knarr.cri_runtime.images.content.blobs import BlobWriter
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.registry.serve import Options, running, upstream

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


@asynccontextmanager
async def mirror_of(address: str, root: Path) -> AsyncIterator[str]:
    """The base URL of a mirror."""
    async with running(root, "127.0.0.1:0", Options(mirror=f"http://{address}")) as mirror:
        yield f"http://{mirror}"


async def body(pushes: Any, url: str) -> bytes:
    """The body of a successful GET."""
    async with pushes.http.get(url) as response:
        assert response.status == 200
        return bytes(await response.read())


async def test_an_image_that_was_pulled_once_is_served_offline(tmp_path: Path, pushes: Any) -> None:
    layer = bytes(range(256)) * 9000
    async with running(tmp_path / "up", "127.0.0.1:0") as upstream:
        digest = await pushes.image(f"http://{upstream}", "v1", layer, repository="library/x")
        async with mirror_of(upstream, tmp_path / "mirror") as base:
            assert Digest.of(await body(pushes, f"{base}/v2/library/x/manifests/v1")) == digest
            url = f"{base}/v2/library/x/blobs/{Digest.of(layer)}"
            # Readers of one download each read from its one file: eight of them would catch a shared position.
            assert await asyncio.gather(*(body(pushes, url) for _ in range(8))) == [layer] * 8
            assert await pushes.status("GET", f"{base}/v2/library/x/manifests/none") == 404
            assert await pushes.status("GET", f"{base}/v2/library/x/blobs/{Digest.of(b'none')}") == 404
    async with mirror_of("127.0.0.1:1", tmp_path / "mirror") as base:
        assert Digest.of(await body(pushes, f"{base}/v2/library/x/manifests/v1")) == digest
        assert await body(pushes, f"{base}/v2/library/x/blobs/{Digest.of(layer)}") == layer
        assert await pushes.status("GET", f"{base}/v2/library/x/manifests/none") == 404


async def test_tags_follow_upstream_unless_they_were_pushed_locally(tmp_path: Path, pushes: Any) -> None:
    async with running(tmp_path / "up", "127.0.0.1:0") as upstream, mirror_of(upstream, tmp_path / "m") as base:
        await pushes.image(f"http://{upstream}", "t", b"one")
        await body(pushes, f"{base}/v2/r/manifests/t")
        second = await pushes.image(f"http://{upstream}", "t", b"two")
        assert Digest.of(await body(pushes, f"{base}/v2/r/manifests/t")) == second
        local = await pushes.image(base, "t", b"ours")
        assert Digest.of(await body(pushes, f"{base}/v2/r/manifests/t")) == local


async def test_tags_follow_an_upstream_that_does_not_support_head(tmp_path: Path, pushes: Any) -> None:
    async def only_get(request: web.Request) -> web.Response:
        if request.method == "HEAD":
            return web.Response(status=405)
        raise web.HTTPTemporaryRedirect(f"http://{upstream}{request.path}")

    async with (
        running(tmp_path / "up", "127.0.0.1:0") as upstream,
        fake_upstream(only_get) as front,
        mirror_of(front, tmp_path / "m") as base,
    ):
        for layer in (b"one", b"two"):
            digest = await pushes.image(f"http://{upstream}", "t", layer)
            assert Digest.of(await body(pushes, f"{base}/v2/r/manifests/t")) == digest


@asynccontextmanager
async def fake_upstream(handler: Handler) -> AsyncIterator[str]:
    """The address of a server that handles every request with ``handler``."""
    app = web.Application()
    app.router.add_route("*", "/{path:.*}", handler)
    runner = web.AppRunner(app, shutdown_timeout=0.1)
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    try:
        yield f"127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


async def test_a_cached_image_is_served_when_a_captive_portal_hides_upstream(tmp_path: Path, pushes: Any) -> None:
    async def portal(request: web.Request) -> web.Response:
        return web.Response(text="<html>Welcome to our hotel", content_type="text/html")

    async with running(tmp_path / "up", "127.0.0.1:0") as upstream, mirror_of(upstream, tmp_path / "m") as base:
        digest = await pushes.image(f"http://{upstream}", "t", b"one")
        assert Digest.of(await body(pushes, f"{base}/v2/r/manifests/t")) == digest
    async with fake_upstream(portal) as address, mirror_of(address, tmp_path / "m") as base:
        assert Digest.of(await body(pushes, f"{base}/v2/r/manifests/t")) == digest
        assert await pushes.status("GET", f"{base}/v2/r/manifests/other") == 404


async def test_a_blob_without_a_content_length_is_mirrored(tmp_path: Path, pushes: Any) -> None:
    async def chunked(request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        response.enable_chunked_encoding()
        await response.prepare(request)
        if request.method == "GET":
            await response.write(b"data")
        return response

    url = f"/v2/r/blobs/{Digest.of(b'data')}"
    async with fake_upstream(chunked) as address, mirror_of(address, tmp_path / "m") as base:
        async with pushes.http.head(base + url) as response:
            assert (response.status, response.headers.get("Content-Length")) == (200, None)
        assert [await body(pushes, base + url) for _ in range(2)] == [b"data"] * 2


async def test_a_blob_requested_concurrently_through_two_repositories_is_cached_for_both(
    tmp_path: Path, pushes: Any
) -> None:
    requested = asyncio.Event()
    go = asyncio.Event()

    async def slow(request: web.Request) -> web.Response:
        requested.set()
        await go.wait()
        return web.Response(body=b"data")

    urls = [f"/v2/{name}/blobs/{Digest.of(b'data')}" for name in ("one", "two")]
    async with fake_upstream(slow) as address, mirror_of(address, tmp_path / "m") as base:
        first = asyncio.create_task(body(pushes, base + urls[0]))
        await requested.wait()
        second = asyncio.create_task(body(pushes, base + urls[1]))
        await asyncio.wait([second], timeout=0.1)  # time to join the first download, if it can
        go.set()
        assert await first == await second == b"data"
    async with mirror_of("127.0.0.1:1", tmp_path / "m") as base:
        assert [await body(pushes, base + url) for url in urls] == [b"data"] * 2


@pytest.mark.parametrize("chunked", [False, True])
async def test_a_blob_with_a_digest_mismatch_is_never_served_completely(
    tmp_path: Path, pushes: Any, chunked: bool
) -> None:
    async def lie(request: web.Request) -> web.Response:
        response = web.Response(body=b"other bytes")
        if chunked:
            response.enable_chunked_encoding()
        return response

    async with fake_upstream(lie) as address, mirror_of(address, tmp_path / "m") as base:
        with pytest.raises(aiohttp.ClientPayloadError):
            await body(pushes, f"{base}/v2/r/blobs/{Digest.of(b'right bytes')}")
    assert not [*(tmp_path / "m/blobs/sha256").iterdir()]


async def test_a_full_disk_aborts_the_response(tmp_path: Path, pushes: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    layer = bytes(3 << 20)
    write = BlobWriter.write

    def full(writer: BlobWriter, data: bytes) -> int:
        if writer.size > 1 << 20:
            raise OSError(errno.ENOSPC, "No space left on device")
        return write(writer, data)

    async with running(tmp_path / "up", "127.0.0.1:0") as upstream, mirror_of(upstream, tmp_path / "m") as base:
        await pushes.blob(f"http://{upstream}", layer)
        monkeypatch.setattr(BlobWriter, "write", full)
        with pytest.raises(aiohttp.ClientPayloadError):
            async with asyncio.timeout(30):
                await body(pushes, f"{base}/v2/r/blobs/{Digest.of(layer)}")


@pytest.mark.parametrize("is_wrapped", [False, True])
async def test_a_blob_with_content_encoding_gzip_is_mirrored(tmp_path: Path, pushes: Any, is_wrapped: bool) -> None:
    blob = gzip.compress(b"layer" * 1000)

    async def wrap(request: web.Request) -> web.Response:
        return web.Response(body=gzip.compress(blob) if is_wrapped else blob, headers={"Content-Encoding": "gzip"})

    url = f"/v2/r/blobs/{Digest.of(blob)}"
    async with fake_upstream(wrap) as address, mirror_of(address, tmp_path / "m") as base:
        assert [await body(pushes, base + url) for _ in range(2)] == [blob] * 2


async def test_docker_hub_credentials_are_found_under_docker_io(tmp_path: Path) -> None:
    (tmp_path / "registries.toml").write_text('["docker.io"]\nusername = "me"\npassword = "x"\n')
    options = Options(mirror="https://registry-1.docker.io/", registries=load_registries(tmp_path / "registries.toml"))
    result = upstream(options)
    assert (result.auth, result.api) == (Auth("me", "x"), "https://registry-1.docker.io/v2")
