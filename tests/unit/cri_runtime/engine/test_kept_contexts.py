"""Build contexts that are kept between builds: updates from a simulated client, locks and eviction."""

import os
import random
import tempfile
from collections import deque
from collections.abc import Iterator
from contextlib import closing, contextmanager
from io import BytesIO
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from knarr.cri_runtime.build import actions, context_cache, fingerprint
from knarr.cri_runtime.build.context_cache import CachedContext, ContextCache
from knarr.cri_runtime.build.context_changes import ContextChanges
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.execute import Builder
from knarr.cri_runtime.build.request import BuildRequest
from knarr.cri_runtime.engine.build.buildkit import filesync
from knarr.cri_runtime.engine.build.buildkit.context_update import ContextUpdate
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.protos.buildkit import buildkit_pb2 as bk

pytestmark = [pytest.mark.slow, pytest.mark.root]

DIRECTORY = 1 << 31
SYMLINK = 1 << 27
PIPE = 1 << 25
Entry = tuple[bk.File, bytes]


def file(path: str, data: bytes, mtime_ns: int = 10**9) -> Entry:
    return bk.File(path=path.encode(), mode=0o644, size=len(data), mtime_ns=mtime_ns), data


class Client:
    """A session that serves one directory. ``sent`` has the paths whose content was requested.

    Each call gets the next of the directory's ``states``.
    """

    def __init__(self, *states: list[Entry]) -> None:
        self._states = iter(states)
        self.sent = []

    @contextmanager
    def stream(self, *_: object, **__: object) -> Iterator[Client]:
        self._entries = next(self._states)
        self._packets = deque([*(bk.Packet(file=entry) for entry, _ in self._entries), bk.Packet()])
        yield self

    async def read(self) -> bytes:
        return self._packets.popleft().SerializeToString()

    async def write(self, packet: bk.Packet) -> None:
        if packet.type == bk.Packet.REQUEST:
            entry, data = self._entries[packet.id]
            self.sent.append(entry.path.decode())
            parts = [*(data[at : at + 32768] for at in range(0, len(data), 32768)), b""]
            self._packets += [bk.Packet(type=bk.Packet.DATA, id=packet.id, data=part) for part in parts]

    async def done_writing(self) -> None:
        pass

    async def __aiter__(self) -> Any:
        for packet in self._packets:
            yield packet


async def update(context: CachedContext, *states: list[Entry], trusts_listing: bool = True) -> list[str]:
    client = Client(*states)
    change = ContextUpdate(context, trusts_listing)
    with tempfile.TemporaryFile() as spool:
        await filesync.receive(client, "context", spool, lambda *_, **__: None, select=change.select)
        change.apply(spool)
    return client.sent


def snapshot(root: Path) -> dict[str, object]:
    def describe(path: Path) -> object:
        st = path.lstat()
        content = path.readlink() if path.is_symlink() else path.is_file() and (path.read_bytes(), st.st_nlink)
        return st.st_mode, st.st_mtime_ns, content

    return {str(path.relative_to(root)): describe(path) for path in root.rglob("*")}


def random_tree(rng: random.Random, prefix: str = "") -> Iterator[Entry]:
    """Few names and variants, so that a path often keeps its entry, and often changes its kind."""
    first = None
    for path in (f"{prefix}{name}" for name in "abc"):
        kind = rng.choice(["file", "file", "directory", "directory", "link", "hard", "pipe", ""])
        variant = rng.randrange(2)
        if kind == "directory" and len(path) < 4:
            yield bk.File(path=path.encode(), mode=DIRECTORY | (0o755, 0o500)[variant], mtime_ns=10**9), b""
            yield from random_tree(rng, f"{path}/")
        elif kind == "file":
            yield (first := file(path, f"{path}{variant}".encode(), 10**9 + variant))
        elif kind == "hard" and first:
            yield bk.File(path=path.encode(), mode=0o644, link=first[0].path), b""
        elif kind in ("link", "pipe"):
            mode, link = (SYMLINK, b"missing%d" % variant) if kind == "link" else (PIPE, b"")
            yield bk.File(path=path.encode(), mode=mode | 0o777, link=link), b""


@pytest.fixture
def contexts(tmp_path: Path) -> ContextCache:
    return ContextCache(tmp_path / "contexts")


