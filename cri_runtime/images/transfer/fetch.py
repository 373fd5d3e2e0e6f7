"""Downloads the manifests and blobs of an image into the store, and unpacks its layers as they arrive.

A blob that several images share is downloaded once, even by concurrent pulls: the second waits for the first. Every
byte is hashed as it arrives, and the store never refers to unverified content.
"""

import asyncio

lazy import aiohttp

from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.tasks import gather, in_thread
from knarr.cri_runtime.images.client.hosts import Registries
from knarr.cri_runtime.images.client.remote import ATTEMPTS, Remote, Retries, Session, read_bounded
from knarr.cri_runtime.images.content.graph import content_of
from knarr.cri_runtime.images.errors import ContentMismatch, InvalidManifest, NotInRegistry, RegistryError
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import (
    INDEXES,
    MANIFEST_BYTES_MAX,
    MANIFESTS,
    Descriptor,
    chain_ids,
    parse_config,
    parse_document,
)
from knarr.cri_runtime.images.progress import Progress, Report, SharedProgress, ignore_progress
from knarr.cri_runtime.images.storage.store import Hold, ImageStore
from knarr.cri_runtime.images.storage.unpacking import Download
from knarr.cri_runtime.images.transfer.cached_pulls import CachedPulls, Resolved
from knarr.cri_runtime.images.transfer.download import download
from knarr.cri_runtime.images.transfer.referrers import list_referrers

ACCEPT = ", ".join((*INDEXES, *MANIFESTS))
_PARALLEL = 3
_FOLLOWED_BYTES_MIN = 8 << 20
"""The minimum size of a blob that is unpacked while it downloads."""
OUTAGE_S = 60.0
"""How long a pull waits for a registry that has stopped responding. For comparison, Docker waits 50 seconds."""
_REFERRER_DEPTH_MAX = 5
_REFERRERS_MAX = 1000


