"""Layers and archives that are unpacked while they still arrive."""

import asyncio
import bz2
import gzip
import lzma
import random
from collections.abc import AsyncIterator
from compression import zstd
from pathlib import Path

import pytest
from aiohttp import web
from support.uploads import uploaded
from support.waiting import until_async

from knarr.cri_runtime.build.commit import NewImage, import_archive
from knarr.cri_runtime.images.client.hosts import Registries
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.errors import ContentMismatch, InvalidArchive
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Platform
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer import fetch
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher

DATA = random.Random(0).randbytes(3 << 20)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["", "wrong end", "damaged start"])
async def test_a_layer_is_unpacked_during_its_download_and_installed_once_it_is_verified(
    fault, store, add, tar, e, faulty, tmp_path: Path, monkeypatch
) -> None:
    monkeypatch.setattr(fetch, "_FOLLOWED_BYTES_MIN", 1)
    layer = (await add(layers=[tar(e("first", b"1"), e("large", DATA))])).layers[0].descriptor
    blob = store.blobs.read(layer.digest)
    node = ImageStore(tmp_path / "node")
    may_finish = asyncio.Event()

    async def serve(request: web.Request, handler) -> web.StreamResponse:
        if request.method != "GET" or not request.path.endswith(layer.digest):
            return await handler(request)
        offset = request.http_range.start or 0
        response = web.StreamResponse(status=206 if offset else 200)
        await response.prepare(request)
        await response.write(blob[offset:-1])
        await may_finish.wait()
        await response.write(b"?" if fault == "wrong end" else blob[-1:])
        return response

    async def has_begun() -> bool:
        return any(node.root.glob("unpacking/*/first"))

    if fault == "damaged start":  # an earlier pull has left this, so the download will have to start over
        node.blobs.partial_path(layer.digest).write_bytes(blob[:5000] + bytes(100))
    async with faulty(tmp_path / "registry", serve) as address, Session() as session:
        await store.tag(store.images()[0].id, name := f"{address}/app:1")
        await Pusher(store, Registries(), session).push(name, "", None)
        pull = asyncio.create_task(Puller(node, Registries(), session).pull(name))
        await until_async(has_begun)
        assert not any(node.root.glob("snapshots/*"))
        may_finish.set()
        if fault == "wrong end":
            with pytest.raises(ContentMismatch):
                await pull
            assert not any(node.root.glob("snapshots/*"))
        else:
            (directory,) = await node.lower_dirs((await pull).id)
            assert (directory / "large").read_bytes() == DATA
    assert not any(node.root.glob("unpacking/*"))


@pytest.mark.parametrize("compress", [bytes, gzip.compress, bz2.compress, lzma.compress, zstd.compress])
async def test_an_import_stores_the_plain_tar(compress, store, tar, e, tmp_path: Path) -> None:
    plain = tar(e("file", b"content"))
    (tmp_path / "archive").write_bytes(compress(plain))
    image = await import_archive(store, uploaded(tmp_path / "archive", 3), Platform.host(), NewImage())
    assert image.layers[0].descriptor.digest == image.layers[0].diff_id == Digest.of(plain)
    assert ((await store.lower_dirs(image.id))[0] / "file").read_bytes() == b"content"


async def test_an_interrupted_upload_is_not_taken_for_a_whole_archive(store, tar, e) -> None:
    async def upload() -> AsyncIterator[bytes]:
        yield tar(e("file", b"content"))[:1024]  # a tar archive may end after any entry
        raise ConnectionResetError

    with pytest.raises(ConnectionResetError):
        await import_archive(store, upload(), Platform.host(), NewImage())
    assert not store.images()
    assert not any(store.blobs.digests())
    assert not any(store.root.glob("unpacking/*"))


async def test_an_invalid_upload_is_read_to_its_end(store) -> None:
    chunks = iter([b"no archive" * 100_000] * 20)

    async def upload() -> AsyncIterator[bytes]:
        for chunk in chunks:
            yield chunk

    with pytest.raises(InvalidArchive, match="not a tar archive"):
        await import_archive(store, upload(), Platform.host(), NewImage())
    assert next(chunks, None) is None
