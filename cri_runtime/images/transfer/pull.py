"""Pull images: resolve the name, choose the platform, download missing blobs, unpack the layers, add the image.

A blob that several images share is downloaded once, even by concurrent pulls: the second waits for the first. Every
byte is hashed as it arrives, and the store never refers to unverified content.

The runtime of a test run also has a cache (``cached_pulls.py``). A pull still asks the registry whether the name has
changed, and takes the rest from the cache. If the registry does not respond, the pull uses the cached image.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import TypeVar

from knarr.concurrency.cancellation import keep_cancellation
from knarr.concurrency.tasks import gather, in_thread
from knarr.cri_runtime.images.client.hosts import Auth, Registries
from knarr.cri_runtime.images.client.login import check_login
from knarr.cri_runtime.images.client.remote import ATTEMPTS, Remote, Retries, Session, read_bounded
from knarr.cri_runtime.images.content.graph import content_of
from knarr.cri_runtime.images.errors import (
    ContentMismatch,
    ImageError,
    InvalidManifest,
    InvalidReference,
    NotAnImage,
    NotInRegistry,
    RegistryError,
    RegistryUnavailable,
)
from knarr.cri_runtime.images.locks import KeyedLocks
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import (
    INDEXES,
    MANIFEST_BYTES_MAX,
    MANIFESTS,
    Descriptor,
    Index,
    Manifest,
    Platform,
    chain_ids,
    parse_config,
    parse_document,
)
from knarr.cri_runtime.images.oci.reference import Reference, normalize
from knarr.cri_runtime.images.progress import Progress, Report, SharedProgress, ignore_progress
from knarr.cri_runtime.images.storage.image import Artifact, Image
from knarr.cri_runtime.images.storage.store import Hold, ImageStore
from knarr.cri_runtime.images.transfer.cache import ImageCache
from knarr.cri_runtime.images.transfer.cached_pulls import CachedPulls, Resolved, stored_name
from knarr.cri_runtime.images.transfer.download import download
from knarr.cri_runtime.images.transfer.referrers import list_referrers

_Result = TypeVar("_Result")
_ACCEPT = ", ".join((*INDEXES, *MANIFESTS))
_PARALLEL = 3
OUTAGE_S = 60.0
"""How long a pull waits for a registry that stops responding. Docker waits for 50 seconds."""

_HEAD_STATUSES = (200, 400, 404, 405, 406, 415, 501)
"""The status codes that a manifest HEAD request tolerates. After a failure, a GET request obtains the error details."""
_ENTRIES_MAX = 20
_REFERRER_DEPTH_MAX = 5
_REFERRERS_MAX = 1000


class Puller:
    """Pulls images into a store. There is one per store, so that concurrent pulls share downloads."""

    def __init__(
        self, store: ImageStore, registries: Registries, session: Session, cache: ImageCache | None = None
    ) -> None:
        self._store = store
        self._registries = registries
        self._session = session
        self._cache = CachedPulls(store, cache)
        self._locks = KeyedLocks()
        self._progress = SharedProgress()
        self._seen: set[Reference] = set()  # the names that the store has had, which must not be restored again

    async def restore(self, name: str) -> None:
        """Add an image from the cache without asking its registry, as if it had stayed since an earlier test run.

        This does nothing if the image needed a login, or if the store has or had the name. Raises as :meth:`pull`.
        """
        if not self._cache.is_enabled:
            return
        with suppress(InvalidReference):  # it is an ID
            reference = normalize(name)
            async with self._locks(str(reference)), self._store.holding() as hold:
                if reference in self._seen or self._store.target(stored_name(reference)):
                    self._seen.add(reference)
                    return
                remote = Remote(self._session, self._registries.endpoints(reference.domain)[-1], reference.path)
                if resolved := await self._cache.resolve(remote, reference, Platform.host(), hold, []):
                    await self._pull(reference, resolved, hold, ignore_progress, False, False)

    async def pull(
        self,
        name: str,
        platform: Platform | None = None,
        auth: Auth | None = None,
        report: Report = ignore_progress,
        all_platforms: bool = False,
        referrers: bool = False,
    ) -> Image:
        """Pull an image. Name it ``repository:tag`` and ``repository@digest``; only the latter if pulled by digest.

        Args:
            all_platforms: also download the other images of an index, without unpacking them, so that a push can send
                the whole index.
            referrers: also download the image's referrers, recursively.

        Raises InvalidReference, NotInRegistry, RegistryDenied, RegistryUnavailable, ContentMismatch, InvalidManifest,
        UnsafeLayer, NotAnImage, OSError. After an error, the store's names are unchanged.
        """
        reference = normalize(name)

        async def pull_from(remote: Remote) -> Image:
            resolved = await self._resolve_at(remote, reference, platform or Platform.host(), hold)
            if resolved.document.artifact_type:
                raise NotAnImage(reference.familiar, resolved.document.artifact_type)
            return await self._pull(reference, resolved, hold, report, all_platforms, referrers)

        async with self._store.holding() as hold:
            return await self._first(reference, auth, pull_from, report)

    async def pull_base(
        self, name: str, platform: Platform | None = None, auth: Auth | None = None, report: Report = ignore_progress
    ) -> Image:
        """Pull the base image of a build.

        If another platform's image is selected from an index, it is stored only under its own digest. The tag therefore
        keeps pointing to the image that runs on this host.
        """
        reference = normalize(name)
        host = Platform.host()

        async def pull_from(remote: Remote) -> Image:
            resolved = await self._resolve_at(remote, reference, platform or host, hold)
            if resolved.document.artifact_type:
                raise NotAnImage(reference.familiar, resolved.document.artifact_type)
            if resolved.target == resolved.manifest or (platform or host).fits(host):
                return await self._pull(reference, resolved, hold, report, False, False)
            platform_image = replace(resolved, target=resolved.manifest)
            return await self._pull(
                reference.by_digest(platform_image.manifest.digest), platform_image, hold, report, False, False
            )

        async with self._store.holding() as hold:
            return await self._first(reference, auth, pull_from, report)

    async def fetch(
        self,
        name: str,
        platform: Platform | None = None,
        auth: Auth | None = None,
        report: Report = ignore_progress,
        all_platforms: bool = False,
        referrers: bool = False,
    ) -> Image | Artifact:
        """Like :meth:`pull`, but also accept artifacts."""
        reference = normalize(name)

        async def fetch_from(remote: Remote) -> Image | Artifact:
            resolved = await self._resolve_at(remote, reference, platform or Platform.host(), hold)
            if not resolved.document.artifact_type:
                return await self._pull(reference, resolved, hold, report, all_platforms, referrers)
            await hold([resolved.target.digest, resolved.manifest.digest])
            await self._fetch_below(resolved.remote, resolved.target, hold, report)
            artifact = await self._store.add_artifact(resolved.manifest, _names(reference, resolved.target))
            if referrers:
                await self._fetch_referrers(resolved, hold, report)
            report(Progress("", "done"))
            return artifact

        async with self._store.holding() as hold:
            return await self._first(reference, auth, fetch_from, report)

    async def _pull(
        self,
        reference: Reference,
        resolved: Resolved,
        hold: Hold,
        report: Report,
        all_platforms: bool,
        referrers: bool,
    ) -> Image:
        document = resolved.document
        if resolved.warning:
            report(Progress("", "waiting", text=resolved.warning))
        await hold([resolved.target.digest, resolved.manifest.digest, document.config.digest])
        await hold(layer.digest for layer in document.layers)
        await self._fetch_content(resolved, report)
        if all_platforms and resolved.target != resolved.manifest:
            await self._fetch_below(resolved.remote, resolved.target, hold, report)
        report(Progress("", "unpacking"))
        image = await self._store.add(resolved.manifest, _names(reference, resolved.target))
        if self._cache.is_enabled:
            self._seen.add(reference)
            await self._cache.add(reference, resolved)
        if referrers:
            await self._fetch_referrers(resolved, hold, report)
        report(Progress("", "done"))
        return image

    async def check_login(self, registry: str, auth: Auth) -> None:
        """Verify credentials with a registry such as ``docker.io``. Raises RegistryDenied if they are invalid."""
        await check_login(self._session, self._registries, registry, auth)

    async def referrers(self, name: str, artifact_type: str = "", auth: Auth | None = None) -> list[Descriptor]:
        """List the referrers of an image or artifact in the registry. Raises as :meth:`pull`."""
        reference = normalize(name)

        async def list_at(remote: Remote) -> list[Descriptor]:
            resolved = await self._resolve_at(remote, reference, Platform.host(), hold)
            subjects = dict.fromkeys((resolved.target.digest, resolved.manifest.digest))
            return [d for subject in subjects for d in await list_referrers(resolved.remote, subject, artifact_type)]

        async with self._store.holding() as hold:
            return await self._first(reference, auth, list_at, ignore_progress)

    async def resolve(self, name: str, auth: Auth | None = None) -> tuple[Descriptor, list[Platform]]:
        """Look up an image name in its registry, and return its manifest or index descriptor and its platforms."""
        reference = normalize(name)

        async def resolve_at(remote: Remote) -> tuple[Descriptor, list[Platform]]:
            target, data = await self._manifest(remote, reference.selector, reference.familiar, None)
            document = parse_document(data, target.media_type)
            if isinstance(document, Index):
                return target, [entry.platform for entry in document.manifests if entry.platform]
            if document.artifact_type:
                return target, []
            await hold([document.config.digest])
            await self.blob(remote, document.config, ignore_progress)
            return target, [parse_config(self._store.blobs.read(document.config.digest)).platform]

        async with self._store.holding() as hold:
            return await self._first(reference, auth, resolve_at, ignore_progress)

    async def tags(self, name: str, auth: Auth | None = None) -> list[str]:
        """The tags of a repository in its registry. Raises as :meth:`pull`."""
        return await self._first(normalize(name), auth, Remote.tags, ignore_progress)

    async def _fetch_referrers(self, resolved: Resolved, hold: Hold, report: Report) -> None:
        """Download the referrers of the image and of its index, recursively and level by level."""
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
                await self._fetch_below(resolved.remote, descriptor, hold, report)
                await self._store.add_artifact(descriptor, {})
            if not new:
                return
            subjects = set(new)

    async def _first(
        self, reference: Reference, auth: Auth | None, work: Callable[[Remote], Awaitable[_Result]], report: Report
    ) -> _Result:
        """Run ``work`` with each mirror, then with the registry itself, until it succeeds with one of them."""
        import aiohttp

        failures: list[ImageError] = []
        endpoints = self._registries.endpoints(reference.domain, auth)
        for endpoint in endpoints:
            if not (endpoint.resolves or reference.digest):
                continue

            def report_wait(text: str) -> None:
                report(Progress("", "waiting", text=text))

            remote = Remote(self._session, endpoint, reference.path, report_wait, OUTAGE_S)
            try:
                return await work(remote)
            except (RegistryError, ContentMismatch) as err:
                failures.append(err)
            except InvalidManifest as err:  # a mirror may be another kind of server, or a login page
                if not endpoint.is_mirror:
                    raise
                failures.append(err)
            except (TimeoutError, aiohttp.ClientError) as err:  # while reading a response body
                cause = f"registry {remote.host} interrupted the response ({err or type(err).__name__})"
                failures.append(RegistryUnavailable(remote.host, f"{reference.familiar}: {cause}"))
        raise _select_error(failures)

    async def _resolve_at(self, remote: Remote, reference: Reference, platform: Platform, hold: Hold) -> Resolved:
        try:
            return await self._resolve_online(remote, reference, platform, hold)
        except RegistryUnavailable as err:
            if remote.endpoint.is_mirror or not self._cache.is_enabled:  # after a mirror, the registry itself is tried
                raise
            endpoints = (remote.endpoint, *self._registries.endpoints(reference.domain))
            credentials = [endpoint.credentials for endpoint in endpoints]
            if resolved := await self._cache.resolve(remote, reference, platform, hold, credentials):
                return replace(resolved, warning=f"using the image that an earlier test run pulled: {err}")
            raise

    async def _resolve_online(self, remote: Remote, reference: Reference, platform: Platform, hold: Hold) -> Resolved:
        known = await self._unchanged_digest(remote, reference, platform, hold)
        expected = reference.digest or known
        await hold([expected] if expected else [])
        # Query the registry even for a digest that is in the store, because it controls access to the image.
        target, data = await self._manifest(remote, reference.selector, reference.familiar, expected, bool(known))
        manifest = target
        for _ in range(3):  # an index may contain an index; deeper nesting is not legitimate
            document = parse_document(data, manifest.media_type)
            if isinstance(document, Manifest):
                return Resolved(remote, target, manifest, document, platform)
            manifest = await self._select_entry(remote, reference, document, platform, hold)
            await hold([manifest.digest])
            manifest, data = await self._manifest(remote, manifest.digest, reference.familiar, manifest.digest)
        raise InvalidManifest(f"{reference.familiar}: its indexes are nested too deeply")

    async def _unchanged_digest(
        self, remote: Remote, reference: Reference, platform: Platform, hold: Hold
    ) -> Digest | None:
        """Return the locally stored digest for ``reference`` if the registry reports the same digest, or else None.

        This uses HEAD, because Docker Hub counts each GET of a manifest against its rate limit.
        """
        entry = await self._cache.find(reference, platform)
        known = [target.digest for target in (self._store.target(reference), entry and entry.target) if target]
        if not known:
            return None
        await hold(known)
        url = remote.url(f"manifests/{reference.selector}")
        headers = {"Accept": _ACCEPT}
        async with remote.request(
            "HEAD", url, reference.familiar, headers=headers, accept_status=_HEAD_STATUSES
        ) as response:
            current = response.headers.get("Docker-Content-Digest") if response.status == 200 else None
        same = next((digest for digest in known if digest == current), None)
        return same if same and await self._cache.has_blob(remote, same) else None

    async def _select_entry(
        self, remote: Remote, reference: Reference, index: Index, platform: Platform, hold: Hold
    ) -> Descriptor:
        """Select the index entry for ``platform``. If entries do not declare a platform, check their image configs."""
        selected = index.choose(platform)
        without_platform = [entry for entry in index.images if entry.platform is None]
        if selected.platform is not None or len(index.images) == 1:
            return selected
        offered = []
        for entry in without_platform[:_ENTRIES_MAX]:
            await hold([entry.digest])
            _, data = await self._manifest(remote, entry.digest, reference.familiar, entry.digest)
            document = parse_document(data, entry.media_type)
            if not isinstance(document, Manifest) or document.artifact_type:
                continue
            await hold([document.config.digest])
            await self.blob(remote, document.config, ignore_progress)
            config = parse_config(await asyncio.to_thread(self._store.blobs.read, document.config.digest))
            if config.platform.fits(platform):
                return entry
            offered.append(str(config.platform))
        raise InvalidManifest(
            f"the image has no variant for {platform}; it offers {', '.join(sorted(set(offered))) or 'none'}"
        )

    async def _manifest(
        self, remote: Remote, selector: str, what: str, expected: Digest | None, may_reuse: bool = True
    ) -> tuple[Descriptor, bytes]:
        """Download and store a manifest or index.

        If ``may_reuse`` is set, a stored copy of ``expected`` is used instead.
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

    async def _fetch_content(self, resolved: Resolved, report: Report) -> None:
        """Download the config and layers. Unpack each layer once it has arrived and its parent has begun to unpack."""
        slots = asyncio.Semaphore(_PARALLEL)
        document = resolved.document
        await self.blob(resolved.remote, document.config, ignore_progress)
        config = parse_config(await asyncio.to_thread(self._store.blobs.read, document.config.digest))
        chain = chain_ids(config.diff_ids)
        arrived, started, done = ([asyncio.Event() for _ in document.layers] for _ in range(3))

        async def fetch(number: int, layer: Descriptor) -> None:
            async with slots:
                await self.blob(resolved.remote, layer, report)
            arrived[number].set()

        async def unpack(number: int, layer: Descriptor) -> None:
            async def below() -> None:
                for event in done[:number]:
                    await event.wait()

            await arrived[number].wait()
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
            )
            done[number].set()

        work = [fetch(number, layer) for number, layer in enumerate(document.layers)]
        if len(chain) == len(document.layers):  # else ``ImageStore.add`` raises the error
            work += [unpack(number, layer) for number, layer in enumerate(document.layers)]
        async with self._store.snapshots.workers.working():
            await gather(work)

    async def _fetch_below(self, remote: Remote, top: Descriptor, hold: Hold, report: Report) -> None:
        """Download everything that a stored document refers to, level by level."""
        while missing := (await asyncio.to_thread(content_of, self._store.blobs, top)).missing:
            await hold(descriptor.digest for descriptor in missing)
            slots = asyncio.Semaphore(_PARALLEL)
            await gather([self._fetch_one(remote, descriptor, slots, report) for descriptor in missing])

    async def _fetch_one(
        self, remote: Remote, descriptor: Descriptor, slots: asyncio.Semaphore, report: Report
    ) -> None:
        async with slots:
            if descriptor.media_type in (*INDEXES, *MANIFESTS):
                await self._manifest(remote, descriptor.digest, descriptor.digest, descriptor.digest)
            else:
                await self.blob(remote, descriptor, report)

    async def blob(self, remote: Remote, descriptor: Descriptor, report: Report) -> None:
        """Download a blob unless it is already stored. Raises the same errors as :meth:`pull`."""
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
            except (RegistryError, ContentMismatch):
                if number + 1 == len(blob.urls):
                    raise


