"""Artifacts and referrers in the node's store, between registries, and in files."""

import json
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web
from support.uploads import uploaded

from knarr.cri_runtime.images.client.hosts import Registries, Settings
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.errors import ImageInUse, ImageNotFound, NotAnImage
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import EMPTY_JSON, OCI_CONFIG, OCI_INDEX, OCI_MANIFEST, Descriptor, dump
from knarr.cri_runtime.images.storage.image import Artifact, Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer import archive
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher

Make = Callable[..., Any]
SIGNATURE = "application/x.signature"
CONTENTS = "application/x.contents+json"
CHART = "application/x.chart"


async def artifact(
    store: ImageStore, kind: str, *names: str, subject: Descriptor | None = None, content: bytes = b"content"
) -> Descriptor:
    """Put an artifact that refers to ``subject`` in the store."""
    async with store.holding():
        config = store.blobs.put(b"{}")
        layer = store.blobs.put(content)
        body = {
            "schemaVersion": 2,
            "mediaType": OCI_MANIFEST,
            "artifactType": kind,
            "config": Descriptor(EMPTY_JSON, config, 2).to_json(),
            "layers": [Descriptor("text/plain", layer, len(content)).to_json()],
            "annotations": {"org.example": kind},
        }
        if subject:
            body["subject"] = Descriptor(subject.media_type, subject.digest, subject.size).to_json()
        data = dump(body)
        manifest = Descriptor(OCI_MANIFEST, store.blobs.put(data), len(data))
        return (await store.add_artifact(manifest, dict.fromkeys(names, manifest))).manifest


@dataclass
class Signed:
    """A named image, its referrers, and a referrer of its signature."""

    name: str
    image: Image
    contents: Descriptor
    signature: Descriptor
    countersignature: Descriptor


async def signed(store: ImageStore, add: Make, name: str) -> Signed:
    """Create a signed image in the store."""
    image = await add(name)
    contents = await artifact(store, CONTENTS, subject=image.manifest, content=b"[]")
    signature = await artifact(store, SIGNATURE, subject=image.manifest, content=b"signed")
    counter = await artifact(store, SIGNATURE, subject=signature, content=b"signed twice")
    return Signed(name, image, contents, signature, counter)


@pytest.fixture
async def other(lab: Any, tmp_path: Path) -> AsyncIterator[tuple[ImageStore, Puller]]:
    """A second node's store and its puller."""
    store = ImageStore(tmp_path / "other")
    async with Session() as session:
        yield store, Puller(store, Registries(), session)


def digests(descriptors: list[Descriptor]) -> set[Digest]:
    """The digests of the descriptors."""
    return {descriptor.digest for descriptor in descriptors}


async def test_an_artifact_is_stored_listed_and_sent_but_never_an_image(
    lab: Any, store: ImageStore, other: tuple[ImageStore, Puller]
) -> None:
    name = f"{lab.address}/chart:v1"
    stored = await artifact(store, CHART, name)
    assert await lab.pusher.push(name) == stored.digest
    other_store, puller = other
    with pytest.raises(NotAnImage, match=r"artifact of type application/x\.chart, not an image: it cannot be run"):
        await puller.pull(name)
    assert other_store.maybe_artifact(name) is None
    fetched = await puller.fetch(name)
    assert isinstance(fetched, Artifact)
    assert (fetched.manifest.digest, fetched.manifest.artifact_type) == (stored.digest, CHART)
    assert [one.names for one in other_store.artifacts()] == [(name, f"{lab.address}/chart@{stored.digest}")]
    assert other_store.images() == []
    for reference in (name, stored.digest, stored.digest[7:19]):
        with pytest.raises(NotAnImage):
            other_store.get(reference)
    reopened = ImageStore(other_store.root)
    assert reopened.maybe_artifact(name) == fetched
    await other_store.tag(name, "kept:v2")
    assert (await other_store.remove(name)).deleted == ()
    assert (await other_store.remove("kept:v2")).deleted == (stored.digest,)
    assert other_store.artifacts() == [] and other_store.usage().inodes == 0


