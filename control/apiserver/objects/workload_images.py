"""List the images that the cluster's workloads use, so that nodes can protect those images from pruning.

Nodes need this list because they are not allowed to read the workloads themselves.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress

from knarr.concurrency.tasks import race
from knarr.control.api.meta import ApiObject
from knarr.control.api.pods.images import images_of, workload_kinds
from knarr.control.apiserver.store.feed import DEFINITIONS, Feed

PAUSE_S, WAIT_S_MAX = 0.25, 20.0
"""The minimum interval between checks for changed images, and the maximum time that a request waits, in seconds."""


def _measure(obj: ApiObject) -> list[tuple[str, int]]:
    return [(image, 1) for image in images_of(obj)]


def workload_images(feed: Feed) -> set[str]:
    """Return the images that the cached workloads refer to."""
    return {image for kind in workload_kinds(feed.kinds) for image in feed.cache(kind).tally(_measure)}


async def wait_for_change(feed: Feed, known: Collection[str]) -> None:
    """Wait until the workloads' images differ from ``known``, the server stops, or a timeout expires."""
    images = set(known)
    with suppress(TimeoutError):
        async with asyncio.timeout(WAIT_S_MAX):
            while workload_images(feed) == images:
                caches = [*map(feed.cache, (*workload_kinds(feed.kinds), DEFINITIONS))]
                await race(*(cache.changed_or_closed(cache.changes) for cache in caches))
                await asyncio.sleep(PAUSE_S)
                if caches[0].closed:
                    return
