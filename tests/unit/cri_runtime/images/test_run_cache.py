"""What the stores of test runs share: the cache of pulled images, and the unpacked layers of the user's store."""

import itertools
import json
import os
import shutil
import ssl
from collections.abc import AsyncIterator, Callable
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from knarr.cri_runtime.images.client import remote
from knarr.cri_runtime.images.client.auth import basic
from knarr.cri_runtime.images.client.hosts import Auth, Endpoint, Registries
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.client.trust import client_certificates
from knarr.cri_runtime.images.errors import ImageNotFound, NotInRegistry, RegistryDenied, RegistryUnavailable
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Descriptor
from knarr.cri_runtime.images.oci.reference import normalize
from knarr.cri_runtime.images.storage import snapshots
from knarr.cri_runtime.images.storage.shared_layers import SharedLayers
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.transfer import cache
from knarr.cri_runtime.images.transfer.cache import (
    Entry,
    ImageCache,
    hash_login,
    may_use_blobs,
    may_use_offline,
    with_entry,
)
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher
from knarr.ctl.local.backup.images import STORE, share_images
from knarr.storage.stored_records import NewerFormat

LOGIN = Auth("me", "secret")


@dataclass
class World:
    """A registry, and a cache for the runs that pull from it."""

    directory: Path
    publish: Callable[..., Any] = None
    start_run: Callable[[], tuple[Puller, ImageStore]] = None
    name: str = ""
    status: int = 0
    """The status with which the registry answers every request, if not 0."""
    needs_login: bool = False
    requests: list[str] = field(default_factory=list)


@pytest.fixture
async def world(tmp_path, store, add, tar, e, faulty, monkeypatch) -> AsyncIterator[World]:
    monkeypatch.setattr(remote, "backoff_s", lambda _: 0)
    monkeypatch.setattr(cache, "_HASH_ROUNDS", 1)
    monkeypatch.setattr(snapshots, "_LENDER_PATH_MAX", 1000)  # the paths of tests are long
    world = World(tmp_path / "cache")
    numbers = itertools.count()
    runs = ExitStack()

    async def guard(request: web.Request, handler: Any) -> web.StreamResponse:
        if "/app/" in request.path:
            world.requests.append(f"{request.method} {request.path.split('/')[3]}")
        if world.status:
            return web.Response(status=world.status)
        if world.needs_login and request.headers.get("Authorization") != basic(LOGIN):
            return web.Response(status=401, headers={"Www-Authenticate": 'Basic realm="test"'})
        return await handler(request)

    async def publish() -> Digest:
        image = await add(world.name, layers=[tar(e("version", b"%d" % next(numbers)))])
        await Pusher(store, Registries(), session).push(world.name, "", LOGIN)
        return image.id

    def start_run() -> tuple[Puller, ImageStore]:
        own = ImageStore(tmp_path / f"run{next(numbers)}")
        world.requests.clear()
        image_cache = ImageCache(world.directory, 1 << 20)
        own.snapshots.share_through(image_cache.unpacked)
        runs.callback(own.snapshots.close)
        return Puller(own, Registries(), session, image_cache), own

    async with faulty(tmp_path / "registry", guard) as address, Session() as session:
        world.name = f"{address}/app:1"
        world.publish = publish
        world.start_run = start_run
        with runs:
            yield world


async def pull(world: World, auth: Auth | None = None, name: str = "") -> Digest:
    """Pull the image in a new run, and return its ID."""
    puller, _ = world.start_run()
    return (await puller.pull(name or world.name, auth=auth)).id


async def test_a_later_pull_only_asks_whether_the_name_has_changed(world: World) -> None:
    first = await world.publish()
    puller, _ = world.start_run()
    (by_digest,) = (await puller.pull(world.name)).repo_digests
    for name in (world.name, by_digest, f"{world.name}@{by_digest.partition('@')[2]}"):
        assert await pull(world, name=name) == first
        assert world.requests == ["HEAD manifests"]
    second = await world.publish()
    assert await pull(world) == second != first


