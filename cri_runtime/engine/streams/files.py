"""A container's files: archives into and out of it, its changes, and its export."""

import asyncio
import errno
import os
import posixpath
import stat
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import Any, BinaryIO, TypeVar

from cri_runtime.engine.containers.attempts import part_of_volume
from cri_runtime.engine.containers.record import Container
from cri_runtime.engine.containers.views import timestamp
from cri_runtime.engine.errors import BadRequest, EngineError, NotFound
from cri_runtime.engine.runtime import Runtime
from cri_runtime.engine.streams.roots import Bind, merged, root_of_running
from cri_runtime.engine.volumes import Volumes
from cri_runtime.finishing import to_its_end
from cri_runtime.images.errors import UnsafeLayer
from cri_runtime.images.tree import Rel, resolve, split
from knarr.linux.archives import BadArchive, pack, unpack
from knarr.linux.changes import changes_in
from knarr.linux.paths import Held, openat2
from knarr.linux.syncing import sync_tree

T = TypeVar("T")
KINDS = "CAD"
"""Changed, added and deleted, in the order of Docker's numbers."""
GO_TYPES = {
    stat.S_IFDIR: 1 << 31,
    stat.S_IFLNK: 1 << 27,
    stat.S_IFBLK: 1 << 26,
    stat.S_IFCHR: 1 << 26 | 1 << 21,
    stat.S_IFIFO: 1 << 25,
    stat.S_IFSOCK: 1 << 24,
}
GO_BITS = {stat.S_ISUID: 1 << 23, stat.S_ISGID: 1 << 22, stat.S_ISVTX: 1 << 20}
"""This and the table above are the bits of Go's fs.FileMode."""


class Files:
    """Works on containers that run or not. The image needs no tar."""

    def __init__(self, runtime: Runtime, volumes: Volumes) -> None:
        self._runtime, self._volumes = runtime, volumes

    @asynccontextmanager
    async def root_of(self, container: Container, durable: bool = False) -> AsyncIterator[int]:
        """The container's root with its volumes. One that does not run can neither start nor go meanwhile.
        ``durable``: sync the changes to its writable layer at the end, since fsync does nothing in that root."""
        async with AsyncExitStack() as stack:
            root = (
                await stack.enter_async_context(root_of_running(self._runtime, container.cri_id))
                if container.is_running
                else None
            )
            if root is None:
                locked = await stack.enter_async_context(AsyncExitStack())
                await locked.enter_async_context(container.lock)
                if container.is_running:  # it has started meanwhile, or its end is not known yet
                    root = await stack.enter_async_context(root_of_running(self._runtime, container.cri_id))
                if root is None:
                    if durable:
                        layer = self._runtime.container_directory(container.cri_id) / "upper"
                        stack.push_async_callback(_in_thread, partial(sync_tree, layer, time.time_ns()))
                    root = await self._merged(container, stack)
                else:
                    await locked.aclose()
            yield root

    async def _merged(self, container: Container, stack: AsyncExitStack) -> int:
        spec = await self._runtime.spec(container.cri_id)
        binds: list[Bind] = []
        for mount in container.mounts:
            source = Path(mount.source)
            if mount.kind == "volume":
                volume = await self._volumes.mount(mount.name, holder := f"{container.id}-files")
                stack.push_async_callback(self._volumes.unmount, mount.name, holder)
                source = part_of_volume(Path(volume), mount.subpath)
            if mount.kind != "tmpfs" and source.exists():
                binds.append((str(source), mount.target, mount.readonly))
        return await _entered(stack, merged(spec, binds, writable=not container.host["ReadonlyRootfs"]))

    async def put(self, container: Container, path: str, archive: BinaryIO, as_user: bool, replace: bool) -> None:
        """Unpack an archive into the directory ``path``. ``as_user``: the files become those of the container's user.
        For ``replace`` see :func:`unpack`. Raises EngineError, OSError."""
        async with self.root_of(container, durable=True) as root:
            stat_of(container, root, path)
            try:
                with Held(openat2(root, cleaned(path), os.O_PATH | os.O_DIRECTORY)) as directory:
                    if os.fstatvfs(directory).f_flag & os.ST_RDONLY:
                        is_root = os.fstat(directory).st_dev == os.fstat(root).st_dev
                        raise BadRequest(f"{'container rootfs' if is_root else 'mounted volume'} is marked read-only")
            except (NotADirectoryError, FileNotFoundError):
                raise BadRequest("extraction point is not a directory") from None
            owner = await self._user_of(container) if as_user and container.config["User"] else None
            try:
                await _in_thread(lambda: unpack(root, cleaned(path), archive, owner, replace, durable=True))
            except BadArchive as err:
                raise BadRequest(str(err)) from None

    async def _user_of(self, container: Container) -> tuple[int, int]:
        user = (await self._runtime.status(container.cri_id))[0].user.linux
        return user.uid, user.gid

    @asynccontextmanager
    async def layers(self, container: Container) -> AsyncIterator[int]:
        """The container's root without its mounts, read-only. Raises CallFailed, OSError."""
        async with AsyncExitStack() as stack:
            async with container.lock:
                root = await _entered(stack, merged(await self._runtime.spec(container.cri_id)))
            yield root

    async def changes(self, container: Container) -> list[dict[str, Any]]:
        """What the container has changed in its image. Raises CallFailed, OSError."""
        async with container.lock:
            changes = await asyncio.to_thread(changes_in, await self._runtime.spec(container.cri_id))
        return [{"Path": path, "Kind": KINDS.index(kind)} for kind, path in changes]


