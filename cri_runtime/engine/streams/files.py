"""A container's filesystem: copying archives in and out, listing changes, and export."""

import asyncio
import errno
import json
import os
import posixpath
import stat
import time
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from contextlib import AbstractContextManager, AsyncExitStack, ExitStack, asynccontextmanager, closing
from functools import partial
from pathlib import Path
from typing import BinaryIO

from knarr.concurrency.tasks import in_thread
from knarr.containers.docker_responses import Change
from knarr.cri_runtime.engine.containers.attempts import resolve_subpath
from knarr.cri_runtime.engine.containers.rootfs import root_of_running
from knarr.cri_runtime.engine.errors import BadRequest, EngineError, NotFound
from knarr.cri_runtime.engine.model.record import Container
from knarr.cri_runtime.engine.model.response_types import PathStat
from knarr.cri_runtime.engine.runtime import Runtime, runtime_paths
from knarr.cri_runtime.engine.streams.archives import pack_path, remove_paths, unpack_archive
from knarr.cri_runtime.engine.volumes import Volumes
from knarr.cri_runtime.id_emulation.old_records import prepare_export
from knarr.cri_runtime.images.layers.changes import changes_in
from knarr.cri_runtime.pod.extensions import DEVICE_LAYER
from knarr.cri_runtime.pod.isolation import isolation
from knarr.cri_runtime.pod.mounted_root import Bind
from knarr.formats.rfc3339 import docker_time
from knarr.linux.constants import O_PATH
from knarr.linux.owner_records import read_link
from knarr.linux.paths import Held, openat2
from knarr.linux.privileges import PRIVILEGES
from knarr.trees.bulk_sync import sync_tree
from knarr.trees.entry import BadArchive
from knarr.trees.tree import Rel, resolve, split
lazy from knarr.cri_runtime.ptrace_isolation import staging

KINDS = "CAD"
"""The letters for changed, added and deleted files, indexed by Docker's numeric change kind."""
GO_TYPES = {
    stat.S_IFDIR: 1 << 31,
    stat.S_IFLNK: 1 << 27,
    stat.S_IFBLK: 1 << 26,
    stat.S_IFCHR: 1 << 26 | 1 << 21,
    stat.S_IFIFO: 1 << 25,
    stat.S_IFSOCK: 1 << 24,
}
GO_BITS = {stat.S_ISUID: 1 << 23, stat.S_ISGID: 1 << 22, stat.S_ISVTX: 1 << 20}
"""Maps the setuid, setgid and sticky bits to their equivalents in Go's fs.FileMode."""