@pytest.mark.parametrize("status", [429, 503])
async def test_a_pull_reports_that_it_uses_the_cache_while_the_registry_is_unavailable(world, status) -> None:
    image_id = await world.publish()
    await pull(world)
    world.status = status
    progress = []
    puller, _ = world.start_run()
    assert (await puller.pull(world.name, report=progress.append)).id == image_id
    assert any("an earlier test run pulled" in step.text for step in progress)
    with pytest.raises(RegistryUnavailable):
        await pull(world, name=world.name.replace("app:1", "app:2"))


async def test_the_cache_does_not_overrule_a_registry_that_answers(world: World) -> None:
    await world.publish()
    await pull(world)
    world.needs_login = True
    with pytest.raises(RegistryDenied):
        await pull(world)
    world.status = 404
    with pytest.raises(NotInRegistry):
        await pull(world)


async def test_an_image_is_restored_without_a_request_and_stays_removed(world: World) -> None:
    image_id = await world.publish()
    await pull(world)
    puller, own = world.start_run()
    await puller.restore(world.name)
    assert own.get(world.name).id == image_id
    assert world.requests == []
    await own.remove(world.name)
    await puller.restore(world.name)
    assert own.images() == []


async def test_the_users_image_of_the_same_name_is_not_replaced(world: World, store: ImageStore) -> None:
    await world.publish()
    await pull(world)
    mine = await world.publish()
    async with Session() as session:
        await Puller(store, Registries(), session, ImageCache(world.directory, 1 << 20)).restore(world.name)
    assert store.get(world.name).id == mine


async def test_an_image_that_needed_a_login_still_needs_it(world: World) -> None:
    image_id = await world.publish()
    world.needs_login = True
    await pull(world, LOGIN)
    assert await pull(world, LOGIN) == image_id
    assert "GET blobs" not in world.requests
    for status, error in ((0, RegistryDenied), (503, RegistryUnavailable)):
        world.status = status
        assert await pull(world, LOGIN) == image_id
        for auth in (None, Auth("me", "wrong"), Auth("other", "secret")):
            with pytest.raises(error):
                await pull(world, auth)
    puller, own = world.start_run()
    await puller.restore(world.name)
    with pytest.raises(ImageNotFound):
        own.get(world.name)
    assert "secret" not in (world.directory / "index.json").read_text()


async def test_blobs_that_came_with_a_login_are_not_given_to_an_anonymous_pull(world: World) -> None:
    await world.publish()
    await pull(world, LOGIN)
    await pull(world)
    assert world.requests.count("GET blobs") == 2


async def test_a_blob_is_opened_only_by_the_entries_that_contain_it(world: World) -> None:
    await world.publish()
    puller, own = world.start_run()
    blob = (await puller.pull(world.name, auth=LOGIN)).layers[0].descriptor.digest
    registry = normalize(world.name).domain
    shared = ImageCache(world.directory, 1 << 20)
    _, later = world.start_run()
    shared.add(entry("unrelated"), own.blobs)
    assert not shared.take_blob(blob, later.blobs, registry, has_login=False)
    assert not shared.take_blob(blob, later.blobs, "other.test", has_login=True)
    assert blob not in later.blobs
    assert shared.take_blob(blob, later.blobs, registry, has_login=True)
    shared.add(replace(entry("public"), blobs={blob: 1}), own.blobs)
    assert shared.take_blob(blob, world.start_run()[1].blobs, "other.test", has_login=False)


