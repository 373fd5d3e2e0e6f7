"""Pulls images. A pull tries each mirror, resolves the image name, downloads the image, and adds it to the store.

Name resolution is in ``resolve.py``, and downloading is in ``fetch.py``.

During a test run, pulls go through an image cache (``cached_pulls.py``). If an image is cached, the registry is asked
only whether the name still refers to that image. The content then comes from the cache. The cached image is also used
if the registry does not respond.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace

lazy import aiohttp

from knarr.cri_runtime.images.client.hosts import Auth, Registries
from knarr.cri_runtime.images.client.login import check_login
from knarr.cri_runtime.images.client.remote import Remote, Session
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
from knarr.cri_runtime.images.oci.manifest import Descriptor, Index, Platform, parse_config, parse_document
from knarr.cri_runtime.images.oci.reference import Reference, normalize
from knarr.cri_runtime.images.progress import Progress, Report, ignore_progress
from knarr.cri_runtime.images.storage.image import Artifact, Image
from knarr.cri_runtime.images.storage.store import Hold, ImageStore
from knarr.cri_runtime.images.transfer.cache import ImageCache
from knarr.cri_runtime.images.transfer.cached_pulls import CachedPulls, Resolved, stored_name
from knarr.cri_runtime.images.transfer.fetch import OUTAGE_S, Fetcher
from knarr.cri_runtime.images.transfer.referrers import list_referrers
from knarr.cri_runtime.images.transfer.resolve import Resolver


class Puller:
    """Pulls images into a store. There is one per store, so that concurrent pulls share downloads."""

    def __init__(
        self, store: ImageStore, registries: Registries, session: Session, cache: ImageCache | None = None
    ) -> None:
        self._store = store
        self._registries = registries
        self._session = session
        self._cache = CachedPulls(store, cache)
        self._fetch = Fetcher(store, registries, session, self._cache)
        self._resolver = Resolver(store, registries, self._cache, self._fetch)
        self._locks = KeyedLocks()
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
            resolved = await self._resolver.resolve(remote, reference, platform or Platform.host(), hold)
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
            resolved = await self._resolver.resolve(remote, reference, platform or host, hold)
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
            resolved = await self._resolver.resolve(remote, reference, platform or Platform.host(), hold)
            if not resolved.document.artifact_type:
                return await self._pull(reference, resolved, hold, report, all_platforms, referrers)
            await hold([resolved.target.digest, resolved.manifest.digest])
            await self._fetch.below(resolved.remote, resolved.target, hold, report)
            artifact = await self._store.add_artifact(resolved.manifest, _names(reference, resolved.target))
            if referrers:
                await self._fetch.referrers(resolved, hold, report)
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
        await self._fetch.content(resolved, report)
        if all_platforms and resolved.target != resolved.manifest:
            await self._fetch.below(resolved.remote, resolved.target, hold, report)
        report(Progress("", "unpacking"))
        image = await self._store.add(resolved.manifest, _names(reference, resolved.target))
        if self._cache.is_enabled:
            self._seen.add(reference)
            await self._cache.add(reference, resolved)
        if referrers:
            await self._fetch.referrers(resolved, hold, report)
        report(Progress("", "done"))
        return image

    async def check_login(self, registry: str, auth: Auth) -> None:
        """Verify credentials with a registry such as ``docker.io``. Raises RegistryDenied if they are invalid."""
        await check_login(self._session, self._registries, registry, auth)

    async def referrers(self, name: str, artifact_type: str = "", auth: Auth | None = None) -> list[Descriptor]:
        """List the referrers of an image or artifact in the registry. Raises as :meth:`pull`."""
        reference = normalize(name)

        async def list_at(remote: Remote) -> list[Descriptor]:
            resolved = await self._resolver.resolve(remote, reference, Platform.host(), hold)
            subjects = dict.fromkeys((resolved.target.digest, resolved.manifest.digest))
            return [d for subject in subjects for d in await list_referrers(resolved.remote, subject, artifact_type)]

        async with self._store.holding() as hold:
            return await self._first(reference, auth, list_at, ignore_progress)

    async def resolve(self, name: str, auth: Auth | None = None) -> tuple[Descriptor, list[Platform]]:
        """Look up an image name in its registry, and return its manifest or index descriptor and its platforms."""
        reference = normalize(name)

        async def resolve_at(remote: Remote) -> tuple[Descriptor, list[Platform]]:
            target, data = await self._fetch.manifest(remote, reference.selector, reference.familiar, None)
            document = parse_document(data, target.media_type)
            if isinstance(document, Index):
                return target, [entry.platform for entry in document.manifests if entry.platform]
            if document.artifact_type:
                return target, []
            await hold([document.config.digest])
            await self._fetch.blob(remote, document.config, ignore_progress)
            return target, [parse_config(self._store.blobs.read(document.config.digest)).platform]

        async with self._store.holding() as hold:
            return await self._first(reference, auth, resolve_at, ignore_progress)

    async def tags(self, name: str, auth: Auth | None = None) -> list[str]:
        """The tags of a repository in its registry. Raises as :meth:`pull`."""
        return await self._first(normalize(name), auth, Remote.tags, ignore_progress)

    async def _first[Result](
        self, reference: Reference, auth: Auth | None, work: Callable[[Remote], Awaitable[Result]], report: Report
    ) -> Result:
        """Run ``work`` with each mirror, then with the registry itself, until it succeeds with one of them."""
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
