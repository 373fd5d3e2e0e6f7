"""Move pulled images between an image store and the cache that test runs share (``cache.py``)."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.images.client.remote import Remote
from knarr.cri_runtime.images.content.graph import content_of
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.images.oci.manifest import Descriptor, Manifest, Platform, parse_document
from knarr.cri_runtime.images.oci.reference import Reference
from knarr.cri_runtime.images.storage.store import Hold, ImageStore
from knarr.cri_runtime.images.transfer.cache import Entry, ImageCache, hash_login, may_use_offline

_GROWTH = 3
"""A typical image needs this many times the size of its blobs once it is unpacked too."""


@dataclass(frozen=True)
class Resolved:
    """The result of looking up an image name in a registry or in one of its mirrors."""

    remote: Remote
    target: Descriptor
    """The manifest or index that the image name points to in the registry."""
    manifest: Descriptor
    document: Manifest
    platform: Platform | None = None
    """The platform under which the image is added to the cache, or None if it is not to be added."""
    warning: str = ""


class CachedPulls:
    """The part of a pull that uses the cache. If ``cache`` is None, nothing is found or added."""

    def __init__(self, store: ImageStore, cache: ImageCache | None) -> None:
        self._store = store
        self._cache = cache
        self.is_enabled = cache is not None

    def has_room_for(self, image: Manifest) -> bool:
        """Return whether the cache is likely to be large enough for an image together with its unpacked layers."""
        return self._cache is not None and sum(layer.size for layer in image.layers) * _GROWTH <= self._cache.bytes_max

    async def find(self, reference: Reference, platform: Platform) -> Entry | None:
        """Return the cache's entry for an image, or None if there is none."""
        return await asyncio.to_thread(self._cache.find, reference, str(platform)) if self._cache else None

    async def add(self, reference: Reference, resolved: Resolved) -> None:
        """Copy an image that has just been pulled to the cache."""
        await in_thread(self._add, reference, resolved)

    def _add(self, reference: Reference, resolved: Resolved) -> None:
        if self._cache is None or resolved.platform is None:
            return
        blobs = self._store.blobs
        sizes = {digest: blobs.size(digest) for digest in content_of(blobs, resolved.target).digests}
        login = hash_login(resolved.remote.endpoint.credentials)
        name = stored_name(reference)
        self._cache.add(Entry(name, str(resolved.platform), resolved.target, resolved.manifest, sizes, login), blobs)

    async def resolve(
        self, remote: Remote, reference: Reference, platform: Platform, hold: Hold, credentials: Sequence[str]
    ) -> Resolved | None:
        """Copy all blobs of an image from the cache, or return None if it lacks them or needs other credentials."""
        entry = await self.find(reference, platform)
        if self._cache is None or entry is None or not await asyncio.to_thread(may_use_offline, entry, credentials):
            return None
        await hold(entry.blobs)
        if not await in_thread(self._cache.take, entry, self._store.blobs):
            return None
        document = parse_document(self._store.blobs.read(entry.manifest.digest), entry.manifest.media_type)
        return Resolved(remote, entry.target, entry.manifest, document) if isinstance(document, Manifest) else None

    async def has_blob(self, remote: Remote, digest: Digest) -> bool:
        """Return whether the store has a blob, after taking it from the cache if possible."""
        blobs = self._store.blobs
        if digest in blobs or self._cache is None:
            return digest in blobs
        endpoint = remote.endpoint
        return await in_thread(self._cache.take_blob, digest, blobs, endpoint.registry, bool(endpoint.credentials))


def stored_name(reference: Reference) -> Reference:
    """Drop the tag of a reference that also has a digest, because the digest alone selects the image."""
    return reference.by_digest(reference.digest) if reference.digest else reference
