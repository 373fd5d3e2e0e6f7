"""Pulls over unreliable connections. Needs root."""

import asyncio
import os
import random
import socket
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from knarr.cri_runtime.images.client import remote
from knarr.cri_runtime.images.client.hosts import Registries
from knarr.cri_runtime.images.client.remote import Remote, Session
from knarr.cri_runtime.images.content import blobs
from knarr.cri_runtime.images.content.blobs import BlobStore
from knarr.cri_runtime.images.errors import RegistryUnavailable
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer import pull
from knarr.cri_runtime.images.transfer.pull import Puller

pytestmark = pytest.mark.root
STEP = 10_000


@dataclass
class Server:
    """A registry with one image. ``faults`` lists how the next requests for its layer are handled."""

    source: ImageStore
    image: Image
    faults: list[str] = field(default_factory=list)
    token_statuses: list[int] = field(default_factory=list)
    offsets: list[int] = field(default_factory=list)
    port: int = 0
    listener: asyncio.Server | None = None

    def __post_init__(self) -> None:
        self._http = web.Server(self._handle)

    async def listen(self) -> None:
        """Accept connections, on the same port as before."""
        self.listener = await asyncio.get_running_loop().create_server(self._http, "127.0.0.1", self.port)
        self.port = self.listener.sockets[0].getsockname()[1]

    def stop(self) -> None:
        """Refuse connections, and close those that are open."""
        assert self.listener is not None
        self.listener.close()
        for connection in self._http.connections:
            connection.force_close()

    async def pull(self, root: Path) -> Image:
        """Pull the image like a runtime that has just started."""
        async with Session() as session:
            return await Puller(ImageStore(root), Registries(), session).pull(f"127.0.0.1:{self.port}/app")

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        if request.path == "/token":
            return web.json_response({"token": "ok"}, status=self.token_statuses.pop(0) if self.token_statuses else 200)
        if "Authorization" not in request.headers:
            return web.Response(status=401, headers={"Www-Authenticate": 'Bearer realm="/token"'})
        if "/manifests/" in request.path:
            manifest = self.image.manifest
            return web.Response(body=self.source.blobs.read(manifest.digest), content_type=manifest.media_type)
        digest = Digest(request.path.rpartition("/")[2])
        blob = self.source.blobs.read(digest)
        if digest == self.image.id:
            return web.Response(body=blob)
        offset = request.http_range.start or 0
        self.offsets.append(offset)
        fault = self.faults.pop(0) if self.faults else ""
        if fault == "busy":
            return web.Response(status=503)
        if fault in ("", "short range"):
            return web.Response(status=206, body=blob[offset : offset + STEP if fault else None])
        length = "" if fault == "unframed" else f"Content-Length: {len(blob) - offset}\r\n"
        body = b"" if fault == "empty" else blob[offset : offset + STEP]
        assert request.transport is not None
        request.transport.write(f"HTTP/1.0 {206 if offset else 200} OK\r\n{length}\r\n".encode() + body)
        request.transport.close()
        if fault == "outage":
            self.stop()
        return web.Response()


@pytest.fixture
async def server(
    store: ImageStore, add: Callable[..., Any], tar: Any, e: Any, monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Server]:
    """A running Server whose layer is ten steps long. Its clients hardly wait between attempts."""
    monkeypatch.setattr(remote._BACKOFF, "max_s", 0.001)
    layer = tar(e("data", random.Random(1).randbytes(10 * STEP)))
    server = Server(store, await add("docker.io/library/app:latest", layers=[layer]))
    await server.listen()
    yield server
    server.stop()


@pytest.mark.parametrize("fault", ["cut", "unframed", "short range"])
async def test_a_download_continues_while_it_makes_progress(
    fault: str, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pull, "OUTAGE_S", 0.0)
    server.faults = [fault] * 9
    assert (await server.pull(tmp_path / "node")).id == server.image.id
    assert server.offsets == list(range(0, 10 * STEP, STEP))


@pytest.mark.parametrize("fault", ["busy", "empty"])
async def test_a_download_outlasts_many_failed_requests(fault: str, server: Server, tmp_path: Path) -> None:
    server.faults = ["cut", *[fault] * 10]
    assert (await server.pull(tmp_path / "node")).id == server.image.id
    assert server.offsets == [0, *[STEP] * 11]


async def test_a_download_outlasts_an_outage(server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    reasons = []

    async def wait(self: Remote, wait_s: float, reason: str, cause: Exception | None = None) -> None:
        reasons.append(reason)
        if len(reasons) == 10:
            await server.listen()

    monkeypatch.setattr(Remote, "wait", wait)
    server.faults = ["outage"]
    assert (await server.pull(tmp_path / "node")).id == server.image.id
    assert reasons == ["does not respond"] * 10
    assert server.offsets == [0, STEP]


@pytest.mark.parametrize(("fault", "message"), [("busy", "503"), ("empty", f"after {STEP} of .* pull again")])
async def test_the_next_pull_resumes_a_failed_download(
    fault: str, message: str, server: Server, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pull, "OUTAGE_S", 0.0)
    server.faults = ["cut", *[fault] * remote.ATTEMPTS]
    with pytest.raises(RegistryUnavailable, match=message):
        await server.pull(tmp_path / "node")
    server.offsets.clear()
    assert (await server.pull(tmp_path / "node")).id == server.image.id
    assert server.offsets == [STEP]
    assert not list((tmp_path / "node/partial").iterdir())


async def test_a_busy_token_service_is_retried(server: Server, tmp_path: Path) -> None:
    server.token_statuses = [503, 429, 500]
    assert (await server.pull(tmp_path / "node")).id == server.image.id
    server.token_statuses = [503] * remote.ATTEMPTS
    with pytest.raises(RegistryUnavailable, match=r"a token: .*503"):
        await server.pull(tmp_path / "node")


async def test_a_registry_that_never_responded_is_not_waited_for(
    store: ImageStore, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Remote, "wait", lambda *_: pytest.fail("the pull waits"))
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        async with Session() as session:
            with pytest.raises(RegistryUnavailable, match="connection refused"):
                await Puller(store, Registries(), session).pull(f"127.0.0.1:{closed.getsockname()[1]}/app")


def test_partial_downloads_are_limited_in_age_and_size(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    store = BlobStore(tmp_path)
    partial = tmp_path / "partial"
    for name, hours in {"new": 1, "older": 2, "expired": 25}.items():
        (partial / name).write_bytes(bytes(100))
        os.utime(partial / name, (0, time.time() - hours * 3600))
    BlobStore(tmp_path)
    assert {path.name for path in partial.iterdir()} == {"new", "older"}
    monkeypatch.setattr(blobs, "PARTIAL_BYTES_MAX", 150)
    with store.resume(Digest.of(b"another")):
        pass
    assert {path.name for path in partial.iterdir()} == {"new"}