async def test_adding_applies_the_limit_and_using_an_image_keeps_it(tmp_path: Path, store: ImageStore) -> None:
    shared = ImageCache(tmp_path / "cache", 2)
    a, b, c = (entry(name, **{name: 1}) for name in "abc")
    for name in (b"a", b"b", b"c"):
        (draft := store.blobs.scratch()).write_bytes(name)
        store.blobs.adopt(draft, Digest.of(name))
    shared.add(a, store.blobs)
    shared.add(b, store.blobs)
    assert shared.take(a, store.blobs)
    shared.add(c, store.blobs)
    assert [bool(shared.find(item.reference, item.platform)) for item in (a, b, c)] == [True, False, True]
    assert sorted(path.read_text() for path in (tmp_path / "cache/blobs").iterdir()) == ["a", "c"]
    assert not shared.take(b, ImageStore(tmp_path / "later").blobs)


async def test_an_image_that_does_not_fit_on_the_disk_leaves_nothing_behind(tmp_path, store, monkeypatch) -> None:
    shared = ImageCache(tmp_path / "cache", 100)
    for name in (b"a", b"b", b"c"):
        (draft := store.blobs.scratch()).write_bytes(name)
        store.blobs.adopt(draft, Digest.of(name))
    small = entry("small", a=1)
    large = entry("large", a=1, b=1, c=1)
    shared.add(small, store.blobs)

    def copy_until_full(source: Path, target: Path) -> None:
        target.write_bytes(source.read_bytes())
        if len(list(target.parent.iterdir())) == 3:
            raise OSError("No space left on device")

    monkeypatch.setattr(cache, "_link_or_copy", copy_until_full)
    shared.add(large, store.blobs)
    assert [path.read_text() for path in (tmp_path / "cache/blobs").iterdir()] == ["a"]
    assert [shared.find(item.reference, item.platform) for item in (small, large)] == [small, None]


def test_an_entry_serves_only_its_own_repository_and_platform() -> None:
    app = entry("app")
    assert app.provides(normalize(f"app@{app.target.digest}"), "linux/amd64")
    assert not app.provides(normalize(f"other@{app.target.digest}"), "linux/amd64")
    assert not app.provides(app.reference, "linux/arm64")


@pytest.mark.root(privileged=False)
def test_a_cache_in_the_directory_of_another_user_is_refused(tmp_path: Path) -> None:
    os.chown(tmp_path, 1, -1)
    with pytest.raises(PermissionError, match="belongs to another user"):
        ImageCache(tmp_path / "cache", 1).check()
    assert not (tmp_path / "cache").exists()


@pytest.mark.parametrize("pattern", ["blobs/*", "index.json"])
async def test_a_damaged_cache_is_filled_again(world: World, pattern: str) -> None:
    image_id = await world.publish()
    await pull(world)
    for path in world.directory.glob(pattern):
        path.unlink()  # it is a link to a file of the first run
        path.write_text("[damaged")
    assert await pull(world) == image_id
    assert await pull(world) == image_id
    assert world.requests == ["HEAD manifests"]


async def test_clearing_or_a_lower_limit_removes_only_the_caches_own_files(world: World) -> None:
    await world.publish()
    (world.directory.parent / "other").touch()
    for empty in (ImageCache(world.directory, 0).clear, ImageCache(world.directory, 100).check):
        puller, own = world.start_run()
        image = await puller.pull(world.name)
        assert world.requests.count("GET blobs") == 2
        ImageCache(world.directory, 1 << 20).check()
        assert len([*(world.directory / "blobs").iterdir()]) == 3
        empty()
        assert [*(world.directory / "blobs").iterdir()] == []
        assert image.layers[0].descriptor.digest in own.blobs
    assert (world.directory.parent / "other").exists()


async def test_the_cache_of_a_newer_release_is_left_alone(world: World) -> None:
    await world.publish()
    await pull(world)
    (world.directory / "index.json").write_text(json.dumps({"version": 2}))
    before = {path: path.read_bytes() for path in world.directory.rglob("*") if path.is_file()}
    await world.publish()
    await pull(world)
    assert ImageCache(world.directory, 0).clear() == 0
    with pytest.raises(NewerFormat):
        ImageCache(world.directory, 1).check()
    assert {path: path.read_bytes() for path in world.directory.rglob("*") if path.is_file()} == before


