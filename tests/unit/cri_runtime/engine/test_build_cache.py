"""Which entries of the build cache a prune removes."""

import pytest

from cri_runtime.engine.build.cache import Pruning
from protos.knarr.images_pb2 import CacheEntry

ENTRIES = [
    CacheEntry(id="new", size_bytes=10, used_s=3),
    CacheEntry(id="mount", size_bytes=10, used_s=2, is_mount=True),
    CacheEntry(id="old", size_bytes=10, used_s=1),
    CacheEntry(id="shared", size_bytes=99, used_s=0, is_shared=True),
]


@pytest.mark.parametrize(
    ("pruning", "removed"),
    [
        (Pruning(), "old mount new"),
        (Pruning(everything=True), "shared old mount new"),
        (Pruning(before_s=2), "old mount"),
        (Pruning(ids=["ne"]), "new"),
        (Pruning(types=["exec.cachemount"]), "mount"),
        (Pruning(reserved_bytes=20), "old"),
        (Pruning(used_bytes_max=15), "old mount"),
        (Pruning(free_bytes_min=100), ""),
        (Pruning(free_bytes_min=105), "old"),
        (Pruning(free_bytes_min=1000, reserved_bytes=10), "old mount"),
    ],
)
def test_the_least_recently_used_entries_go_until_the_limits_are_met(pruning: Pruning, removed: str) -> None:
    assert [entry.id for entry in pruning.choose(ENTRIES, free_bytes=100)] == removed.split()
