"""Collect garbage while the registry serves.

The first step removes from each repository the links to blobs that none of its manifests refers to and, if requested,
the manifests that no tag leads to. Blobs that were linked or requested within the grace period stay, because clients
push blobs before their manifest. The repository is locked meanwhile, so that no new manifest can refer to a blob that
is being removed. The second step deletes blobs without any link, except those that are being linked (see
:meth:`Repositories.linking`).

A stored manifest never loses the content that it refers to. A client that needs longer than the grace period between a
blob and its manifest gets MANIFEST_BLOB_UNKNOWN and pushes the blob again.
"""

import asyncio
import logging
import time
from dataclasses import dataclass

from knarr.concurrency.tasks import in_thread
from knarr.cri_runtime.images.errors import ImageError
from knarr.cri_runtime.images.oci.digest import Digest
from knarr.cri_runtime.registry.errors import RegistryRefusal
from knarr.cri_runtime.registry.manifests import ManifestInfo, read_manifest
from knarr.cri_runtime.registry.repositories import Repositories, Repository

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Policy:
    """The registry's garbage collection settings."""

    interval_s: float = 3600.0
    """The interval between garbage collections. 0 disables periodic collection."""
    grace_s: float = 3600.0
    untagged: bool = False
    """Whether to also delete manifests that are not reachable from any tag."""


@dataclass(frozen=True)
class CollectionResult:
    """The numbers of removed manifests and blob links, and the bytes freed."""

    manifests: int = 0
    links: int = 0
    freed_bytes: int = 0


class Collector:
    """Deletes unreferenced blobs and manifests from the registry's storage."""

    def __init__(self, repositories: Repositories, policy: Policy) -> None:
        self._repositories = repositories
        self._policy = policy
        self._manifests: dict[Digest, ManifestInfo] = {}

    async def run(self) -> None:
        """Collect garbage periodically until canceled. Return immediately if the interval is 0."""
        while self._policy.interval_s:
            await asyncio.sleep(self._policy.interval_s)
            await self.collect()

    async def collect(self) -> CollectionResult:
        """Run one garbage collection. Raises OSError."""
        manifests = links = 0
        async with self._repositories.sweeping() as sweep:
            for repository in await asyncio.to_thread(lambda: [*self._repositories.all()]):
                try:
                    async with self._repositories.locks(repository.name):
                        removed = await in_thread(self._prune, repository)
                except (ImageError, RegistryRefusal) as err:  # an unreadable manifest may refer to any of the blobs
                    log.error("repository not collected", extra={"repository": repository.name, "cause": str(err)})
                    continue
                manifests = manifests + removed[0]
                links = links + removed[1]
            freed = await in_thread(sweep)
        self._manifests.clear()
        collected = CollectionResult(manifests, links, freed)
        log.info("garbage collected", extra=vars(collected))
        return collected

    def _prune(self, repository: Repository) -> tuple[int, int]:
        """Drop unneeded manifests and blob links of a repository, and return the number of each."""
        before = time.time() - self._policy.grace_s
        manifests = {digest: self._read(repository, digest) for digest in repository.manifests()}
        reachable = _reachable(repository, manifests) if self._policy.untagged else set(manifests)
        dropped = 0
        for digest in set(manifests) - reachable:
            if repository.manifest_time(digest) < before:
                repository.delete_manifest(digest, manifests[digest].subject)
                del manifests[digest]
                dropped += 1
        used = {blob for manifest in manifests.values() for blob in manifest.blobs}
        unused = [d for d in repository.blobs() if d not in used and repository.blob_time(d) < before]
        return dropped, sum(repository.unlink_blob(digest) for digest in unused)

    def _read(self, repository: Repository, digest: Digest) -> ManifestInfo:
        if digest not in self._manifests:
            data = self._repositories.blobs.read(digest)
            self._manifests[digest] = read_manifest(data, repository.media_type(digest))
        return self._manifests[digest]


def _reachable(repository: Repository, manifests: dict[Digest, ManifestInfo]) -> set[Digest]:
    """Manifests that have a tag, are in a reachable index, or are referrers of a reachable manifest."""
    referrers: dict[Digest, list[Digest]] = {}
    for digest, manifest in manifests.items():
        if manifest.subject is not None:
            referrers.setdefault(manifest.subject, []).append(digest)
    todo = [repository.resolve(tag) for tag in repository.tags()]
    reached: set[Digest] = set()
    while todo:
        digest = todo.pop()
        if digest in manifests and digest not in reached:
            reached.add(digest)
            todo += [*manifests[digest].manifests, *referrers.get(digest, ())]
    return reached
