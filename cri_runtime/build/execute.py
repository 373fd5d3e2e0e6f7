"""Run a build: unpack the context, read the Dockerfile, plan the stages, and build them."""

import os
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, closing
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

from knarr.concurrency.tasks import in_thread, shielded
from knarr.cri_runtime.build import parser, plan, portability
from knarr.cri_runtime.build.archives import decompress
from knarr.cri_runtime.build.cache import BuildCache, CacheMounts, Record
from knarr.cri_runtime.build.cache_limit import DEFAULT_BYTES, CacheLimit
from knarr.cri_runtime.build.context.ignore import DOCKERIGNORE, Ignore
from knarr.cri_runtime.build.context_cache import CachedContext, ContextCache
from knarr.cri_runtime.build.context_changes import unpack_context
from knarr.cri_runtime.build.download import download
from knarr.cri_runtime.build.errors import BuildError
from knarr.cri_runtime.build.instructions import read
from knarr.cri_runtime.build.meter import Count, counted, metered, summarize_pull
from knarr.cri_runtime.build.request import BuildRequest, BuildServices, Download, Report
from knarr.cri_runtime.build.runner import Runner
from knarr.cri_runtime.build.stages import Stages
from knarr.cri_runtime.images.client.hosts import Auth
from knarr.cri_runtime.images.client.remote import Session
from knarr.cri_runtime.images.content.cleanup import remove_in_background
from knarr.cri_runtime.images.errors import ImageNotFound, InvalidManifest, RegistryError
from knarr.cri_runtime.images.layers.layer import decompressed_chunks
from knarr.cri_runtime.images.layers.layer_tree import RecordedTree
from knarr.cri_runtime.images.layers.stack import Stack
from knarr.cri_runtime.images.oci.manifest import OCI_INDEX, Descriptor, ImageConfig, Index, Platform, dump
from knarr.cri_runtime.images.oci.reference import Reference, normalize
from knarr.cri_runtime.images.progress import Progress
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import Hold, ImageStore
from knarr.linux.directories import remove_tree
from knarr.trees.chunks import ChunkReader
from knarr.trees.tree import Tree, split

_MTIME_MAX = 10**11  # the year 5138; Python's dates end in 9999

Fetch = Callable[[str, Platform, Auth | None, Callable[[Progress], None]], Awaitable[Image]]
"""A function that pulls an image, using the given credentials or else the runtime's configured credentials."""