def entry(name: str, login: str = "", version: str = "", **sizes: int) -> Entry:
    target = Descriptor("", Digest.of(f"{name}{version}".encode()), 0)
    blobs = {Digest.of(key.encode()): size for key, size in sizes.items()}
    return Entry(normalize(name), "linux/amd64", target, target, blobs, login)


def test_the_least_recently_used_images_go_first_and_shared_blobs_count_once() -> None:
    old = entry("old", a=4)
    recent = entry("recent", base=4, b=1)
    new = entry("new", base=4, c=1)
    assert with_entry([recent, old], new, 10) == [new, recent, old]
    assert with_entry([recent, old], new, 9) == [new, recent]
    assert with_entry([recent, old], old, 10) == [old, recent]
    assert with_entry([recent, old], entry("huge", d=11), 10) == [recent, old]


def test_only_an_unchanged_public_image_stays_public_after_a_pull_with_a_login() -> None:
    assert with_entry([entry("app")], entry("app", "x"), 1) == [entry("app")]
    assert with_entry([entry("app")], entry("app", "x", "2"), 1) == [entry("app", "x", "2")]
    assert with_entry([entry("app", "x")], entry("app", "y"), 1) == [entry("app", "y")]


def test_a_login_opens_only_the_blobs_of_its_own_registry() -> None:
    private = entry("a.test/app", "x")
    assert may_use_blobs(private, "a.test", has_login=True)
    assert not may_use_blobs(private, "b.test", has_login=True)
    assert may_use_blobs(entry("a.test/app"), "b.test", has_login=False)


def test_only_the_same_credentials_open_an_image_offline(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache, "_HASH_ROUNDS", 1)
    private = entry("app", hash_login("secret"))
    assert may_use_offline(private, ["", "secret"])
    assert not may_use_offline(private, ["", "other", private.login])
    assert may_use_offline(entry("app"), [])


def test_headers_and_client_certificates_count_as_a_login_but_a_ca_does_not() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    assert not Endpoint("a.test", "", Auth(), context).credentials
    assert Endpoint("a.test", "", Auth(), True, headers={"Authorization": "Bearer x"}).credentials
    client_certificates[context] = ["client.cert"]
    assert Endpoint("a.test", "", Auth(), context).credentials


def test_the_cache_is_private_and_refuses_a_newer_format(tmp_path: Path) -> None:
    directory = tmp_path / "knarr/images"
    assert ImageCache(directory, 1).clear() == 0
    assert not directory.exists()
    ImageCache(directory, 1).check()
    assert [path.stat().st_mode & 0o777 for path in (directory, directory / "blobs")] == [0o700, 0o700]
    (directory / "index.json").write_text('{"version": 2, "entries": []}')
    with pytest.raises(NewerFormat):
        ImageCache(directory, 1).check()


async def test_a_borrowed_layer_is_removed_by_neither_store_until_it_is_returned(tmp_path, store, add) -> None:
    name = "docker.io/library/app:1"
    await add(name)
    (layer,) = await store.lower_dirs(name)
    (tmp_path / "user" / STORE).parent.mkdir(parents=True)
    (tmp_path / "user" / STORE).symlink_to(store.root)
    share_images(tmp_path / "user", tmp_path / "run")
    borrower = ImageStore(tmp_path / "run" / STORE)
    borrower.snapshots.borrow_from(store.root)
    assert await borrower.lower_dirs(name) == [layer]

    await borrower.remove(name)
    await store.remove(name)
    assert (layer / "hello").read_text() == "world"
    borrower.snapshots.close()
    await store.sweep()
    assert not layer.exists()


async def run_with_layer(world: World) -> tuple[ImageStore, Path]:
    """Pull the image in a new run, and return the run's store and the directory of the image's layer."""
    puller, store = world.start_run()
    (layer,) = await store.lower_dirs((await puller.pull(world.name)).id)
    return store, layer


