"""Stores, layers and a registry for tests of images."""

import gzip
import io
import os
import ssl
import tarfile
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from knarr.cri_runtime.images.client.hosts import Registries
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.layers.layer import LayerReader
from knarr.cri_runtime.images.layers.unpack import Limits, Usage, unpack
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import OCI_LAYER, Descriptor, ImageConfig, Platform
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher
from knarr.cri_runtime.registry.app import Registry
from knarr.cri_runtime.registry.repositories import Repositories
from knarr.cri_runtime.registry.serve import running

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def entry(name: str, content: bytes | None = None, **fields: object) -> tuple[tarfile.TarInfo, bytes]:
    """A tar entry: a file with ``content``, otherwise a directory, unless ``type`` is set."""
    info = tarfile.TarInfo(name)
    info.type = tarfile.DIRTYPE if content is None else tarfile.REGTYPE
    info.mode = 0o755 if content is None else 0o644
    info.size = len(content or b"")
    info.uid, info.gid = os.getuid(), os.getgid()  # so that it can be unpacked without root
    for key, value in fields.items():
        setattr(info, key, value)
    return info, content or b""


def make_tar(entries: Iterable[tuple[tarfile.TarInfo, bytes]]) -> bytes:
    """A tar of entries."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as tar:
        for info, content in entries:
            tar.addfile(info, io.BytesIO(content))
    return buffer.getvalue()


@pytest.fixture
def tar() -> Callable[..., bytes]:
    """``tar(e1, e2)`` of entries created by the ``e`` fixture."""
    return lambda *entries: make_tar(entries)


@pytest.fixture
def e() -> Callable[..., tuple[tarfile.TarInfo, bytes]]:
    """``e(name, content, **tar_header_fields)``."""
    return entry


@pytest.fixture
def unpacked(tmp_path: Path) -> Callable[..., tuple[Path, Usage]]:
    """``unpacked(tar_bytes, lowers, limits)`` -> the directory and its disk usage."""
    count = 0

    def run(data: bytes, lowers: list[Path] | None = None, limits: Limits | None = None) -> tuple[Path, Usage]:
        nonlocal count
        count += 1
        target = tmp_path / f"layer{count}"
        target.mkdir()
        with LayerReader(io.BytesIO(data)) as reader:
            return target, unpack(reader, target, lowers or [], limits)

    return run


@pytest.fixture
def store(tmp_path: Path) -> ImageStore:
    """An empty image store."""
    return ImageStore(tmp_path / "store")


@pytest.fixture
def add(store: ImageStore) -> Callable[..., object]:
    """``await add(names, layers=[tar_bytes], **config)`` adds an image to the store."""

    async def run(*names: str, layers: list[bytes] | None = None, **config: object) -> Image:
        return await add_image(store, names, layers or [make_tar([entry("hello", b"world")])], **config)

    return run


async def add_image(store: ImageStore, names: Iterable[str], layers: list[bytes], **config: object) -> Image:
    """Add an image of gzip layers."""
    blobs = [gzip.compress(data, mtime=0) for data in layers]
    async with store.holding():
        descriptors = [Descriptor(OCI_LAYER + "+gzip", store.blobs.put(blob), len(blob)) for blob in blobs]
        host = Platform.host()
        image_config = ImageConfig(
            diff_ids=tuple(Digest.of(data) for data in layers),
            **{"os": host.os, "architecture": host.architecture, **config},  # type: ignore[arg-type]
        )
        return await store.add_config(image_config, descriptors, names)


@dataclass
class Lab:
    """A registry, and a store that pulls from it and pushes to it."""

    address: str
    root: Path
    store: ImageStore
    puller: Puller
    pusher: Pusher
    session: Session


@pytest.fixture
async def lab(tmp_path: Path, store: ImageStore) -> AsyncIterator[Lab]:
    """See Lab."""
    async with running(tmp_path / "registry", "127.0.0.1:0") as address, Session() as session:
        puller = Puller(store, Registries(), session)
        pusher = Pusher(store, Registries(), session)
        yield Lab(address, tmp_path / "registry", store, puller, pusher, session)


@pytest.fixture
def faulty() -> Callable[..., Any]:
    """``faulty(root, fault, tls)``: our registry behind ``fault``, which may respond instead; yields its address."""

    @asynccontextmanager
    async def serve(
        root: Path,
        fault: Callable[[web.Request, Handler], Awaitable[web.StreamResponse]],
        tls: ssl.SSLContext | None = None,
    ) -> AsyncIterator[str]:
        @web.middleware
        async def inject(request: web.Request, handler: Handler) -> web.StreamResponse:
            return await fault(request, handler)

        app = Registry(Repositories(root)).app()
        app.middlewares.insert(0, inject)
        runner = web.AppRunner(app, shutdown_timeout=0.1)
        await runner.setup()
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        try:
            yield f"127.0.0.1:{runner.addresses[0][1]}"
        finally:
            await runner.cleanup()

    return serve