class Files:
    """File operations on running and stopped containers. The image does not need to contain tar."""

    def __init__(self, runtime: Runtime, volumes: Volumes) -> None:
        self._runtime = runtime
        self._volumes = volumes

    @asynccontextmanager
    async def root_of(
        self, container: Container, path: str, has_contents: bool = False, durable: bool = False
    ) -> AsyncIterator[int]:
        """Yield a file descriptor for the container's root directory, with the container's volumes mounted.

        The caller must not access any file other than ``path``. To access the files below ``path`` as well, set
        ``has_contents``. To add files, set ``durable``. If the container is stopped, the added files are then synced to
        disk when the ``with`` block ends.

        A stopped container cannot be started or removed while its root directory is open.
        """
        async with AsyncExitStack() as stack:
            self._volumes.announce(container, "mount")
            stack.callback(self._volumes.announce, container, "unmount")
            root = (
                await stack.enter_async_context(root_of_running(self._runtime, container.cri_id))
                if container.is_running
                else None
            )
            if root is None:
                locked = await stack.enter_async_context(AsyncExitStack())
                await locked.enter_async_context(container.lock)
                if container.is_running:  # it has started in the meantime, or its exit has not been recorded yet
                    root = await stack.enter_async_context(root_of_running(self._runtime, container.cri_id))
                if root is None:
                    # fsync has no effect in the mounted root, so the writable layer is synced directly.
                    if durable:
                        layer = Path((await self._runtime.layout(container.cri_id)).upper_dir)
                        stack.push_async_callback(in_thread, partial(sync_tree, layer, time.time_ns()))
                    root = await self._mount_root(container, stack, clean_path(path), has_contents, durable)
                else:
                    await locked.aclose()
            yield root

    async def _mount_root(
        self, container: Container, stack: AsyncExitStack, path: str, has_contents: bool, is_writing: bool
    ) -> int:
        layout = await self._runtime.layout(container.cri_id)
        binds = await self._mount_volumes(container, stack)
        is_readonly = container.host["ReadonlyRootfs"]
        # With ptrace, the caller writes to a copy of the files. Read-only mounts must therefore be checked here.
        if is_writing and not isolation().shows_running_root:
            _require_writable(path, is_readonly, binds)
        writable = is_writing and not (is_readonly and isolation().shows_running_root)
        return await _open_tree(stack, isolation().open_root(layout, binds, path, has_contents, writable))

    async def _mount_volumes(self, container: Container, stack: AsyncExitStack) -> list[Bind]:
        """Mount the container's volumes until ``stack`` closes, and return them along with its bind mounts."""
        binds: list[Bind] = []
        for mount in container.mounts:
            source = Path(mount.source)
            if mount.kind == "volume":
                volume = await self._volumes.mount(mount.name, holder := f"{container.id}-files")
                stack.push_async_callback(self._volumes.unmount, mount.name, holder)
                source = resolve_subpath(Path(volume), mount.subpath)
            if mount.kind != "tmpfs" and source.exists():
                binds.append((str(source), mount.target, mount.readonly))
        return binds

    async def remove(self, container: Container, files: Sequence[str], directories: Sequence[str]) -> None:
        """Remove ``files``, and then those of ``directories`` that are empty. Raises EngineError, OSError."""
        for path in (*files, *directories):
            if "\0" in path or path != clean_path(path) or posixpath.basename(path) in ("", "."):
                raise BadRequest(f"cannot remove {json.dumps(path)}: the path must be absolute and normalized")
        if isolation().shows_running_root:
            async with self.root_of(container, "/", durable=True) as root:
                await in_thread(remove_paths, root, files, directories)
            return
        async with container.lock, AsyncExitStack() as stack:
            layout = await self._runtime.layout(container.cri_id)
            binds = await self._mount_volumes(container, stack)
            for path in (*files, *directories):
                _require_writable(path, container.host["ReadonlyRootfs"], binds)
            await in_thread(staging.remove_paths, layout, binds, files, directories)

    async def put(self, container: Container, path: str, archive: BinaryIO, as_user: bool, replace: bool) -> None:
        """Extract a tar archive into the container's directory ``path``. Raises EngineError, OSError.

        If ``as_user`` is true, the container's user owns the files. ``replace`` allows a file to replace a directory,
        and the reverse.
        """
        async with self.root_of(container, path, durable=True) as root:
            stat_of(container, root, path)
            try:
                with Held(openat2(root, clean_path(path), O_PATH | os.O_DIRECTORY)) as directory:
                    if os.fstatvfs(directory).f_flag & os.ST_RDONLY:
                        is_root = os.fstat(directory).st_dev == os.fstat(root).st_dev
                        raise BadRequest(f"{'container rootfs' if is_root else 'mounted volume'} is marked read-only")
            except NotADirectoryError, FileNotFoundError:
                raise BadRequest("extraction point is not a directory") from None
            swap = await self._runtime.id_swap(container.cri_id)
            owner = swap(*await self._user_of(container)) if as_user and container.config["User"] else None
            try:
                await in_thread(unpack_archive, root, clean_path(path), archive, owner, replace, swap)
            except BadArchive as err:
                raise BadRequest(str(err)) from None

    async def get(self, container: Container, root: int, path: str, name: str) -> AsyncGenerator[bytes]:
        """Yield a tar archive of ``path`` in chunks. ``root`` must stay open until the generator is closed."""
        swap = await self._runtime.id_swap(container.cri_id)
        if PRIVILEGES.is_confined:
            layout = await self._runtime.layout(container.cri_id)
            lower = [*map(Path, layout.lower_dirs)]
            await in_thread(prepare_export, Path(layout.upper_dir), lower, await self._user_of(container))
        with closing(pack_path(root, path, name, swap)) as chunks:
            while chunk := await in_thread(lambda: next(chunks, b"")):
                yield chunk

    async def _user_of(self, container: Container) -> tuple[int, int]:
        user = (await self._runtime.status(container.cri_id))[0].user.linux
        return user.uid, user.gid

    @asynccontextmanager
    async def layers(self, container: Container) -> AsyncIterator[int]:
        """Yield a read-only file descriptor for the container's root, without mounts. Raises CallFailed, OSError."""
        async with AsyncExitStack() as stack:
            async with container.lock:
                layout = await self._runtime.layout(container.cri_id)
                if Path(layout.lower_dirs[0]) == Path(layout.upper_dir).with_name(DEVICE_LAYER):
                    del layout.lower_dirs[0]  # a GPU's driver belongs to the host
                root = await _open_tree(stack, isolation().open_root(layout, (), "/", True, False))
            yield root

    async def changes(self, container: Container) -> list[Change]:
        """List the container's changes relative to its image. Raises CallFailed, OSError."""
        async with container.lock:
            layout = await self._runtime.layout(container.cri_id)
            changes = await asyncio.to_thread(
                changes_in, layout.upper_dir, layout.lower_dirs, runtime_paths(layout, container)
            )
        return [{"Path": path, "Kind": KINDS.index(kind)} for kind, path in changes]


