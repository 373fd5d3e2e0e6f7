"""``knarr.images.v1.Images``: Docker's image commands as RPCs."""

import asyncio
import tempfile
from collections.abc import AsyncIterator, Iterator
from contextlib import aclosing, closing
from dataclasses import replace
from functools import partial
from pathlib import Path

import grpc

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.build.commit import commit, import_archive
from knarr.cri_runtime.build.context_cache import CachedContext
from knarr.cri_runtime.build.execute import Builder, BuildRequest
from knarr.cri_runtime.build.meter import metered
from knarr.cri_runtime.build.runner import OpenShell, Shell
from knarr.cri_runtime.images.errors import ImageInputError
from knarr.cri_runtime.images.host.pack import from_host
from knarr.cri_runtime.images.layers.export import export
from knarr.cri_runtime.images.oci.manifest import Platform, normalize_config
from knarr.cri_runtime.images.progress import Report, ignore_progress
from knarr.cri_runtime.images.storage.image import Image
from knarr.cri_runtime.images.storage.store import ImageStore
from knarr.cri_runtime.images.storage.workloads import WorkloadImages
from knarr.cri_runtime.images.transfer import archive
from knarr.cri_runtime.images.transfer.pull import Puller
from knarr.cri_runtime.images.transfer.push import Pusher
from knarr.cri_runtime.service.image_errors import translate_image_errors
from knarr.cri_runtime.service.image_messages import (
    artifact_message,
    auth_of,
    history_messages,
    image_message,
    narrow_names,
    progress_message,
    referrer_message,
    to_auth,
    to_build_request,
    to_new_image,
)
from knarr.cri_runtime.service.kept_directory import receive_changes, send_listing
from knarr.cri_runtime.service.progress import Offer, stream_progress
from knarr.cri_runtime.service.streaming import TOKEN_TTL_S, StreamingServer
from knarr.linux.id_swap import IdSwap
from knarr.protos.knarr import images_pb2 as pb
from knarr.protos.knarr import images_pb2_grpc

_CHUNK_BYTES = 1 << 20