async def packed(root: int, path: str, name: str) -> AsyncGenerator[bytes, None]:
    """The chunks of :func:`pack`, read in a thread. Close it before ``root``."""
    with closing(pack(root, path, name)) as chunks:
        while chunk := await _in_thread(lambda: next(chunks, b"")):
            yield chunk


async def _entered(stack: AsyncExitStack, tree: AbstractContextManager[int]) -> int:
    """Open a tree until ``stack`` ends. Mounting and unmounting wait for the kernel, so threads do both."""
    stack.push_async_callback(_in_thread, (inner := ExitStack()).close)
    return await _in_thread(lambda: inner.enter_context(tree))


async def _in_thread(work: Callable[[], T]) -> T:
    """Wait for the thread even when cancelled: the caller would close descriptors that it still uses."""
    return await to_its_end(asyncio.to_thread(work))


def cleaned(path: str) -> str:
    """Pure: a client's path from the root. A / or /. at its end has a meaning, so it stays."""
    plain = "/" + posixpath.normpath(f"/{path}").lstrip("/")
    ending = "/." if path.rstrip("/").rpartition("/")[2] == "." else "/" if path.endswith("/") else ""
    return plain.rstrip("/") + ending or "/"


def stat_of(container: Container, root: int, path: str) -> dict[str, Any]:
    """Docker's PathStat of a client's path. Raises EngineError."""
    if not path or "\0" in path:
        raise BadRequest("bad parameter: path cannot be empty, or have a zero byte")
    place = cleaned(path)
    try:
        with Held(openat2(root, place, os.O_PATH | os.O_NOFOLLOW)) as fd:
            info = os.fstat(fd)
        target = resolve(split(place), lambda rel: _link_at(root, rel), True) if stat.S_ISLNK(info.st_mode) else None
    except FileNotFoundError:
        raise NotFound(f"Could not find the file {path} in container {container.name}") from None
    except (OSError, UnsafeLayer) as err:
        raise EngineError(f"lstat {place}: {os.strerror(getattr(err, 'errno', errno.ELOOP)).lower()}") from None
    mode = info.st_mode & 0o777 | GO_TYPES.get(stat.S_IFMT(info.st_mode), 0)
    return {
        "name": posixpath.basename(place.rstrip("/")) or "/",
        "size": info.st_size,
        "mode": mode | sum(bit for mask, bit in GO_BITS.items() if info.st_mode & mask),
        "mtime": timestamp(info.st_mtime_ns or 1),
        "linkTarget": "" if target is None else "/" + "/".join(target),
    }


def _link_at(root: int, rel: Rel) -> str | None:
    try:
        with Held(openat2(root, "/".join(rel), os.O_PATH | os.O_NOFOLLOW)) as fd:
            return os.readlink("", dir_fd=fd)
    except OSError:
        return None