class Builder:
    """Builds images into a store."""

    def __init__(self, store: ImageStore, fetch: Fetch, session: Session | None = None) -> None:
        """Create a builder. Without an HTTP ``session``, ADD cannot download URLs."""
        self._store = store
        self._fetch = fetch
        self._session = session
        self.runner: Runner | None = None
        """The runner for RUN instructions, or None if RUN is not supported."""
        self.cache = BuildCache(store.root / "build-cache")
        self.cache_mounts = CacheMounts(store.root / "build-mounts")
        self.contexts = ContextCache(store.root / "build-contexts")
        self.cache_limit = CacheLimit(store, self.cache, self.cache_mounts, self.contexts, DEFAULT_BYTES)
        store.root_sources.append(self.cache.digests)

    async def build(self, request: BuildRequest, report: Report = lambda *step, **more: None) -> Image:
        """Build an image and add it under its tags. Raises BuildError with its line, other ImageErrors, OSError.

        A failure leaves the names in the store unchanged. The layers of completed steps stay in the cache.
        """
        try:
            return await self._build(request, report)
        finally:
            await shielded(self.cache_limit.after_build())  # measuring a large cache can take minutes

    async def _build(self, request: BuildRequest, report: Report) -> Image:
        names = [str(normalize(tag)) for tag in request.tags]
        platforms = [Platform.parse(text.strip()) for text in request.platform.split(",") if text.strip()]
        async with self._store.holding() as hold, self._open_context(request, report) as (context, kept):
            base = partial(self._base, report, request.logins, "," in request.platform)
            tools = BuildServices(self._store, self.cache, self.runner, base, self.download, self.cache_mounts, kept)
            dockerfile = parser.parse(_dockerfile_text(request, context))
            for warning in (*dockerfile.warnings, *portability.check_file(dockerfile)):
                report("", "warning", warning)
            if request.hide_ignored and not kept:
                _hide_ignored(request.dockerfile_path, context)
            if len(platforms) < 2:
                platform = platforms[0] if platforms else Platform.host()
                built = await self._build_for_platform(tools, request, dockerfile, context, hold, report, platform)
                return await self._store.add_config(*built, names)
            manifests = []
            for platform in dict.fromkeys(platforms):
                progress = partial(_report_for_platform, platform, report)
                built = await self._build_for_platform(tools, request, dockerfile, context, hold, progress, platform)
                manifests.append(replace(await self._store.put_config(*built), platform=platform))
            return await self._add_index(manifests, names)

    async def _build_for_platform(
        self,
        tools: BuildServices,
        request: BuildRequest,
        dockerfile: parser.Dockerfile,
        context: Tree,
        hold: Hold,
        report: Report,
        platform: Platform,
    ) -> tuple[ImageConfig, list[Descriptor]]:
        """Build the image for one platform. Return its config and layers."""
        build_plan = plan.plan_build(
            read(dockerfile), request.build_args, request.target, platform, dockerfile.escape, request.contexts
        )
        return await Stages(tools, request, build_plan, context, hold, report, platform, dockerfile.escape).finish()

    async def _add_index(self, manifests: Sequence[Descriptor], names: Sequence[str]) -> Image:
        """Create an index of images for several platforms, and add it under ``names``.

        Returns the image that this node can run, or else the first.
        """
        body = dump(
            {"schemaVersion": 2, "mediaType": OCI_INDEX, "manifests": [manifest.to_json() for manifest in manifests]}
        )
        index = Descriptor(OCI_INDEX, await in_thread(self._store.blobs.put, body), len(body))
        try:
            native = Index(OCI_INDEX, tuple(manifests)).choose(Platform.host())
        except InvalidManifest:
            native = manifests[0]
        return await self._store.add(replace(native, platform=None), dict.fromkeys(names, index))

    @asynccontextmanager
    async def _open_context(
        self, request: BuildRequest, report: Report
    ) -> AsyncIterator[tuple[Tree, CachedContext | None]]:
        """Open the request's cached build context, or unpack its tar file into a temporary directory."""
        context = self.contexts.open(request.cached_context) if request.cached_context else request.context
        if isinstance(context, CachedContext):
            with closing(context), RecordedTree(context.files) as tree:
                yield tree, context
            return
        scratch = self._store.blobs.scratch()
        try:
            await metered(
                partial(_unpack_context, context, scratch),
                lambda done_bytes: report("", "working", "unpacking the context", current_bytes=done_bytes),
            )
            with RecordedTree(scratch) as tree:
                yield tree, None
        except BaseException:
            await in_thread(remove_tree, scratch)
            raise
        remove_in_background(scratch)  # takes seconds for a large context

    async def _base(
        self,
        report: Report,
        logins: Mapping[str, Auth],
        is_strict: bool,
        reference: str,
        platform: Platform,
        pull: bool,
    ) -> Image:
        """Return the base image for a FROM instruction, pulling it if necessary.

        If the pull fails, a local image for a different platform is used, unless ``pull`` or ``is_strict`` is set.
        Multi-platform builds set ``is_strict``, so that their index never lists an image under the wrong platform.
        """
        local = self._find_local(reference)
        fits = local is not None and (not local.config.architecture or local.config.platform.fits(platform))
        if local is not None and fits and not pull:
            return local
        name = normalize(reference)
        target = self._store.target(name)
        if local is not None and target is None and not pull:  # the reference is an id
            return local
        show = summarize_pull(lambda verb, size: report("", "working", f"{verb} a base image", current_bytes=size))
        try:
            image = await self._fetch(reference, platform, login_for(name, logins), show)
        except RegistryError as err:
            if local is not None and not pull and not is_strict:
                return local
            if fits:
                raise BuildError(0, f"the build's pull option rules out the local image, and {err}") from err
            what = f" for {platform}" if local is not None else ""
            hint = (
                f": create it with 'ctl image from-host PROGRAM --tag {reference}'"
                if reference.endswith(":host")
                else ""
            )
            raise BuildError(0, f"no such local image{what}{hint}, and {err}") from err
        is_update = fits or (pull and platform == Platform.host())
        if local is not None and target is not None and not is_update:
            # The pull moved the name to an image for another platform: give it back to the previous one.
            await self._store.name(local.id, {str(name): target})
        return image

    def _find_local(self, reference: str) -> Image | None:
        try:
            return self._store.get(reference)
        except ImageNotFound:
            return None

    async def download(self, url: str, checksum: str = "") -> Download:
        """Download a URL into a blob, which the caller must protect from garbage collection.

        Raises BuildError, ContentMismatch, OSError.
        """
        if self._session is None:
            raise BuildError(0, f"{url}: this runtime does not support downloads")
        downloaded = await download(self._session, self._store, url, checksum)
        # With a checksum, the file may come from the store. It then keeps the time that the server reported earlier.
        # The key omits the URL, because the stored file may have been downloaded from a different one.
        key = BuildCache.key("download", downloaded.digest)
        if downloaded.mtime_s:
            modified = datetime.fromtimestamp(min(downloaded.mtime_s, _MTIME_MAX), UTC)
            await in_thread(self.cache.put, key, Record(modified.isoformat()))
        elif checksum and (record := self.cache.get(key)):
            return replace(downloaded, mtime_s=int(datetime.fromisoformat(record.created).timestamp()))
        return downloaded