async def test_the_referrers_of_an_image_are_removed_with_it(
    lab: Any, store: ImageStore, add: Make, other: tuple[ImageStore, Puller]
) -> None:
    one = await signed(store, add, f"{lab.address}/one:v1")
    await lab.pusher.push(one.name)
    other_store, puller = other
    assert await puller.referrers(one.name) == []
    await lab.pusher.push(one.name, referrers=True)
    assert digests(await puller.referrers(one.name)) == {one.contents.digest, one.signature.digest}
    assert digests(await puller.referrers(one.name, SIGNATURE)) == {one.signature.digest}
    await puller.pull(one.name)
    assert other_store.referrers(one.name) == []
    await puller.pull(one.name, referrers=True)
    assert digests(other_store.referrers(one.name)) == {one.contents.digest, one.signature.digest}
    assert other_store.referrers(one.name, CONTENTS) == [one.contents]
    assert other_store.referrers(one.signature.digest) == [one.countersignature]
    assert other_store.artifacts() == []  # referrers are listed with their subject
    assert await other_store.sweep() == 0
    await other_store.remove(one.name)
    assert other_store.referrers_of(one.image.manifest.digest) == []
    assert other_store.usage().inodes == 0


async def test_a_registry_without_the_referrers_api_uses_the_tag_schema(
    store: ImageStore, add: Make, faulty: Make, tmp_path: Path, other: tuple[ImageStore, Puller]
) -> None:
    async def old(request: web.Request, handler: Any) -> web.StreamResponse:
        if "/referrers/" in request.path:
            return web.Response(status=404)
        response = await handler(request)
        response.headers.popall("OCI-Subject", None)
        return response

    async with faulty(tmp_path / "old", old) as address, Session() as session:
        one = await signed(store, add, f"{address}/one:v1")
        pusher = Pusher(store, Registries(), session)
        await pusher.push(one.name, referrers=True)
        await pusher.push(one.name, referrers=True)  # does not add them a second time
        other_store, puller = other
        referrers = await puller.referrers(one.name)
        assert digests(referrers) == {one.contents.digest, one.signature.digest} and len(referrers) == 2
        assert referrers[0].annotations and {referrer.artifact_type for referrer in referrers} == {SIGNATURE, CONTENTS}
        await puller.pull(one.name, referrers=True)
        assert other_store.referrers(one.signature.digest) == [one.countersignature]


async def test_referrers_and_artifacts_survive_save_and_load(store: ImageStore, add: Make, tmp_path: Path) -> None:
    one = await signed(store, add, "docker.io/library/one:v1")
    chart = await artifact(store, CHART, "docker.io/library/chart:v1", content=b"a chart")
    for referrers, names in ((False, 1), (True, 2)):
        path = tmp_path / f"{referrers}.tar"
        chosen = archive.select_for_save(store, ["one:v1", "chart:v1"][:names], referrers)
        path.write_bytes(b"".join(archive.save(store, chosen, docker=False)))
        other_store = ImageStore(tmp_path / f"loaded-{referrers}")
        loaded = await archive.load(other_store, uploaded(path))
        actual = digests(other_store.referrers("one:v1"))
        assert actual == ({one.contents.digest, one.signature.digest} if referrers else set())
        if referrers:
            assert {"docker.io/library/one:v1", "docker.io/library/chart:v1"} <= {*loaded}
            assert other_store.maybe_artifact("chart:v1").manifest.digest == chart.digest  # type: ignore[union-attr]
            assert other_store.referrers(one.signature.digest) == [one.countersignature]
            await other_store.sweep()
            assert digests(other_store.referrers("one:v1")) == actual


