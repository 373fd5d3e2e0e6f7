"""The image garbage collector: removes unused images when their disk fills up. ``image_gc_policy.py`` selects them."""

import asyncio
import logging
import time
from collections.abc import Callable

from knarr.concurrency.tasks import both
from knarr.control.kubelet.config.settings import ImagePolicy
from knarr.control.kubelet.cri.runtime import Runtime, RuntimeCallError
from knarr.control.kubelet.housekeeping.image_gc_policy import (
    Record,
    StoredImage,
    candidates,
    outdated,
    shortage_message,
    target_free_bytes,
    update_records,
)
from knarr.control.kubelet.housekeeping.signals import SignalReader
from knarr.protos.cri import runtime_pb2 as cri

log = logging.getLogger(__name__)

INTERVAL_S = 300.0
"""The interval between image garbage collections, in seconds."""

Warn = Callable[[str, str], None]
"""A callback that records a warning event for the node, given a reason and a message."""


class ImageCollector:
    """Removes unused images from the container runtime."""

    def __init__(
        self,
        runtime: Runtime,
        gauge: SignalReader,
        policy: ImagePolicy,
        warn: Warn,
        now: Callable[[], float] = time.time,
    ) -> None:
        self._runtime = runtime
        self._gauge = gauge
        self._policy = policy
        self._warn = warn
        self._now = now
        self._records: dict[str, Record] = {}
        self._started_at = now()
        self._lock = asyncio.Lock()

    async def run(self) -> None:
        """Run image garbage collection periodically until canceled."""
        while True:
            try:
                await self.collect()
            except RuntimeCallError as err:
                log.info("cannot collect images", extra={"cause": str(err)})
            await asyncio.sleep(INTERVAL_S)

    async def collect(self) -> None:
        """Remove images that were unused for too long, then more if the disk is too full. Raises RuntimeCallError."""
        async with self._lock:
            await self._gauge.find_images()
            unused = await self._candidates()
            for image in outdated(self._records, unused, self._policy, self._now(), self._started_at):
                await self._remove(image, "it was unused for too long")
                unused.remove(image)
            level = self._gauge.images
            if level is None or not (target := target_free_bytes(self._policy, level)):
                return
            freed = await self._free(unused, target)
            after = self._gauge.images
            if after is not None and after.available < target:
                self._warn("FreeDiskSpaceFailed", shortage_message(level, freed))

    async def remove_unused(self) -> None:
        """Remove every image that may be removed, because disk space is low. Raises RuntimeCallError."""
        async with self._lock:
            for image in await self._candidates():
                await self._remove(image, "disk space is low")

    async def _candidates(self) -> list[StoredImage]:
        """Return the images that may be removed.

        An image is kept if any container uses it, even a stopped container.
        """
        images, containers = await both(
            self._runtime.call("ListImages", cri.ListImagesRequest()),
            self._runtime.call("ListContainers", cri.ListContainersRequest()),
        )
        stored = [
            StoredImage(image.id, image.size, image.pinned, (*image.repo_tags, *image.repo_digests))
            for image in images.images
        ]
        used = {
            ref
            for container in containers.containers
            for ref in (container.image_id, container.image_ref, container.image.image)
        }
        used = {image.id for image in stored if used & {image.id, *image.names}}
        now = self._now()
        self._records = update_records(self._records, stored, used, now)
        return candidates(self._records, stored, used, self._policy, now)

    async def _free(self, removable: list[StoredImage], target: int) -> int:
        """Remove images one by one until ``target`` bytes are free, and return the number of bytes freed."""
        before = level.available if (level := self._gauge.images) is not None else 0
        for image in removable:
            if (level := self._gauge.images) is None or level.available >= target:
                break
            await self._remove(image, "the disk is too full")
        return max((level.available if (level := self._gauge.images) is not None else 0) - before, 0)

    async def _remove(self, image: StoredImage, reason: str) -> None:
        """Remove an image. A refusal by the runtime is only logged, so that garbage collection can continue."""
        # Removing the earlier images took time, during which a new container may have begun to use this one.
        if image not in await self._candidates():
            return
        fields = {"image": next(iter(image.names), image.id), "size_bytes": image.size_bytes, "reason": reason}
        log.info("removing image", extra=fields)
        request = cri.RemoveImageRequest(image=cri.ImageSpec(image=image.id))
        try:
            await self._runtime.call("RemoveImage", request)
        except RuntimeCallError as err:
            if err.unavailable:
                raise
            log.warning("cannot remove image", extra={**fields, "cause": str(err)})
