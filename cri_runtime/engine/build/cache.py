"""The build cache, for ``docker builder prune`` and ``docker buildx du``."""

import re
import shutil
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import product

from knarr.cri_runtime.engine.engine import Engine
from knarr.cri_runtime.engine.errors import BadRequest
from knarr.cri_runtime.engine.filters import Filters, regex_search
from knarr.protos.knarr import images_pb2 as pb

FIELDS = ("id", "parent", "type", "description", "inuse", "shared", "private")
PRUNE_FILTERS = (*FIELDS, "until", "unused-for", "label", "label!")
"""The filters that ``POST /build/prune`` accepts.

As in dockerd, the label filters are ignored. They are accepted because ``docker system prune`` sends them.
"""
ID_LENGTH = 25
"""The length of IDs in BuildKit's API."""


@dataclass(frozen=True)
class Condition:
    """A condition of BuildKit's filters: ``FIELD==VALUE``, ``FIELD!=VALUE``, ``FIELD~=REGEX``, or just ``FIELD``."""

    field: str
    operator: str = ""
    value: str = ""

    def holds(self, entry: pb.CacheEntry) -> bool:
        """Return whether a cache entry satisfies this condition."""
        # Entries have no description or parents, and are never reported as in use.
        is_mutable = entry.is_mount or entry.is_context
        flags = {"shared": entry.is_shared, "private": not entry.is_shared, "inuse": False}
        flags |= {"mutable": is_mutable, "immutable": not is_mutable}
        texts = {"id": [entry.id, entry.id[:ID_LENGTH]], "type": [type_of(entry)]}.get(self.field, [])
        if self.field in flags:
            matches = self.value in (("", "true") if flags[self.field] else ("false",))
        elif self.operator == "~=":
            matches = any(regex_search(self.value, text) for text in texts)
        else:
            matches = self.value in texts if self.operator else bool(texts)
        return matches != (self.operator == "!=")


def parse_buildkit_filters(texts: Iterable[str]) -> list[list[Condition]]:
    """Parse BuildKit filters, each a comma-separated list of conditions. Raises BadRequest."""

    def parse(text: str) -> Condition:
        if not (match := re.fullmatch(r"([\w.-]+)(?:([=!~]=)(.*))?", text.strip())):
            raise BadRequest(f"invalid filter '{text}': expected FIELD, FIELD==VALUE, FIELD!=VALUE or FIELD~=REGEX")
        return Condition(match[1], match[2] or "", (match[3] or "").strip('"'))

    return [[*map(parse, re.findall(r'(?:"[^"]*"|[^,])+', text))] for text in texts]


def convert_filters(filters: Filters) -> list[tuple[Condition, ...]]:
    """Convert Docker's prune filters to groups of conditions. An entry must match every condition of some group."""
    alternatives = (
        [Condition(name, "~=" if name == "id" else "==", value) for value in filters.get(name)] for name in FIELDS
    )
    return [*product(*filter(None, alternatives))]


@dataclass(frozen=True)
class PruneOptions:
    """Selects the entries to remove. Without a size limit, all entries that match the filters are removed."""

    everything: bool = False
    """Whether to also remove shared entries, although removing them frees no space."""
    before_s: float = float("inf")
    """Remove only entries that have not been used since this Unix time."""
    filters: Sequence[Sequence[Condition]] = ()
    """Groups of conditions. If any are given, an entry must match every condition of at least one group."""
    reserved_bytes: int = 0
    """Stop when the cache has shrunk to this size."""
    used_bytes_max: int = 0
    """Remove entries until the cache is no larger than this."""
    free_bytes_min: int = 0
    """Remove entries until the disk has this much free space."""

    def choose(self, entries: Sequence[pb.CacheEntry], free_bytes: int) -> list[pb.CacheEntry]:
        """Return the cache entries to remove, least recently used first."""
        used = sum(entry.size_bytes for entry in entries if not entry.is_shared)
        limits = [self.used_bytes_max] if self.used_bytes_max else []
        limits += [used + free_bytes - self.free_bytes_min] if self.free_bytes_min else []
        goal = max(min(limits, default=0), self.reserved_bytes) if limits or self.reserved_bytes else -1
        selected = []
        for entry in sorted(filter(self.selects, entries), key=lambda entry: entry.used_s):
            if used > goal:
                selected.append(entry)
                used -= 0 if entry.is_shared else entry.size_bytes
        return selected

    def selects(self, entry: pb.CacheEntry) -> bool:
        """Return whether a cache entry matches the filters, ignoring the size limits."""
        return (
            (self.everything or not entry.is_shared)
            and entry.used_s <= self.before_s
            and any(all(condition.holds(entry) for condition in group) for group in self.filters or [()])
        )


def type_of(entry: pb.CacheEntry) -> str:
    """BuildKit's name for the kind of an entry."""
    if entry.is_mount:
        return "exec.cachemount"
    return "source.local" if entry.is_context else "regular"


async def entries(engine: Engine) -> Sequence[pb.CacheEntry]:
    """List all entries of the build cache. Raises CallFailed."""
    response: pb.ListBuildCacheResponse = await engine.images.ListBuildCache(pb.ListBuildCacheRequest())
    return response.entries


async def prune(engine: Engine, pruning: PruneOptions) -> tuple[list[pb.CacheEntry], int]:
    """Prune the build cache, and return the removed entries and the number of bytes freed. Raises CallFailed."""
    selected = pruning.choose(await entries(engine), shutil.disk_usage(engine.state_dir).free)
    request = pb.PruneRequest(cache_entries=[entry.id for entry in selected])
    freed = (await engine.images.Prune(request)).freed_bytes if selected else 0  # an empty request prunes images
    engine.events.publish("builder", "prune", "", {"reclaimed": str(freed)})
    return selected, freed
