"""Which entries of the build cache a prune removes."""

import pytest

from knarr.cri_runtime.engine.build.cache import PruneOptions, convert_filters, parse_buildkit_filters
from knarr.cri_runtime.engine.filters import Filters
from knarr.protos.knarr.images_pb2 import CacheEntry

ENTRIES = [
    CacheEntry(id="new", size_bytes=10, used_s=3),
    CacheEntry(id="mount", size_bytes=10, used_s=2, is_mount=True),
    CacheEntry(id="old", size_bytes=10, used_s=1),
    CacheEntry(id="shared", size_bytes=99, used_s=0, is_shared=True),
]


@pytest.mark.parametrize(
    ("pruning", "removed"),
    [
        (PruneOptions(), "old mount new"),
        (PruneOptions(everything=True), "shared old mount new"),
        (PruneOptions(before_s=2), "old mount"),
        (PruneOptions(filters=convert_filters(Filters({"id": ["ne", "ol"]}))), "old new"),
        (PruneOptions(filters=convert_filters(Filters({"type": ["exec.cachemount"], "label": ["a"]}))), "mount"),
        (PruneOptions(filters=convert_filters(Filters({"description": ["a"]}))), ""),
        (PruneOptions(filters=convert_filters(Filters({"inuse": ["true"]}))), ""),
        (PruneOptions(filters=parse_buildkit_filters(["type!=exec.cachemount"])), "old new"),
        (PruneOptions(filters=parse_buildkit_filters(['immutable,id~="^o{1,2}"', "mutable"])), "old mount"),
        (PruneOptions(True, filters=parse_buildkit_filters(["shared"])), "shared"),
        (PruneOptions(filters=parse_buildkit_filters([""])), "old mount new"),
        (PruneOptions(reserved_bytes=20), "old"),
        (PruneOptions(used_bytes_max=15), "old mount"),
        (PruneOptions(free_bytes_min=100), ""),
        (PruneOptions(free_bytes_min=105), "old"),
        (PruneOptions(free_bytes_min=1000, reserved_bytes=10), "old mount"),
    ],
)
def test_the_least_recently_used_entries_are_removed_until_the_limits_are_met(
    pruning: PruneOptions, removed: str
) -> None:
    assert [entry.id for entry in pruning.choose(ENTRIES, free_bytes=100)] == removed.split()