async def test_an_index_can_have_referrers(store: ImageStore, add: Make, lab: Any) -> None:
    image = await add(f"{lab.address}/many:v1")
    body = {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [image.manifest.to_json()]}
    data = dump(body)
    async with store.holding():
        index = Descriptor(OCI_INDEX, store.blobs.put(data), len(data))
        await store.name(image.id, {f"{lab.address}/many:v1": index})
    signature = await artifact(store, SIGNATURE, subject=index)
    await store.sweep()
    assert store.referrers(f"{lab.address}/many:v1") == [signature]
    await lab.pusher.push(f"{lab.address}/many:v1", referrers=True)
    assert digests(await lab.puller.referrers(f"{lab.address}/many:v1")) == {signature.digest}


async def add_referrer(store: ImageStore, image: Image, subject: Image, name: str) -> Descriptor:
    """Add the same image again, under ``name`` and with a manifest that refers to ``subject``."""
    body = {**json.loads(store.blobs.read(image.manifest.digest)), "subject": subject.manifest.to_json()}
    data = dump(body)
    async with store.holding():
        referrer = Descriptor(OCI_MANIFEST, store.blobs.put(data), len(data))
        assert (await store.add(referrer, {name: referrer})).id == image.id
    return referrer


async def test_an_image_may_be_a_referrer_of_another(
    lab: Any, store: ImageStore, add: Make, other: tuple[ImageStore, Puller], tmp_path: Path
) -> None:
    one = f"{lab.address}/one:v1"
    debug = f"{lab.address}/one:debug"
    image = await add(debug, user="debug")
    about = await add_referrer(store, image, await add(one), debug)
    assert digests(store.referrers(one)) == {about.digest}
    assert store.artifacts() == [] and store.get(about.digest).id == image.id
    await lab.pusher.push(one)
    assert await lab.pusher.push(debug) == about.digest

    other_store, puller = other
    await puller.pull(debug)
    await other_store.sweep()  # its subject is not here yet
    await puller.pull(one)
    [referrer] = ImageStore(other_store.root).referrers(one)
    assert (referrer.digest, referrer.artifact_type) == (about.digest, OCI_CONFIG)

    path = tmp_path / "saved.tar"
    path.write_bytes(
        b"".join(archive.save(other_store, archive.select_for_save(other_store, [one], referrers=True), docker=False))
    )
    loaded = ImageStore(tmp_path / "loaded")
    await archive.load(loaded, uploaded(path))
    assert digests(loaded.referrers(one)) == {about.digest}
    assert len(loaded.images()) == 1

    assert (await other_store.remove(debug)).deleted == (image.id,)
    assert other_store.referrers(one) == []


async def test_a_name_may_move_from_an_artifact_to_an_image(store: ImageStore, add: Make) -> None:
    await artifact(store, CHART, "docker.io/library/x:v1")
    image = await add("docker.io/library/x:v1")
    assert store.get("x:v1").id == image.id and store.maybe_artifact("x:v1") is None
    store.pin(image.id, "container")
    with pytest.raises(ImageInUse):
        await store.remove("x:v1")
    with pytest.raises(ImageNotFound):
        store.get("nothing:v1")


async def test_a_referrers_query_to_a_mirror_has_the_registry_and_artifact_type(
    store: ImageStore, add: Make, tmp_path: Path, faulty: Any
) -> None:
    queries: list[dict[str, str]] = []

    async def listening(request: web.Request, handler: Any) -> Any:
        if "/referrers/" in request.path:
            queries.append(dict(request.query))
        return await handler(request)

    await add("docker.io/library/kubia:latest")
    async with (
        faulty(tmp_path / "m", listening) as mirror,
        faulty(tmp_path / "r", listening) as own,
        Session() as session,
    ):
        await Pusher(store, Registries(), session).push("kubia", f"{mirror}/k")
        puller = Puller(ImageStore(tmp_path / "other"), Registries({own: Settings((f"http://{mirror}",))}), session)
        assert await puller.referrers(f"{own}/k", SIGNATURE) == []
    assert queries == [{"ns": own, "artifactType": SIGNATURE}]
