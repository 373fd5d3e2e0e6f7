"""The images that the cluster's workloads name, so that nodes can protect them from pruning.

A node may not read workloads, so the API server gives it only this list. The watch caches keep it up to date.
"""

import asyncio
from collections.abc import Collection
from contextlib import suppress

from knarr.concurrency.tasks import race
from knarr.control.api.meta import ApiObject
from knarr.control.api.pods.images import images_of, workload_kinds
from knarr.control.apiserver.store.feed import DEFINITIONS, Feed

PAUSE_S, WAIT_S_MAX = 0.25, 20.0
"""The pause between two checks of a request while workloads keep changing, and how long the request waits."""


def _measure(obj: ApiObject) -> list[tuple[str, int]]:
    return [(image, 1) for image in images_of(obj)]


def workload_images(feed: Feed) -> set[str]:
    """The images that any workload in the caches names."""
    return {image for kind in workload_kinds(feed.kinds) for image in feed.cache(kind).tally(_measure)}


async def wait_for_change(feed: Feed, known: Collection[str]) -> None:
    """Return when the images differ from ``known``, when the server stops, or after WAIT_S_MAX."""
    images = set(known)
    with suppress(TimeoutError):
        async with asyncio.timeout(WAIT_S_MAX):
            while workload_images(feed) == images:
                caches = [*map(feed.cache, (*workload_kinds(feed.kinds), DEFINITIONS))]
                await race(*(cache.changed_or_closed(cache.changes) for cache in caches))
                await asyncio.sleep(PAUSE_S)
                if caches[0].closed:
                    return