class Fetcher:
    """Downloads content into a store, unless the store or the cache already has that content."""

    def __init__(self, store: ImageStore, registries: Registries, session: Session, cache: CachedPulls) -> None:
        self._store = store
        self._registries = registries
        self._session = session
        self._cache = cache
        self._locks = KeyedLocks()
        self._progress = SharedProgress()

    async def manifest(
        self, remote: Remote, selector: str, what: str, expected: Digest | None, may_reuse: bool = True
    ) -> tuple[Descriptor, bytes]:
        """Download and store a manifest or index, and return its descriptor and its content.

        ``expected`` is its digest, if known. If ``may_reuse`` is true and that digest is already stored, nothing is
        downloaded.
        """
        if may_reuse and expected is not None and await self._cache.has_blob(remote, expected):
            data = await asyncio.to_thread(self._store.blobs.read, expected)
            return Descriptor(parse_document(data, "").media_type, expected, len(data)), data
        data, content_type = await _read_manifest(remote, selector, what)
        media_type = parse_document(data, content_type).media_type
        digest = Digest.of(data, expected.algorithm if expected else "sha256")
        if expected is not None and digest != expected:
            raise ContentMismatch(f"{what}: the registry sent the manifest {digest} for {expected}")
        await in_thread(self._store.blobs.put, data, digest)
        return Descriptor(media_type, digest, len(data)), data

    async def content(self, resolved: Resolved, report: Report) -> None:
        """Download an image's config and layers, and unpack the layers.

        A layer is unpacked as soon as it has arrived and the layer below it has begun to unpack. For a large layer, it
        is enough that its first bytes have arrived.
        """
        slots = asyncio.Semaphore(_PARALLEL)
        document = resolved.document
        await self.blob(resolved.remote, document.config, ignore_progress)
        config = parse_config(await asyncio.to_thread(self._store.blobs.read, document.config.digest))
        chain = chain_ids(config.diff_ids)
        cached_blobs = [layer.digest for layer in document.layers] if self._cache.has_room_for(document) else []
        readable, arrived, started, done = ([asyncio.Event() for _ in document.layers] for _ in range(4))

        async def fetch(number: int, layer: Descriptor) -> None:
            def observe(progress: Progress) -> None:
                if progress.status == "downloading" and layer.size >= _FOLLOWED_BYTES_MIN:
                    readable[number].set()
                report(progress)

            async with slots:
                await self.blob(resolved.remote, layer, observe)
            readable[number].set()
            arrived[number].set()

        async def unpack(number: int, layer: Descriptor) -> None:
            async def below() -> None:
                for event in done[:number]:
                    await event.wait()

            await readable[number].wait()
            if number:
                await started[number - 1].wait()
            await self._store.snapshots.ensure(
                layer.digest,
                config.diff_ids[number],
                chain[: number + 1],
                below,
                started[number].set,
                verify=True,
                report=report,
                download=Download(layer.size, arrived[number]),
                cached_blobs=cached_blobs[: number + 1],
            )
            done[number].set()

        work = [fetch(number, layer) for number, layer in enumerate(document.layers)]
        if len(chain) == len(document.layers):  # if they differ, ``ImageStore.add`` rejects the image later
            work += [unpack(number, layer) for number, layer in enumerate(document.layers)]
        async with self._store.snapshots.workers.working():
            await gather(work)

    async def below(self, remote: Remote, top: Descriptor, hold: Hold, report: Report) -> None:
        """Download all manifests and blobs that the stored manifest or index ``top`` refers to, recursively."""
        while missing := (await asyncio.to_thread(content_of, self._store.blobs, top)).missing:
            await hold(descriptor.digest for descriptor in missing)
            slots = asyncio.Semaphore(_PARALLEL)
            await gather([self._fetch_one(remote, descriptor, slots, report) for descriptor in missing])

    async def _fetch_one(
        self, remote: Remote, descriptor: Descriptor, slots: asyncio.Semaphore, report: Report
    ) -> None:
        async with slots:
            if descriptor.media_type in (*INDEXES, *MANIFESTS):
                await self.manifest(remote, descriptor.digest, descriptor.digest, descriptor.digest)
            else:
                await self.blob(remote, descriptor, report)

    async def blob(self, remote: Remote, descriptor: Descriptor, report: Report) -> None:
        """Download a blob unless it is already stored. Raises the same errors as ``Puller.pull``."""
        digest = descriptor.digest
        with self._progress.join(digest, digest, report) as report_to_all:
            async with self._locks(digest):
                if await self._cache.has_blob(remote, digest):
                    report(Progress(digest, "exists", descriptor.size, descriptor.size))
                    return
                try:
                    await download(self._store.blobs, remote, remote.url(f"blobs/{digest}"), descriptor, report_to_all)
                except NotInRegistry:
                    if not descriptor.urls:
                        raise
                    await self._download_foreign(descriptor, report_to_all)
                report_to_all(Progress(digest, "done", descriptor.size, descriptor.size))

    async def _download_foreign(self, blob: Descriptor, report: Report) -> None:
        """Download a foreign blob, which the registry does not host, from the URLs in its descriptor."""
        for number, url in enumerate(blob.urls):
            server = Remote(self._session, self._registries.upstream(url), "", outage_s=OUTAGE_S)
            try:
                return await download(self._store.blobs, server, url, blob, report)
            except RegistryError, ContentMismatch:
                if number + 1 == len(blob.urls):
                    raise

    async def referrers(self, resolved: Resolved, hold: Hold, report: Report) -> None:
        """Download the OCI referrers of the image and of its index, such as signatures, and also their referrers."""
        content = await asyncio.to_thread(content_of, self._store.blobs, resolved.target)
        subjects = {resolved.manifest.digest, *(document.digest for document in content.documents)}
        seen: set[Digest] = set()
        for _ in range(_REFERRER_DEPTH_MAX):
            referrers = [d for subject in sorted(subjects) for d in await list_referrers(resolved.remote, subject)]
            new = {d.digest: d for d in referrers if d.digest not in seen | subjects}
            seen |= new.keys()
            if len(seen) > _REFERRERS_MAX:
                raise InvalidManifest(f"more than {_REFERRERS_MAX} manifests refer to this image")
            for descriptor in new.values():
                await hold([descriptor.digest])
                await self.below(resolved.remote, descriptor, hold, report)
                await self._store.add_artifact(descriptor, {})
            if not new:
                return
            subjects = set(new)


async def _read_manifest(remote: Remote, selector: str, what: str) -> tuple[bytes, str]:
    """Download a manifest or index, retrying after lost connections, and return its body and content type."""
    url = remote.url(f"manifests/{selector}")
    retries = Retries(ATTEMPTS)
    while True:
        try:
            with keep_cancellation():
                async with remote.request("GET", url, what, headers={"Accept": ACCEPT}) as response:
                    return await read_bounded(response, MANIFEST_BYTES_MAX), response.content_type
        except (TimeoutError, aiohttp.ClientError) as err:
            if (wait_s := retries.next_wait_s()) is None:
                raise
            await remote.wait(wait_s, "interrupted the download", err)
