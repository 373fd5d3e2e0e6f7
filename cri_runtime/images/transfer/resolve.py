"""Asks a registry which manifest an image name refers to, and chooses the manifest for a platform."""

import asyncio
from dataclasses import replace

from knarr.cri_runtime.images.client.hosts import Registries
from knarr.cri_runtime.images.client.remote import Remote
from knarr.cri_runtime.images.errors import InvalidManifest, RegistryUnavailable
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Descriptor, Index, Manifest, Platform, parse_config, parse_document
from knarr.cri_runtime.images.oci.reference import Reference
from knarr.cri_runtime.images.progress import ignore_progress
from knarr.cri_runtime.images.storage.store import Hold, ImageStore
from knarr.cri_runtime.images.transfer.cached_pulls import CachedPulls, Resolved
from knarr.cri_runtime.images.transfer.fetch import ACCEPT, Fetcher

_HEAD_STATUSES = (200, 400, 404, 405, 406, 415, 501)
"""The status codes that are not treated as errors in the response to a HEAD request for a manifest.

A HEAD response has no body that could explain an error. For any of these codes except 200, the request is therefore
repeated with GET.
"""
_ENTRIES_MAX = 20


class Resolver:
    """Resolves image names, and stores the manifests and indexes that it reads on the way."""

    def __init__(self, store: ImageStore, registries: Registries, cache: CachedPulls, fetch: Fetcher) -> None:
        self._store = store
        self._registries = registries
        self._cache = cache
        self._fetch = fetch

    async def resolve(self, remote: Remote, reference: Reference, platform: Platform, hold: Hold) -> Resolved:
        """Resolve an image name to the manifest for ``platform``, by querying the registry ``remote``.

        During a test run, the image cache is used instead if the registry does not respond.
        """
        try:
            return await self._resolve_online(remote, reference, platform, hold)
        except RegistryUnavailable as err:
            # If a mirror is unavailable, the caller tries the registry itself before the cache is used.
            if remote.endpoint.is_mirror or not self._cache.is_enabled:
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
        # Query the registry even if the digest is already stored, because the registry controls access to the image.
        target, data = await self._fetch.manifest(remote, reference.selector, reference.familiar, expected, bool(known))
        manifest = target
        for _ in range(3):  # an index may contain an index; deeper nesting is not legitimate
            document = parse_document(data, manifest.media_type)
            if isinstance(document, Manifest):
                return Resolved(remote, target, manifest, document, platform)
            manifest = await self._select_entry(remote, reference, document, platform, hold)
            await hold([manifest.digest])
            manifest, data = await self._fetch.manifest(remote, manifest.digest, reference.familiar, manifest.digest)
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
        headers = {"Accept": ACCEPT}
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
            _, data = await self._fetch.manifest(remote, entry.digest, reference.familiar, entry.digest)
            document = parse_document(data, entry.media_type)
            if not isinstance(document, Manifest) or document.artifact_type:
                continue
            await hold([document.config.digest])
            await self._fetch.blob(remote, document.config, ignore_progress)
            config = parse_config(await asyncio.to_thread(self._store.blobs.read, document.config.digest))
            if config.platform.fits(platform):
                return entry
            offered.append(str(config.platform))
        raise InvalidManifest(
            f"the image has no variant for {platform}; it offers {', '.join(sorted(set(offered))) or 'none'}"
        )