async def test_an_update_gives_the_same_files_as_a_full_transfer(contexts: ContextCache) -> None:
    rng = random.Random(0)
    with closing(contexts.acquire("updated")) as updated, closing(contexts.acquire("full")) as full:
        for _ in range(60):
            entries = list(random_tree(rng))
            await update(updated, entries)
            await update(full, entries, trusts_listing=False)
            assert snapshot(updated.files) == snapshot(full.files)


@pytest.mark.parametrize(("listed", "sent"), [(9, 30), (30, 9), (512, 513), (300_000, 700_000), (700_000, 300_000)])
async def test_a_file_that_is_replaced_after_the_listing_arrives_whole(contexts, listed, sent):
    content = random.Random(0).randbytes(sent)
    replaced = file("a", bytes(listed))[0], content
    link = bk.File(path=b"b", mode=0o644, link=b"a"), b""
    later = {f"c{number:03}": b"%d" % number for number in range(300)}
    with closing(contexts.acquire("key")) as context:
        await update(context, [replaced, link, *(file(name, data) for name, data in later.items())])
        arrived = {path.name: path.read_bytes() for path in context.files.iterdir()}
    assert arrived == {"a": content, "b": content, **later}


async def test_a_directory_gets_and_loses_its_extended_attributes(contexts):
    with closing(contexts.acquire("key")) as context:
        for xattrs in ({}, {"user.a": b"\xff"}, {"user.b": b"1"}):
            await update(context, [(bk.File(path=b"d", mode=DIRECTORY | 0o755, xattrs=xattrs), b"")])
            path = context.files / "d"
            assert {name: os.getxattr(path, name) for name in os.listxattr(path) if name.startswith("user.")} == xattrs


async def test_a_transfer_starts_again_if_a_file_disappears_but_fails_if_it_is_unreadable(contexts):
    saving = [file("a", b"old"), (file("a.tmp", b"newer")[0], b"")]
    with closing(contexts.acquire("key")) as context:
        await update(context, [file("a", b"old"), file("removed", b"x")])
        await update(context, saving, [file("a", b"newer")])
        assert {path.name: path.read_bytes() for path in context.files.iterdir()} == {"a": b"newer"}
        with pytest.raises(BuildError, match=r"the client cannot read a\.tmp"):
            await update(context, saving, saving)


@pytest.mark.parametrize("versions_max", [5, 1000])
async def test_a_path_never_has_the_same_version_with_other_files(contexts, monkeypatch, versions_max):
    monkeypatch.setattr(context_cache, "VERSIONS_MAX", versions_max)
    rng = random.Random(1)
    parts = {name: [(bk.File(path=name.encode(), mode=DIRECTORY | 0o755), b"")] for name in "xyz"}
    seen = {}
    reuses = 0
    for _ in range(60):
        name = rng.choice("xyz")
        parts[name][1:] = random_tree(rng, f"{name}/")
        with closing(contexts.acquire("key")) as context:
            await update(context, [entry for part in parts.values() for entry in part])
        with closing(contexts.open(context.name)) as context:
            for path in (context.files, *filter(Path.exists, context.files.rglob("*"))):
                key = path, context.version_of(path.relative_to(context.files).parts)
                state = path.stat().st_mode, snapshot(path) if path.is_dir() else path.read_bytes()
                reuses += key in seen
                assert seen.setdefault(key, state) == state
    assert reuses


async def test_a_build_reads_only_the_sources_that_have_changed(tmp_path, monkeypatch):
    builder = Builder(ImageStore(tmp_path / "store"), None)
    dockerfile = b"FROM scratch AS a\nCOPY lib /lib\nCOPY main /\nFROM scratch\nCOPY --from=a /lib /main /app/"
    read = []
    entries_of = fingerprint.entries_of

    def noted(items, *warn):
        read.extend(item.target[-1] for item in items if not item.is_dir)
        yield from entries_of(items, *warn)

    monkeypatch.setattr(fingerprint, "entries_of", noted)
    monkeypatch.setattr(actions, "entries_of", noted)

    async def build(library, main, text):
        read.clear()
        entries = [(bk.File(path=b"lib", mode=DIRECTORY | 0o755), b""), file("lib/x", library), file("main", main)]
        with closing(builder.contexts.acquire("key")) as context:
            await update(context, entries)
        return (await builder.build(BuildRequest(text, None, cached_context=context.name))).layers[0].diff_id

    only_library = dockerfile.replace(b" /main", b"")
    first = await build(b"1", b"1", only_library)
    assert (await build(b"1", b"22", only_library), read) == (first, ["main"])
    assert await build(b"22", b"22", only_library) != first
    assert await build(b"22", b"22", dockerfile) != await build(b"22", b"333", dockerfile)


