"""Fixtures that run builds in a temporary image store."""

import io
import itertools
import tarfile
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import pytest

from knarr.cri_runtime.build.execute import Builder, BuildRequest
from knarr.cri_runtime.images.errors import NotInRegistry
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.cri_runtime.images.oci.manifest import Platform
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.trees.tree import Tree

Build = Callable[..., Awaitable["Result"]]


class Result:
    """A built image, its merged tree, and the reported steps."""

    def __init__(self, store: ImageStore, image: Image, steps: list[tuple[str, str, str]]) -> None:
        self.store = store
        self.image = image
        self.steps = steps

    @property
    def cached(self) -> int:
        """The number of steps that were cache hits."""
        return sum(status == "cached" for _, status, _ in self.steps)

    async def files(self) -> dict[str, Any]:
        """Path to content, link target (``-> x``), or None for a directory."""
        trees = [Tree(path) for path in await self.store.lower_dirs(self.image.id)]
        stack = Stack(trees)
        contents = {}

        def walk(at: tuple[str, ...]) -> None:
            for name in stack.listdir(at):
                place = (*at, name)
                entry = stack.lookup(place)
                assert entry is not None
                path = entry.tree.path.joinpath(*place)
                if entry.is_dir:
                    contents["/".join(place)] = None
                    walk(place)
                else:
                    contents["/".join(place)] = f"-> {path.readlink()}" if entry.is_link else path.read_text()

        walk(())
        for tree in trees:
            tree.close()
        return contents

    async def stat(self, path: str) -> tuple[int, int, int]:
        """Mode, uid and gid."""
        for directory in await self.store.lower_dirs(self.image.id):
            if (directory / path).exists():
                st = (directory / path).stat()
                return st.st_mode & 0o7777, st.st_uid, st.st_gid
        raise FileNotFoundError(path)


@pytest.fixture
def store(tmp_path: Path) -> ImageStore:
    """An empty image store."""
    return ImageStore(tmp_path / "store")


@pytest.fixture
def builder(store: ImageStore) -> Builder:
    """A builder for the store. Every pull fails with ``NotInRegistry``."""

    async def fetch(reference: str, platform: Platform, auth: Any, report: Any) -> Image:
        raise NotInRegistry("registry.example", f"{reference}: not in registry.example/{reference}")

    return Builder(store, fetch)


@pytest.fixture
def build(store: ImageStore, builder: Builder, tmp_path: Path) -> Build:
    """``await build(dockerfile_text, {path: content}, **request_fields)``; a ``-> x`` content is a link."""

    number = itertools.count()

    async def run(dockerfile: str, files: dict[str, Any] | None = None, **fields: Any) -> Result:
        context = tmp_path / f"context{next(number)}.tar"
        write_tar(context, files or {})
        steps: list[tuple[str, str, str]] = []
        request = BuildRequest(dockerfile.encode(), context, **fields)
        image = await builder.build(request, lambda *step, **more: steps.append(step))
        return Result(store, image, steps)

    return run


def write_tar(path: Path, files: dict[str, Any]) -> None:
    """Write a build context as a tar archive."""
    with tarfile.open(path, "w") as tar:
        for name, content in files.items():
            info = tarfile.TarInfo(name.rstrip("/"))
            info.mode = 0o644
            info.uid = 1234
            info.gid = 1234
            info.mtime = 1_000_000
            if name.endswith("/"):
                info.type = tarfile.DIRTYPE
                info.mode = 0o755
            elif isinstance(content, str) and content.startswith("-> "):
                info.type, info.linkname = tarfile.SYMTYPE, content[3:]
            data = content if isinstance(content, bytes) else (content or "").encode()
            info.size = len(data) if info.type == tarfile.REGTYPE else 0
            tar.addfile(info, io.BytesIO(data))