def _require_writable(path: str, is_root_readonly: bool, binds: list[Bind]) -> None:
    covering = [bind for bind in binds if f"{path}/".startswith(f"{bind[1].rstrip('/')}/")]
    if max(covering, key=lambda bind: len(bind[1]))[2] if covering else is_root_readonly:
        raise BadRequest(f"{'mounted volume' if covering else 'container rootfs'} is marked read-only")


async def _open_tree(stack: AsyncExitStack, tree: AbstractContextManager[int]) -> int:
    """Open a tree until ``stack`` closes. Mounting and unmounting block, so both run in threads."""
    stack.push_async_callback(in_thread, (inner := ExitStack()).close)
    return await in_thread(lambda: inner.enter_context(tree))


def clean_path(path: str) -> str:
    """Normalize a ``docker cp`` path to an absolute path, keeping a trailing ``/`` or ``/.``."""
    plain = "/" + posixpath.normpath(f"/{path}").lstrip("/")
    if path.rstrip("/").rpartition("/")[2] == ".":
        ending = "/."
    elif path.endswith("/"):
        ending = "/"
    else:
        ending = ""
    return plain.rstrip("/") + ending or "/"


def stat_of(container: Container, root: int, path: str) -> PathStat:
    """Return the metadata of a file in a container, in Docker's format. Raises EngineError."""
    if not path or "\0" in path:
        raise BadRequest("bad parameter: path cannot be empty or contain a null byte")
    full_path = clean_path(path)
    try:
        with Held(openat2(root, full_path, O_PATH | os.O_NOFOLLOW)) as fd:
            info = os.fstat(fd)
        target = (
            resolve(split(full_path), lambda rel: _link_at(root, rel), True) if stat.S_ISLNK(info.st_mode) else None
        )
    except FileNotFoundError:
        raise NotFound(f"Could not find the file {path} in container {container.name}") from None
    except (OSError, BadArchive) as err:
        raise EngineError(f"lstat {full_path}: {os.strerror(getattr(err, 'errno', errno.ELOOP)).lower()}") from None
    mode = info.st_mode & 0o777 | GO_TYPES.get(stat.S_IFMT(info.st_mode), 0)
    return {
        "name": posixpath.basename(full_path.rstrip("/")) or "/",
        "size": info.st_size,
        "mode": mode | sum(bit for mask, bit in GO_BITS.items() if info.st_mode & mask),
        "mtime": docker_time(info.st_mtime_ns or 1),
        "linkTarget": "" if target is None else "/" + "/".join(target),
    }


def _link_at(root: int, rel: Rel) -> str | None:
    try:
        with Held(openat2(root, "/".join(rel[:-1]) or ".", O_PATH)) as parent:
            return read_link(rel[-1], parent) if rel else None
    except OSError:
        return None
