"""Selects the images that garbage collection removes, by the rules of Kubernetes' kubelet. This module is pure.

An image stays if a container uses it, even an exited one, or if the runtime pins it. ``cri_runtime`` pins images with a
name that did not come from a registry, because a built or loaded image may be the only copy.
"""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass

from knarr.control.kubelet.config.settings import ImagePolicy
from knarr.control.kubelet.decisions.eviction.pressure import Level
from knarr.formats.units import human_size


@dataclass(frozen=True)
class StoredImage:
    """An image in the container runtime's store."""

    id: str
    size_bytes: int = 0
    pinned: bool = False
    names: tuple[str, ...] = ()


@dataclass(frozen=True)
class Record:
    """The times at which an image was first seen and last used. ``last_used`` is 0 if the image was never used."""

    first_seen: float
    last_used: float = 0.0


Records = Mapping[str, Record]


def update_records(
    records: Records, images: Iterable[StoredImage], used: Collection[str], now: float
) -> dict[str, Record]:
    """Return updated usage times for the current images. ``used`` holds the IDs of the images in use."""
    known = {image.id: records.get(image.id, Record(now)) for image in images}
    return {key: Record(record.first_seen, now) if key in used else record for key, record in known.items()}


def candidates(
    records: Records, images: Iterable[StoredImage], used: Collection[str], policy: ImagePolicy, now: float
) -> list[StoredImage]:
    """The images that may be removed, the least recently used first."""
    free = [image for image in images if image.id not in used and not image.pinned]
    old = [image for image in free if now - records[image.id].first_seen >= policy.age_min_s]
    return sorted(old, key=lambda image: (records[image.id].last_used, records[image.id].first_seen, image.id))


def outdated(
    records: Records, images: Iterable[StoredImage], policy: ImagePolicy, now: float, started_at: float
) -> list[StoredImage]:
    """Return the images that have been unused for longer than the maximum age."""
    # Usage times are kept only in memory, so wait until the kubelet has run for the maximum age.
    if not policy.age_max_s or now - started_at <= policy.age_max_s:
        return []
    return [image for image in images if now - records[image.id].last_used > policy.age_max_s]


def used_percent(level: Level) -> int:
    """How full the disk is in percent. As in Kubernetes, space reserved for root counts as used."""
    return 100 - level.available * 100 // max(level.capacity, 1)


def target_free_bytes(policy: ImagePolicy, level: Level) -> int:
    """Return the free disk space that garbage collection should reach, in bytes, or 0 if no collection is needed."""
    if policy.high_percent >= 100 or used_percent(level) < policy.high_percent:
        return 0
    target = level.capacity * (100 - policy.low_percent) // 100
    if not policy.spare_bytes:
        return target
    return min(target, 2 * policy.spare_bytes) if level.available < policy.spare_bytes else 0


def shortage_message(level: Level, freed_bytes: int) -> str:
    """The event text for a collection that did not free enough space."""
    capacity = human_size(level.capacity, binary=True)
    return (
        f"Insufficient free disk space on the node's image filesystem ({used_percent(level)}% of "
        f"{capacity} used). Failed to free sufficient space by deleting unused images (freed "
        f"{freed_bytes} bytes). Investigate disk usage, as it could be used by active images, logs, volumes, or other "
        "data."
    )
