"""Quirks of real registries and their front ends: each test imitates the behavior of a well-known server."""

import asyncio
import gzip
import json
import random
import secrets
import zlib
from collections.abc import Awaitable, Callable
from email.utils import formatdate
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from knarr.cri_runtime.images.client.hosts import Auth, Registries, Settings
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.errors import ContentMismatch, InvalidManifest, RegistryDenied, RegistryUnavailable
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import OCI_INDEX, OCI_MANIFEST, Platform, dump
from knarr.cri_runtime.images.progress import Progress
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher

pytestmark = pytest.mark.slow

Make = Callable[..., Any]
Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


async def plain(request: web.Request, handler: Handler) -> web.StreamResponse:
    """Pass the request to our registry unchanged."""
    return await handler(request)


class Registry:
    """A token service and the registry that it guards. ``rights`` holds the permissions of ``me`` by repository."""

    def __init__(self, **rights: str) -> None:
        self.rights = rights
        self.asked: list[list[str]] = []
        self.methods: list[str] = []
        self.is_strict = False
        """Whether a scope that exceeds the permissions is refused entirely, instead of being reduced."""

    async def __call__(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Authorize the request."""
        if request.path == "/token":
            return await self.token(request)
        granted = json.loads(request.headers.get("Authorization", "Bearer {}").removeprefix("Bearer "))
        name = request.path.removeprefix("/v2/").split("/")[0]
        needed = {name: "pull" if request.method in ("GET", "HEAD") else "push"}
        if "from" in request.query:
            needed[request.query["from"]] = "pull"
        if any(action not in granted.get(repository, "") for repository, action in needed.items()):
            scope = " ".join(f"repository:{repository}:{action}" for repository, action in needed.items())
            challenge = f'Basic realm="x", Bearer realm="http://{request.host}/token", service="s",scope="{scope}"'
            return web.json_response({}, status=401, headers={"WWW-Authenticate": challenge})
        return await handler(request)

    async def token(self, request: web.Request) -> web.Response:
        """Grant the permitted part of the requested scopes."""
        fields: Any = request.query if request.method == "GET" else await request.post()
        scopes = [scope for text in fields.getall("scope", []) for scope in text.split()]
        self.asked.append(scopes)
        self.methods.append(request.method)
        granted = {}
        for scope in scopes:
            _, name, actions = scope.split(":")
            granted[name] = [action for action in actions.split(",") if action in self.rights.get(name, "")]
            if self.is_strict and granted[name] != actions.split(","):
                return web.json_response({"errors": [{"code": "DENIED", "message": "no access"}]}, status=403)
        return web.json_response({"access_token": json.dumps(granted)})


@pytest.mark.parametrize("is_strict", [False, True])
@pytest.mark.parametrize(("rights", "status"), [("pull", "mounted"), ("", "done")])
async def test_a_base_from_the_same_registry_is_mounted_or_sent(
    add: Make,
    store: ImageStore,
    tar: Make,
    e: Make,
    tmp_path: Path,
    faulty: Any,
    rights: str,
    status: str,
    is_strict: bool,
) -> None:
    base = tar(e("base", b"x" * 1000))
    guard = Registry(base="pull,push", app="pull,push")
    await add("docker.io/library/one:latest", layers=[base])
    image = await add("docker.io/library/two:latest", layers=[base, tar(e("more", b"y"))])
    async with faulty(tmp_path / "r", guard) as address, Session() as session:
        pusher = Pusher(store, Registries(), session)
        seen = list[Progress]()
        await pusher.push("one", f"{address}/base", Auth("me", "x"))
        guard.rights["base"] = rights
        guard.is_strict = is_strict
        await pusher.push("two", f"{address}/app", Auth("me", "x"), report=seen.append)
        pulled = await Puller(ImageStore(tmp_path / "o"), Registries(), session).pull(f"{address}/app")
    shared = store.get("one").layers[0].descriptor.digest
    assert [p.status for p in seen if p.id == shared][-1] == status
    assert ["repository:app:pull,push", "repository:base:pull"] in guard.asked
    assert pulled.id == image.id


async def test_a_token_with_less_than_the_requested_scope_is_a_denial(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", Registry(k="pull")) as address, Session() as session:
        with pytest.raises(RegistryDenied, match="denied access to user me"):
            await Pusher(store, Registries(), session).push("kubia", f"{address}/k", Auth("me", "x"))


async def test_a_token_service_that_supports_only_post(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    guard = Registry(k="pull,push")
    forms: list[dict[str, Any]] = []

    async def post_only(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path == "/token" and request.method == "GET":
            return web.Response(status=405)
        if request.path == "/token":
            forms.append(dict(await request.post()))
        return await guard(request, handler)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", post_only) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k", Auth("me", "x"))
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k:2", Auth(identity_token="refresh"))
    assert {"grant_type": "password", "username": "me", "password": "x"}.items() <= forms[0].items()
    assert {"grant_type": "refresh_token", "refresh_token": "refresh"}.items() <= forms[-1].items()


def deflate(data: bytes) -> bytes:
    """Without zlib's header."""
    stream = zlib.compressobj(wbits=-15)
    return stream.compress(data) + stream.flush()


@pytest.mark.parametrize(
    ("encoding", "wrap"),
    [
        ("gzip", gzip.compress),
        ("gzip", lambda data: gzip.compress(data[:100]) + gzip.compress(data[100:])),
        ("deflate", zlib.compress),
        ("deflate", deflate),
    ],
)
async def test_responses_that_are_compressed_in_transit(
    encoding: str,
    wrap: Callable[[bytes], bytes],
    add: Make,
    store: ImageStore,
    tar: Make,
    e: Make,
    tmp_path: Path,
    faulty: Any,
) -> None:
    encodings: set[str] = set()

    async def compress(request: web.Request, handler: Handler) -> web.StreamResponse:
        response = await handler(request)
        if request.method != "GET" or response.status != 200 or "/v2/k/" not in request.path:
            return response
        encodings.add(request.headers["Accept-Encoding"])
        digest = request.path.rpartition("/")[2]
        body = store.blobs.read(Digest(digest)) if digest.startswith("sha256:") else manifest
        headers = {"Content-Encoding": encoding, "Content-Type": response.content_type}
        return web.Response(body=wrap(body), headers=headers)

    image = await add("docker.io/library/kubia:latest", layers=[tar(e("a", bytes(3_000_000)))])
    manifest = store.blobs.read(image.manifest.digest)
    async with faulty(tmp_path / "r", compress) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        pulled = await Puller(ImageStore(tmp_path / "o"), Registries(), session).pull(f"{address}/k")
    assert (pulled.id, encodings) == (image.id, {"identity"})


async def test_a_storage_backend_that_labels_gzip_layers_as_gzip_encoded(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    async def label(request: web.Request, handler: Handler) -> web.StreamResponse:
        digest = request.path.rpartition("/")[2]
        if request.method == "GET" and digest == layer:
            return web.Response(body=store.blobs.read(Digest(digest)), headers={"Content-Encoding": "gzip"})
        return await handler(request)

    image = await add("docker.io/library/kubia:latest")
    layer = image.layers[0].descriptor.digest
    async with faulty(tmp_path / "r", label) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        assert (await Puller(ImageStore(tmp_path / "o"), Registries(), session).pull(f"{address}/k")).id == image.id


async def test_an_unknown_encoding_is_reported(add: Make, store: ImageStore, tmp_path: Path, faulty: Any) -> None:
    async def brotli(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" and "/blobs/" in request.path:
            return web.Response(body=b"?", headers={"Content-Encoding": "br"})
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", brotli) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        with pytest.raises(ContentMismatch, match='has the encoding "br"'):
            await Puller(ImageStore(tmp_path / "o"), Registries(), session).pull(f"{address}/k")


SIGNED = "/store/a%2Fb~c%7Ed/e+f%20g?sig=a%2Bb%2F%3D&X-Amz-Date=2026&empty=&k=%7E!'()*,;:@$"


async def test_signed_urls_are_sent_unchanged(add: Make, store: ImageStore, tmp_path: Path, faulty: Any) -> None:
    seen: set[tuple[str, str | None]] = set()

    async def storage(request: web.Request, handler: Handler) -> web.StreamResponse:
        seen.add((request.raw_path, request.headers.get("Authorization")))
        return web.Response(body=store.blobs.read(digests[-1]))

    async def redirect(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.headers.get("Authorization") is None:
            return web.Response(status=401, headers={"WWW-Authenticate": "Basic"})
        digest = request.path.rpartition("/")[2]
        if request.method == "GET" and "/blobs/" in request.path:
            digests.append(Digest(digest))
            return web.Response(status=307, headers={"Location": f"http://{other}{SIGNED}"})
        return await handler(request)

    digests: list[Digest] = []
    image = await add("docker.io/library/kubia:latest", layers=[])
    async with (
        faulty(tmp_path / "s", storage) as other,
        faulty(tmp_path / "r", redirect) as address,
        Session() as session,
    ):
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k", Auth("me", "x"))
        puller = Puller(ImageStore(tmp_path / "o"), Registries(), session)
        assert (await puller.pull(f"{address}/k", auth=Auth("me", "x"))).id == image.id
    assert seen == {(SIGNED, None)}


@pytest.mark.parametrize("in_pieces", [False, True])
async def test_uploads_follow_redirects(
    in_pieces: bool, add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any
) -> None:
    redirected: set[str] = set()

    async def elsewhere(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" or "moved" in request.query:
            if in_pieces and request.method == "PUT" and int(request.headers.get("Content-Length", 0)) > 1000:
                return web.Response(status=413)
            return await handler(request)
        redirected.add(request.method)
        mark = "&" if "?" in request.raw_path else "?"
        return web.Response(status=307, headers={"Location": f"{request.raw_path}{mark}moved=1"})

    layer = tar(e("big", random.Random(1).randbytes(6_000_000)))
    image = await add("docker.io/library/kubia:latest", layers=[layer])
    async with faulty(tmp_path / "r", elsewhere) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        assert (await Puller(ImageStore(tmp_path / "o"), Registries(), session).pull(f"{address}/k")).id == image.id
    assert redirected == {"HEAD", "POST", "PUT", *(["PATCH"] if in_pieces else [])}


async def test_chunks_have_the_minimum_size_that_the_registry_requires(
    add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any
) -> None:
    sizes: list[int] = []

    async def choosy(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "PUT" and "/uploads/" in request.path and (request.content_length or 0) > 4 << 20:
            return web.Response(status=416)
        if request.method == "PATCH":
            sizes.append(request.content_length or 0)
        response = await handler(request)
        if request.method == "POST":
            response.headers["OCI-Chunk-Min-Length"] = str(5 << 20)
            response.headers["Location"] = response.headers["Location"].rpartition("/")[2]  # relative to the request
        return response

    image = await add("docker.io/library/kubia:latest", layers=[tar(e("big", random.Random(1).randbytes(9 << 20)))])
    async with faulty(tmp_path / "r", choosy) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
    assert sizes == [5 << 20, image.layers[0].descriptor.size - (5 << 20)]


async def test_an_unchanged_tag_needs_only_a_head_request(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    requests: list[str] = []

    async def note(request: web.Request, handler: Handler) -> web.StreamResponse:
        requests.append(f"{request.method} {request.path}")
        if "no-digest/manifests" in request.path and request.method == "HEAD":
            return web.Response()
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    other = await add("docker.io/library/other:latest", cmd=("new",))
    async with faulty(tmp_path / "r", note) as address, Session() as session:
        pusher = Pusher(store, Registries(), session)
        puller = Puller(ImageStore(tmp_path / "o"), Registries(), session)
        for name in ("k", "no-digest"):
            await pusher.push("kubia", f"{address}/{name}")
            await puller.pull(f"{address}/{name}")
            requests.clear()
            await puller.pull(f"{address}/{name}")
            by_get = [f"GET /v2/{name}/manifests/latest"] if name == "no-digest" else []
            assert requests == [f"HEAD /v2/{name}/manifests/latest", *by_get]
        await pusher.push("other", f"{address}/k")
        assert (await puller.pull(f"{address}/k")).id == other.id


async def test_the_client_honors_retry_after(add: Make, store: ImageStore, tmp_path: Path, faulty: Any) -> None:
    loop = asyncio.get_running_loop()
    request_times = list[float]()
    waits = ["1", ""]

    async def busy(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" and "/manifests/" in request.path:
            request_times.append(loop.time())
            if waits and (wait := waits.pop(0)):
                return web.Response(status=429, headers={"Retry-After": wait})
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", busy) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        puller = Puller(ImageStore(tmp_path / "o"), Registries(), session)
        seen = list[Progress]()
        await puller.pull(f"{address}/k", report=seen.append)
        assert request_times[1] - request_times[0] >= 1
        assert f"registry {address} is busy: trying again in 1 second" in [p.text for p in seen]
        for wait, message in (("3600", "in about an hour"), (formatdate(4e9, usegmt=True), r"in \d+ years")):
            waits = [wait]
            count = len(request_times)
            with pytest.raises(RegistryUnavailable, match=rf"429, too many requests; try again later, {message}"):
                await Puller(ImageStore(tmp_path / wait), Registries(), session).pull(f"{address}/k")
            assert len(request_times) == count + 1  # the client does not wait for an hour


async def test_the_first_timeout_is_reported(add, store, tmp_path, faulty, monkeypatch):
    seen = list[Progress]()
    retried = asyncio.Event()
    requests = []

    async def hang_once(request, handler):
        if request.method == "GET" and "/manifests/" in request.path:
            requests.append(request)
            if len(requests) == 1:
                await retried.wait()
            retried.set()
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", hang_once) as address:
        async with Session() as session:
            await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        monkeypatch.setattr("knarr.cri_runtime.images.client.session._STALL_TIMEOUT_S", 1)
        async with Session() as session:
            await Puller(ImageStore(tmp_path / "o"), Registries(), session).pull(f"{address}/k", report=seen.append)
    assert f"registry {address} does not respond: trying again" in [p.text for p in seen]


async def test_a_download_that_cannot_be_resumed_restarts(
    add: Make, store: ImageStore, tar: Make, e: Make, tmp_path: Path, faulty: Any
) -> None:
    ranges: list[str] = []

    async def cut(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method != "GET" or not request.path.endswith(layer):
            return await handler(request)
        ranges.append(request.headers.get("Range", ""))
        if ranges[-1]:
            return respond_to_range(blob)
        if len(ranges) > 1:
            return web.Response(body=blob)
        response = web.StreamResponse(headers={"Content-Length": str(len(blob))})
        await response.prepare(request)
        await response.write(blob[:1000])
        assert request.transport is not None
        request.transport.close()
        return response

    image = await add("docker.io/library/kubia:latest", layers=[tar(e("big", random.Random(1).randbytes(100_000)))])
    layer = image.layers[0].descriptor.digest
    blob = store.blobs.read(layer)
    async with faulty(tmp_path / "r", cut) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        responders: tuple[Callable[[bytes], web.Response], ...] = (
            lambda blob: web.Response(status=416),
            lambda blob: web.Response(status=206, body=blob[5:], headers={"Content-Range": f"bytes 5-{len(blob)}/*"}),
        )
        for number, responder in enumerate(responders):
            respond_to_range = responder
            ranges.clear()
            puller = Puller(ImageStore(tmp_path / f"o{number}"), Registries(), session)
            assert (await puller.pull(f"{address}/k")).id == image.id
            assert ranges == ["", "bytes=1000-", ""]


async def put_index(session: Session, address: str, entries: list[dict[str, Any]]) -> None:
    """An index under the tag ``all`` of the repository ``multi``."""
    index = dump({"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": entries})
    url = f"http://{address}/v2/multi/manifests/all"
    headers = {"Content-Type": OCI_INDEX}
    async with await session.send("PUT", url, data=index, headers=headers) as response:
        assert response.status == 201


async def test_index_entries_without_a_platform_are_selected_by_their_configs(
    lab: Any, add: Make, tmp_path: Path
) -> None:
    entries: list[dict[str, Any]] = []
    for name, architecture in (("one", "riscv64"), ("mine", Platform.host().architecture)):
        await add(f"docker.io/library/{name}:latest", cmd=(name,), architecture=architecture)
        digest = await lab.pusher.push(name, f"{lab.address}/multi:{name}")
        entries.append({"mediaType": OCI_MANIFEST, "digest": digest, "size": lab.store.blobs.size(digest)})
    attested = {**entries[0], "annotations": {"vnd.docker.reference.type": "attestation-manifest"}}
    await put_index(lab.session, lab.address, [attested, *entries])
    puller = Puller(ImageStore(tmp_path / "o"), Registries(), lab.session)
    assert (await puller.pull(f"{lab.address}/multi:all")).config.cmd == ("mine",)
    assert (await puller.pull(f"{lab.address}/multi:all", Platform.parse("linux/riscv64"))).config.cmd == ("one",)
    with pytest.raises(InvalidManifest, match="no variant for linux/s390x; it offers"):
        await puller.pull(f"{lab.address}/multi:all", Platform.parse("linux/s390x"))


async def test_manifests_of_a_wrong_content_type(add: Make, store: ImageStore, tmp_path: Path, faulty: Any) -> None:
    async def octets(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.method == "GET" and "/manifests/" in request.path:
            return web.Response(body=body, content_type="application/octet-stream")
        return await handler(request)

    image = await add("docker.io/library/kubia:latest")
    manifest = json.loads(store.blobs.read(image.manifest.digest))
    del manifest["mediaType"]
    body = json.dumps(manifest).encode()
    async with faulty(tmp_path / "r", octets) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        assert (await Puller(ImageStore(tmp_path / "o"), Registries(), session).pull(f"{address}/k")).id == image.id


async def test_a_foreign_layer_is_pulled_from_its_url_and_not_pushed(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    async def vendor(request: web.Request, handler: Handler) -> web.StreamResponse:
        return web.Response(body=layer)

    async def pointing(request: web.Request, handler: Handler) -> web.StreamResponse:
        if request.path.endswith(descriptor.digest):
            return web.Response(status=404)
        if request.method == "GET" and "/manifests/" in request.path:
            return web.Response(body=body, content_type=OCI_MANIFEST)
        return await handler(request)

    image = await add("docker.io/library/kubia:latest")
    descriptor = image.layers[0].descriptor
    layer = store.blobs.read(descriptor.digest)
    manifest = json.loads(store.blobs.read(image.manifest.digest))
    async with (
        faulty(tmp_path / "v", vendor) as other,
        faulty(tmp_path / "r", pointing) as address,
        faulty(tmp_path / "t", plain) as third,
        Session() as session,
    ):
        manifest["layers"][0]["urls"] = ["http://127.0.0.1:1/gone", f"http://{other}/layer"]
        body = json.dumps(manifest).encode()
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        other_store = ImageStore(tmp_path / "o")
        assert (await Puller(other_store, Registries(), session).pull(f"{address}/k")).id == image.id
        seen: list[Progress] = []
        await Pusher(other_store, Registries(), session).push(f"{address}/k", f"{third}/k", report=seen.append)
        assert descriptor.digest not in {p.id for p in seen}


@pytest.mark.parametrize(
    ("status", "header"),
    [(401, 'Bearer realm="/token"'), (401, 'Bearer error="invalid_token"'), (401, 'Basic realm="a"')]
    + [(status, "") for status in (400, 401, 403, 404, 500)],
)
async def test_a_token_that_the_registry_no_longer_accepts_is_replaced(
    status: int, header: str, add: Make, store: ImageStore, tmp_path: Path, faulty: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    issued = []
    refused = []

    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        token = request.headers.get("Authorization", "").removeprefix("Bearer ")
        if request.path == "/token":
            issued.append(f"token-{len(issued)}")
            return web.json_response({"token": issued[-1], "expires_in": 300})
        if token in issued[-1:]:
            return await handler(request)
        refused.extend([token] if token else [])
        challenge = {"WWW-Authenticate": f'Bearer realm="http://{request.host}/token"'}
        if token:
            return web.Response(status=status, headers={"WWW-Authenticate": header} if header else {})
        return web.Response(status=401, headers=challenge)

    await add("docker.io/library/kubia:latest")
    async with faulty(tmp_path / "r", plain) as direct, faulty(tmp_path / "r", guard) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{direct}/k")
        puller = Puller(ImageStore(tmp_path / "o"), Registries(), session)
        for now, is_revoked in ((0, False), (299, True), (600, True)):
            monkeypatch.setattr("knarr.cri_runtime.images.client.session._now", lambda now=now: now)
            issued.extend(["another"] * is_revoked)
            await puller.pull(f"{address}/k")
    assert refused == ["token-0"]  # one that has expired is not sent


@pytest.mark.parametrize("status", [400, 401, 403])
async def test_a_token_that_expires_during_a_transfer_is_replaced(
    status: int, add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    first_uses = {}

    async def guard(request: web.Request, handler: Handler) -> web.StreamResponse:
        """A token expires between the blobs and the manifest."""
        if request.path == "/token":
            return web.json_response({"token": secrets.token_hex()})
        if not (token := request.headers.get("Authorization", "").removeprefix("Bearer ")):
            return web.Response(status=401, headers={"WWW-Authenticate": 'Bearer realm="/token"'})
        if first_uses.setdefault(token, "/blobs/" in request.path) == ("/blobs/" in request.path):
            return await handler(request)
        return web.Response(status=status)

    image = await add("docker.io/library/kubia:latest")
    other = ImageStore(tmp_path / "o")
    async with faulty(tmp_path / "r", guard) as address, Session() as session:
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        await Puller(other, Registries(), session).pull(f"{address}/k")
    assert other.get(f"{address}/k").id == image.id


async def test_a_failed_pull_reports_each_mirror_and_the_proxy(
    store: ImageStore, tmp_path: Path, faulty: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def deny(request: web.Request, handler: Handler) -> web.StreamResponse:
        return web.json_response({"message": "the robot has expired"}, status=403)

    monkeypatch.setenv("https_proxy", "http://127.0.0.1:1")
    async with faulty(tmp_path / "r", deny) as mirror, Session() as session:
        hosts = Registries({"r.invalid": Settings(mirrors=(f"http://{mirror}",))})
        with pytest.raises(
            RegistryUnavailable, match=rf"the proxy 127.0.0.1:1.*also tried: .*{mirror}.*robot has expired"
        ):
            await Puller(store, hosts, session).pull("r.invalid/k")


async def test_an_invalid_or_failing_mirror_is_skipped(
    add: Make, store: ImageStore, tmp_path: Path, faulty: Any
) -> None:
    async def portal(request: web.Request, handler: Handler) -> web.StreamResponse:
        return web.Response(text="<html>Welcome", content_type="text/html")

    async def half(request: web.Request, handler: Handler) -> web.StreamResponse:
        return await handler(request) if "/manifests/" in request.path else web.Response(status=404)

    image = await add("docker.io/library/kubia:latest")
    async with (
        faulty(tmp_path / "p", portal) as first,
        faulty(tmp_path / "r", half) as second,
        faulty(tmp_path / "r", plain) as address,
        Session() as session,
    ):
        await Pusher(store, Registries(), session).push("kubia", f"{address}/k")
        hosts = Registries({address: Settings(mirrors=(f"http://{first}", f"http://{second}"))})
        assert (await Puller(ImageStore(tmp_path / "o"), hosts, session).pull(f"{address}/k")).id == image.id