def end_run(store: ImageStore) -> None:
    store.snapshots.close()
    shutil.rmtree(store.root)


async def test_a_later_run_uses_the_layer_that_an_earlier_run_unpacked(world: World) -> None:
    await world.publish()
    first, layer = await run_with_layer(world)
    end_run(first)
    ImageCache(world.directory, 1 << 20).check()
    second, same = await run_with_layer(world)
    assert same == layer
    await second.remove(world.name)
    assert (layer / "version").exists()


@pytest.mark.parametrize("change", ["content", "mode", "copy", pytest.param("owner", marks=pytest.mark.root)])
async def test_a_shared_layer_that_has_changed_is_unpacked_again(world: World, change: str, tmp_path: Path) -> None:
    await world.publish()
    first, layer = await run_with_layer(world)
    end_run(first)
    file = layer / "version"
    content, before = file.read_bytes(), file.stat()
    while file.stat().st_ctime_ns == before.st_ctime_ns:  # the kernel's clock for files is coarse
        match change:
            case "content":
                file.write_bytes(b"x" * len(content))
                os.utime(file, ns=(before.st_atime_ns, before.st_mtime_ns))
            case "mode":
                file.chmod(0o600)
            case "owner":
                os.chown(file, 1234, 1234)
            case "copy":
                shutil.copytree(layer.rename(tmp_path / os.urandom(4).hex()), layer)
    _, fresh = await run_with_layer(world)
    assert (fresh / "version").read_bytes() == content
    assert (fresh / "version").stat().st_uid == before.st_uid
    assert not layer.exists()


@pytest.mark.parametrize("protection", ["lock", "claim"])
async def test_a_shared_layer_is_removed_only_when_no_run_uses_it(world: World, protection: str) -> None:
    await world.publish()
    store, layer = await run_with_layer(world)
    if protection == "claim":  # the runtime has crashed, and its containers still run
        store.snapshots.close()
    else:  # the run's directory is in another mount namespace
        shutil.rmtree(store.root / "claims")
    ImageCache(world.directory, 0).clear()
    assert (layer / "version").exists()
    end_run(store)
    assert ImageCache(world.directory, 0).clear() > 0
    assert not layer.parent.exists()


async def test_a_restarted_runtime_finds_its_shared_layers(world: World) -> None:
    await world.publish()
    store, layer = await run_with_layer(world)
    store.snapshots.close()
    restarted = ImageStore(store.root)
    restarted.snapshots.share_through(layer.parent.parent)
    assert await restarted.lower_dirs(world.name) == [layer]
    restarted.snapshots.close()


async def test_unpacked_layers_count_towards_the_limit_and_go_before_blobs(world: World) -> None:
    await world.publish()
    store, layer = await run_with_layer(world)
    end_run(store)
    blobs = [*(world.directory / "blobs").iterdir()]
    ImageCache(world.directory, sum(blob.stat().st_size for blob in blobs) + 100).check()
    assert not layer.exists()
    assert all(blob.exists() for blob in blobs)


async def test_a_shared_layer_needs_its_own_blob_and_not_only_its_diff_id(world: World, tmp_path: Path) -> None:
    await world.publish()
    store, layer = await run_with_layer(world)
    other = SharedLayers(layer.parent.parent, tmp_path / "claims")
    assert other.borrow(layer.name, [Digest.of(b"another blob")]) is None
    assert other.borrow(layer.name, [store.get(world.name).layers[0].descriptor.digest]) == layer
    other.close()


async def test_a_run_unpacks_for_itself_if_it_cannot_share(world: World) -> None:
    await world.publish()
    ImageCache(world.directory, 0).unpacked.write_text("not a directory")
    store, layer = await run_with_layer(world)
    assert layer.is_relative_to(store.root)