class Images(images_pb2_grpc.ImagesServicer):
    """The gRPC service for Docker-style image operations, as defined in images.proto."""

    def __init__(
        self,
        store: ImageStore,
        puller: Puller,
        pusher: Pusher,
        builder: Builder,
        streaming: StreamingServer | None = None,
        workloads: WorkloadImages | None = None,
    ) -> None:
        self._workloads = workloads or WorkloadImages(store)
        self._store = store
        self._puller = puller
        self._pusher = pusher
        self._builder = builder
        self._streaming = streaming

    @translate_image_errors
    async def List(self, request: pb.ListRequest, context: grpc.aio.ServicerContext) -> pb.ListResponse:
        """List images, newest first, optionally filtered by repository, tag or digest."""
        images = [image_message(self._store, image, request.with_blobs) for image in self._store.images()]
        images += [artifact_message(artifact) for artifact in self._store.artifacts()]
        if request.reference:
            images = [narrowed for image in images if (narrowed := narrow_names(image, request.reference))]
        return pb.ListResponse(images=images)

    @translate_image_errors
    async def Inspect(self, request: pb.InspectRequest, context: grpc.aio.ServicerContext) -> pb.InspectResponse:
        """Return an image's manifest, and its config with the standard spelling of each field."""
        await self._puller.restore(request.image)
        artifact = self._store.maybe_artifact(request.image)
        if artifact is not None:
            body = self._store.blobs.read(artifact.manifest.digest)
            return pb.InspectResponse(image=artifact_message(artifact), manifest=body)
        image = self._store.get(request.image)
        config = normalize_config(self._store.blobs.read(image.id))
        manifest = self._store.blobs.read(image.manifest.digest)
        top = self._store.top(request.image, image.manifest)
        return pb.InspectResponse(
            image=image_message(self._store, image),
            config=config,
            manifest=manifest,
            target_digest=top.digest,
            target_size_bytes=top.size,
            tagged_ns=self._store.table.images[image.id].tagged_ns,
            index_digests=self._store.table.index_digests(image.id),
        )

    @translate_image_errors
    async def History(self, request: pb.HistoryRequest, context: grpc.aio.ServicerContext) -> pb.HistoryResponse:
        """Return the command that created each layer, newest first."""
        image = self._store.get(request.image)
        entries = list(history_messages(self._store, image))
        for other in self._store.images():  # an image with the beginning of this history is an ancestor
            steps = other.config.history
            layers = other.config.diff_ids
            if steps and (steps, layers) == (image.config.history[: len(steps)], image.config.diff_ids[: len(layers)]):
                entries[len(steps) - 1].id = other.id
        if entries:
            entries[-1].id = image.id
        return pb.HistoryResponse(entries=reversed(entries))

    @translate_image_errors
    async def Tag(self, request: pb.TagRequest, context: grpc.aio.ServicerContext) -> pb.TagResponse:
        """Add a name to an image."""
        await self._store.tag(request.source, request.target)
        return pb.TagResponse()

    @translate_image_errors
    async def Remove(self, request: pb.RemoveRequest, context: grpc.aio.ServicerContext) -> pb.RemoveResponse:
        """Remove an image name. Removing the last name normally deletes the image too."""
        store = self._store
        removal = await (store.untag(request.image) if request.untag else store.remove(request.image, request.force))
        if removal.deleted:  # its layers may now belong to the build cache alone
            await self._builder.cache_limit.enforce()
        return pb.RemoveResponse(untagged=removal.untagged, deleted=removal.deleted)

    @translate_image_errors
    async def Prune(self, request: pb.PruneRequest, context: grpc.aio.ServicerContext) -> pb.PruneResponse:
        """Remove nameless or unused images, the build cache, and unreferenced content."""
        mounts = 0
        entries = frozenset(request.cache_entries)
        if entries or not request.images:
            await in_thread(self._builder.cache.clear, entries)
            mounts = await in_thread(self._builder.cache_mounts.clear, entries)
            mounts += await in_thread(self._builder.contexts.clear, entries)
        if entries:
            return pb.PruneResponse(freed_bytes=await self._store.sweep() + mounts)
        await self._workloads.refresh()
        among = set(request.images or (image.id for image in self._store.images())) - self._workloads.ids()
        if not among:  # which would mean all
            return pb.PruneResponse(freed_bytes=await self._store.sweep() + mounts)
        removal = await self._store.prune(request.all, among)
        freed = removal.freed_bytes + mounts + await self._builder.cache_limit.enforce()
        return pb.PruneResponse(deleted=[*removal.untagged, *removal.deleted], freed_bytes=freed)

    @translate_image_errors
    async def Keep(self, request: pb.KeepRequest, context: grpc.aio.ServicerContext) -> pb.KeepResponse:
        """Record which images the cluster's workloads use, so that pruning keeps them."""
        await self._workloads.report(request.images, request.prune)
        return pb.KeepResponse()

    @translate_image_errors
    async def WatchPrunes(self, request: pb.WatchPrunesRequest, context: grpc.aio.ServicerContext) -> None:
        """Notify the kubelet before each prune, so that it can report which images are in use."""
        async with aclosing(self._workloads.prunes()) as prunes:
            async for number in prunes:
                await context.write(pb.PendingPrune(number=number))

    @translate_image_errors
    async def ListBuildCache(
        self, request: pb.ListBuildCacheRequest, context: grpc.aio.ServicerContext
    ) -> pb.ListBuildCacheResponse:
        """List the build cache entries, including cache mounts and cached build contexts."""
        shared = {None, *(layer.chain_id for image in self._store.images() for layer in image.layers)}
        response = pb.ListBuildCacheResponse()
        for key, record, used_s in await asyncio.to_thread(lambda: list(self._builder.cache.records())):
            snapshot = self._store.snapshots.get(record.chain_id) if record.chain_id else None
            size = (snapshot.size_bytes if snapshot else 0) + (record.layer.size if record.layer else 0)
            response.entries.add(id=key, is_shared=record.chain_id in shared, size_bytes=size, used_s=int(used_s))
        for name, size, used_s in await asyncio.to_thread(self._builder.cache_mounts.sizes):
            response.entries.add(id=name, is_mount=True, size_bytes=size, used_s=int(used_s))
        for name, size, used_s in await asyncio.to_thread(self._builder.contexts.sizes):
            response.entries.add(id=name, is_context=True, size_bytes=size, used_s=int(used_s))
        return response

    @translate_image_errors
    async def Pull(self, request: pb.PullRequest, context: grpc.aio.ServicerContext) -> None:
        """Pull an image, streaming the progress of each layer. The last message contains the image ID."""
        platform = Platform.parse(request.platform) if request.platform else None

        async def operation(offer: Offer) -> str:
            if request.is_base:
                auth = auth_of(request)
                return (
                    await self._puller.pull_base(request.image, platform, auth, lambda p: offer(progress_message(p)))
                ).id
            pulled = await self._puller.fetch(
                request.image,
                platform,
                auth_of(request),
                lambda p: offer(progress_message(p)),
                request.all_platforms,
                request.referrers,
            )
            return pulled.id if isinstance(pulled, Image) else pulled.manifest.digest

        await stream_progress(context, operation)

    @translate_image_errors
    async def Push(self, request: pb.PushRequest, context: grpc.aio.ServicerContext) -> None:
        """Push an image, streaming the progress of each layer. The last message contains the manifest digest."""

        async def operation(offer: Offer) -> str:
            return await self._pusher.push(
                request.image, request.target, auth_of(request), lambda p: offer(progress_message(p)), request.referrers
            )

        await stream_progress(context, operation)

    @translate_image_errors
    async def CheckLogin(
        self, request: pb.CheckLoginRequest, context: grpc.aio.ServicerContext
    ) -> pb.CheckLoginResponse:
        """Check credentials with a registry."""
        await self._puller.check_login(request.registry, to_auth(request.auth))
        return pb.CheckLoginResponse()

    @translate_image_errors
    async def Referrers(self, request: pb.ReferrersRequest, context: grpc.aio.ServicerContext) -> pb.ReferrersResponse:
        """List the referrers of an image or artifact (signatures, SBOMs) on this node or in the registry."""
        if request.remote:
            descriptors = await self._puller.referrers(request.image, request.artifact_type, auth_of(request))
        else:
            descriptors = self._store.referrers(request.image, request.artifact_type)
        return pb.ReferrersResponse(referrers=map(referrer_message, descriptors))

    @translate_image_errors
    async def Build(self, requests: AsyncIterator[pb.BuildRequest], context: grpc.aio.ServicerContext) -> None:
        """Build an image, streaming one line per step. The last message contains the image ID."""
        start = await _read_start(requests)
        scratch = self._store.blobs.scratch()
        try:
            await _spool(scratch, (message.context async for message in requests))
            await stream_progress(context, partial(self._build, start, scratch if scratch.stat().st_size else None))
        finally:
            scratch.unlink(missing_ok=True)

    @translate_image_errors
    async def BuildDirectory(self, requests: AsyncIterator[pb.BuildRequest], context: grpc.aio.ServicerContext) -> None:
        """Receive the changes in a client's directory since its last build, and build an image from it."""
        start = await _read_start(requests)
        with closing(self._builder.contexts.acquire(f"directory {start.directory}")) as kept:
            is_update = await send_listing(context, None if start.no_cache else kept)

            async def update(offer: Offer) -> None:
                def report(done_bytes: int) -> None:
                    offer(pb.Progress(status="working", text="unpacking the context", current_bytes=done_bytes))

                with tempfile.TemporaryFile(dir=kept.files.parent) as spool:
                    changes = await receive_changes(requests, spool, is_update)
                    await metered(partial(kept.update, changes), report)

            async def operation(offer: Offer) -> str:
                await update(offer)
                return await self._build(start, kept, offer)

            await stream_progress(context, operation)

    async def _build(self, start: pb.BuildStart, files: Path | CachedContext | None, offer: Offer) -> str:
        request = to_build_request(start, files)
        image = await self._builder.build(
            self._with_shell(request, offer) if start.shell_on_error else request,
            lambda step, status, text, **more: offer(pb.Progress(id=step, status=status, text=text, **more)),
        )
        return image.id

    def _with_shell(self, request: BuildRequest, offer: Offer) -> BuildRequest:
        """Return a build request that opens a debug shell when a step fails and sends the shell's URL to the client."""
        streaming = self._streaming
        if streaming is None:
            raise ImageInputError("this runtime serves images only: it cannot open shells")

        async def on_error(open_shell: OpenShell) -> None:
            shell = await open_shell()
            taken = asyncio.Event()

            async def opener() -> Shell:
                taken.set()
                return shell

            try:
                url = streaming.exec_url(opener, tty=True, stdin=True, stdout=True, stderr=False)
                offer(pb.Progress(status="shell", text=url))
                async with asyncio.timeout(TOKEN_TTL_S):
                    await taken.wait()
                await shell.closed()
            except TimeoutError:
                pass  # no client connected
            finally:
                shell.close()

        return replace(request, on_error=on_error)

    @translate_image_errors
    async def FromHost(self, request: pb.FromHostRequest, context: grpc.aio.ServicerContext) -> None:
        """Create an image from programs installed on this host. The last message contains the image ID."""

        async def operation(offer: Offer) -> str:
            def report(text: str) -> None:
                offer(pb.Progress(status="packing", text=text))

            environment = dict(request.environment)
            image = await from_host(
                self._store, request.programs, request.tag, request.include, request.path, report, environment
            )
            return image.id

        await stream_progress(context, operation)

    @translate_image_errors
    async def Save(self, request: pb.SaveRequest, context: grpc.aio.ServicerContext) -> None:
        """Save images as an archive, sent in chunks."""
        if not request.images:
            raise ImageInputError("specify at least one image to save")
        docker = request.format == pb.SaveRequest.DOCKER_ARCHIVE
        if docker and request.referrers:
            raise ImageInputError("a docker archive cannot hold referrers: save an OCI archive or layout")
        selected = archive.select_for_save(self._store, request.images, request.referrers, request.unnamed)
        async with self._store.holding(digest for named in selected for digest in named.digests):
            chunks = archive.save(self._store, selected, docker)
            while data := await in_thread(_read_batch, chunks):
                await context.write(pb.Chunk(data=data))

    @translate_image_errors
    async def Export(self, request: pb.ExportRequest, context: grpc.aio.ServicerContext) -> None:
        """Export an image's merged root file system, sent in chunks."""
        image = self._store.get(request.image)
        async with self._store.holding(layer.chain_id for layer in image.layers):
            chunks = export(await self._store.lower_dirs(image.id))
            while data := await in_thread(_read_batch, chunks):
                await context.write(pb.Chunk(data=data))

    @translate_image_errors
    async def Load(self, requests: AsyncIterator[pb.Chunk], context: grpc.aio.ServicerContext) -> pb.LoadResponse:
        """Load an archive, and return the names of its images."""
        return pb.LoadResponse(images=await self._load(requests, ignore_progress))

    @translate_image_errors
    async def LoadWithProgress(self, requests: AsyncIterator[pb.Chunk], context: grpc.aio.ServicerContext) -> None:
        """Load an archive, streaming the progress of each layer. The last message contains the names of the images."""

        async def operation(offer: Offer) -> str:
            return " ".join(await self._load(requests, lambda p: offer(progress_message(p))))

        await stream_progress(context, operation)

    async def _load(self, requests: AsyncIterator[pb.Chunk], report: Report) -> list[str]:
        return await archive.load(self._store, (message.data async for message in requests), report)

    @translate_image_errors
    async def Commit(self, request: pb.CommitRequest, context: grpc.aio.ServicerContext) -> pb.Image:
        """Create an image from the changes of a container."""
        upper = Path(request.upper)
        new = to_new_image(request.image)
        if not upper.is_absolute():
            raise ImageInputError("upper must be the absolute path of a container's upper directory")
        swap = IdSwap(request.swapped_uid, request.swapped_gid)
        image = await commit(self._store, request.base, upper, request.mount_points, request.config, new, swap)
        return image_message(self._store, image)

    @translate_image_errors
    async def Import(self, requests: AsyncIterator[pb.ImportRequest], context: grpc.aio.ServicerContext) -> pb.Image:
        """Create an image from an archive of files."""
        first = await anext(aiter(requests), pb.ImportRequest())
        if first.WhichOneof("message") != "start":
            raise ImageInputError("the first message of Import must be start")
        start = first.start
        platform = Platform.parse(start.platform) if start.platform else Platform.host()
        source: AsyncIterator[bytes] | Path = (message.archive async for message in requests)
        async with self._store.holding():
            if start.url:
                source = self._store.blobs.path((await self._builder.download(start.url)).digest)
            image = await import_archive(self._store, source, platform, to_new_image(start.image))
            return image_message(self._store, image)

    @translate_image_errors
    async def Resolve(self, request: pb.RemoteRequest, context: grpc.aio.ServicerContext) -> pb.ResolveResponse:
        """Look up an image's digest and platforms in its registry."""
        target, platforms = await self._puller.resolve(request.image, auth_of(request))
        return pb.ResolveResponse(
            media_type=target.media_type, digest=target.digest, size_bytes=target.size, platforms=map(str, platforms)
        )

    @translate_image_errors
    async def ListTags(self, request: pb.RemoteRequest, context: grpc.aio.ServicerContext) -> pb.ListTagsResponse:
        """List the tags of a repository in its registry."""
        return pb.ListTagsResponse(tags=await self._puller.tags(request.image, auth_of(request)))


async def _read_start(requests: AsyncIterator[pb.BuildRequest]) -> pb.BuildStart:
    first = await anext(aiter(requests), pb.BuildRequest())
    if first.WhichOneof("message") != "start":
        raise ImageInputError("the first message of Build must be start")
    return first.start


async def _spool(path: Path, chunks: AsyncIterator[bytes]) -> None:
    """Write a client's stream to a file."""
    with path.open("xb") as file:
        async for chunk in chunks:
            await in_thread(file.write, chunk)


def _read_batch(chunks: Iterator[bytes]) -> bytes:
    """Read about a megabyte from an iterator of chunks. Return b"" when the iterator is exhausted."""
    data = bytearray()
    for chunk in chunks:
        data += chunk
        if len(data) >= _CHUNK_BYTES:
            break
    return bytes(data)
