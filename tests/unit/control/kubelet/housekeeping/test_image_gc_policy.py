"""Image garbage collection: which images are removed, and how much space is freed."""

from knarr.control.kubelet.config.settings import ImagePolicy
from knarr.control.kubelet.decisions.eviction.pressure import Level
from knarr.control.kubelet.housekeeping.image_gc_policy import (
    Record,
    StoredImage,
    candidates,
    outdated,
    shortage_message,
    target_free_bytes,
    update_records,
)

POLICY = ImagePolicy()


def test_least_recently_used_images_go_first_and_used_new_and_pinned_ones_are_kept() -> None:
    images = [StoredImage(name) for name in ("recent", "old", "never", "used", "young")] + [
        StoredImage("mine", pinned=True)
    ]
    records = {
        "recent": Record(0, 900), "old": Record(0, 100), "never": Record(50), "used": Record(0), "mine": Record(0),
    }  # fmt: skip
    records = update_records(records, images, {"used"}, 1000)
    assert [image.id for image in candidates(records, images, {"used"}, POLICY, 1000)] == ["never", "old", "recent"]
    assert records["used"].last_used == records["young"].first_seen == 1000
    assert set(update_records(records, images[:1], (), 1010)) == {"recent"}


def test_collection_starts_at_the_high_threshold_and_stops_at_the_low_one() -> None:
    assert target_free_bytes(POLICY, Level(16, 100)) == 0
    assert target_free_bytes(POLICY, Level(15, 100)) == 20
    assert target_free_bytes(ImagePolicy(high_percent=100), Level(0, 100)) == 0


def test_a_maximum_age_counts_once_the_kubelet_is_that_old() -> None:
    policy = ImagePolicy(age_max_s=100)
    images = [StoredImage("a"), StoredImage("b")]
    records = {"a": Record(0, 850), "b": Record(0, 950)}
    assert outdated(records, images, policy, 1000, started_at=950) == []
    assert outdated(records, images, policy, 1000, started_at=800) == [StoredImage("a")]
    assert outdated(records, images, POLICY, 1000, started_at=0) == []


def test_the_shortage_message_names_the_disk_usage() -> None:
    assert "(97% of 1GiB used)" in shortage_message(Level(40 << 20, 1 << 30), 7)


def test_a_nearly_full_disk_keeps_its_images_while_it_has_the_spare_bytes() -> None:
    policy = ImagePolicy(spare_bytes=50)
    assert target_free_bytes(policy, Level(available=50, capacity=1000)) == 0
    assert target_free_bytes(policy, Level(available=49, capacity=1000)) == 100