async def test_only_changed_files_are_requested(contexts: ContextCache) -> None:
    entries = [file(f"{number:03}", b"old") for number in range(300)]
    with closing(contexts.acquire("key")) as context:
        assert len(await update(context, entries)) == 300
        assert await update(context, entries) == []
        assert await update(context, [file("000", b"new", 10**9 + 1), *entries[2:]]) == ["000"]
        assert ((context.files / "000").read_bytes(), (context.files / "001").exists()) == (b"new", False)


async def test_a_new_selection_takes_over_a_similar_context_of_the_same_source(contexts):
    async def transferred(source, selection, entries):
        with closing(contexts.acquire(source, selection)) as context:
            sent = await update(context, entries)
            assert sorted(snapshot(context.files)) == [entry.path.decode() for entry, _ in entries]
            return len(sent)

    entries = [file(f"{number:02}", b"text") for number in range(21)]
    assert await transferred("app", "first", entries[:20]) == 20
    assert (await transferred("app", "similar", entries[1:]), len(contexts.sizes())) == (1, 1)
    with closing(contexts.acquire("app", "similar")):
        assert await transferred("app", "concurrent", entries) == 21
    assert await transferred("other app", "first", entries) == 21
    assert await transferred("app", "small", entries[:2]) == 2
    assert await transferred("app", "similar", entries[1:]) == 0


async def test_an_interrupted_update_and_a_reboot_discard_the_files(
    contexts: ContextCache, monkeypatch: pytest.MonkeyPatch
) -> None:
    entries = [file("a", b"a")]
    with closing(contexts.acquire("key")) as context:
        await update(context, entries)
        (context.files / "partial").touch()
        with pytest.raises(KeyboardInterrupt):
            context.update(ContextChanges(BytesIO(bytes(1024)), [], b"", 0), Mock(side_effect=KeyboardInterrupt))
        context.share()
        with pytest.raises(BuildError, match="is not available"):
            contexts.open(context.name)
    with closing(contexts.acquire("key")) as context:
        assert (await update(context, entries), [*snapshot(context.files)]) == (["a"], ["a"])
        monkeypatch.setattr(context_cache, "boot_id", lambda: "another")
        assert await update(context, entries) == ["a"]


async def test_a_context_in_use_is_neither_updated_nor_removed(contexts: ContextCache) -> None:
    with closing(contexts.acquire("key")) as first:
        await update(first, [file("a", b"a")])
        first.share()
        building = contexts.open(first.name)
    with closing(building):
        with closing(contexts.acquire("key")) as second:
            assert second.name != first.name
        contexts.clear()
        assert [name for name, *_ in contexts.sizes()] == [first.name]
    assert contexts.clear() > 0 and contexts.sizes() == []


async def test_builds_follow_the_context_until_the_size_limit_evicts_it(tmp_path: Path) -> None:
    builder = Builder(ImageStore(tmp_path / "store"), None)

    async def layer_of(data: bytes, mtime_ns: int, instruction: str = "COPY a /") -> str:
        with closing(builder.contexts.acquire("key")) as context:
            await update(context, [file("a", data, mtime_ns)])
        request = BuildRequest(f"FROM scratch\n{instruction}".encode(), None, cached_context=context.name)
        return (await builder.build(request)).layers[0].diff_id

    first = await layer_of(b"one", 1)
    assert await layer_of(b"one", 1) == first
    assert len({first, await layer_of(b"one", 1, "COPY --chmod=600 a /"), await layer_of(b"two", 2)}) == 3
    builder.cache_limit.bytes_max = 100_000
    await layer_of(bytes(200_000), 3)
    assert builder.contexts.sizes() == []