def login_for(image: Reference, logins: Mapping[str, Auth]) -> Auth | None:
    """Return the most specific credentials for an image. For example, ``quay.io/team`` wins over ``quay.io``."""
    prefixes = [place for place in logins if f"{image.name}/".startswith(f"{place}/")]
    return logins[max(prefixes, key=len)] if prefixes else None


def _unpack_context(tar: Path | None, scratch: Path, count: Count) -> None:
    scratch.mkdir(mode=0o700)
    if tar is not None:
        with tar.open("rb") as file:
            reader = ChunkReader(counted(decompressed_chunks(decompress(file)), count))
            unpack_context(reader, scratch)


def _dockerfile_text(request: BuildRequest, context: Tree) -> bytes:
    if request.dockerfile is not None:
        return request.dockerfile
    directory, slash, name = request.dockerfile_path.rpartition("/")
    for path in (request.dockerfile_path, directory + slash + name.lower() if name == "Dockerfile" else ""):
        if (text := _read_if_present(context, path)) is not None:
            return text
    raise BuildError(0, f'there is no "{request.dockerfile_path}" in the build context; specify the file with -f')


def _read_if_present(context: Tree, path: str) -> bytes | None:
    stack = Stack([context])
    place = stack.resolve(split(path), follow_last=True)
    entry = stack.lookup(place) if path else None
    if entry is None or entry.is_dir:
        return None
    with open(entry.tree.open(place), "rb") as file:  # noqa: PTH123 (a descriptor)
        return file.read(parser.BYTES_MAX + 1)


def _hide_ignored(dockerfile_path: str, context: Tree) -> None:
    """Remove the Dockerfile and .dockerignore from the context if .dockerignore excludes them."""
    ignore = Ignore.read(_read_if_present(context, DOCKERIGNORE) or b"")
    for path in (dockerfile_path, DOCKERIGNORE):
        place = Stack([context]).resolve(split(path))
        if ignore.excludes("/".join(place)) and context.lstat(place):
            with context.directory(place[:-1]) as dir_fd:
                os.unlink(place[-1], dir_fd=dir_fd)


def _report_for_platform(platform: Platform, report: Report, step: str, *details: str, **more: object) -> None:
    """Report the progress of a step for one platform of a multi-platform build."""
    report(f"{platform} {step}" if step else "", *details, **more)


__all__ = ["BuildRequest", "Builder", "Fetch"]