async def _read_manifest(remote: Remote, selector: str, what: str) -> tuple[bytes, str]:
    """Download a manifest or index, retrying after lost connections, and return its body and content type."""
    import aiohttp

    url = remote.url(f"manifests/{selector}")
    retries = Retries(ATTEMPTS)
    while True:
        try:
            with keep_cancellation():
                async with remote.request("GET", url, what, headers={"Accept": _ACCEPT}) as response:
                    return await read_bounded(response, MANIFEST_BYTES_MAX), response.content_type
        except (TimeoutError, aiohttp.ClientError) as err:
            if (wait_s := retries.next_wait_s()) is None:
                raise
            await remote.wait(wait_s, "interrupted the download", err)


def _names(reference: Reference, target: Descriptor) -> dict[str, Descriptor]:
    names = {str(reference.by_digest(target.digest)): target}
    if reference.tag and not reference.digest:
        names[str(reference)] = target
    return names


def _select_error(failures: Sequence[ImageError]) -> ImageError:
    """The error to raise when all endpoints failed: normally that of the registry itself, which was tried last.

    If the registry does not respond but a mirror reported that the image does not exist, raise the mirror's error:
    without internet access the mirror may be the only server there is. The message includes the other errors.
    """
    mirror_denials = [failure for failure in failures[:-1] if isinstance(failure, NotInRegistry)]
    error = mirror_denials[0] if mirror_denials and isinstance(failures[-1], RegistryUnavailable) else failures[-1]
    if others := dict.fromkeys(str(failure) for failure in failures if str(failure) != str(error)):
        error.args = (f"{error}; also tried: {'; '.join(others)}",)
    return error
