"""History queries: the versions of an object with their authors, recent writes, and the revision at a given time."""

from collections.abc import Callable

from knarr.concurrency.offload import compute
from knarr.control.api import errors
from knarr.control.api.formats import times
from knarr.control.api.kind import Kind
from knarr.control.api.kinds import stored_kind
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.objects.versions import to_served_version
from knarr.control.apiserver.store.cache import pack
from knarr.control.apiserver.store.journal import Entry, Mark
from knarr.control.apiserver.store.storage import Past
from knarr.control.insight.changes import changes
from knarr.protos.knarr import insight_pb2 as pb

DEFAULT_VERSION_LIMIT, DEFAULT_WRITE_LIMIT = 50, 100
"""The default numbers of versions and writes to return."""

CanRead = Callable[[Kind, str], bool]
"""A function that returns whether the caller may read a kind in a namespace."""


async def moment(registry: Registry, request: pb.MomentRequest) -> pb.Moment:
    """The store's revision at a point in time. Raises Expired if it has been compacted, or BadRequest."""
    journal = registry.journal
    oldest = await registry.oldest_revision()
    first = journal.time_of(oldest) or journal.oldest
    now = await registry.revision()
    if request.resource_version:
        revision = _parse_revision(request.resource_version)
        if revision > now:
            raise errors.BadRequest(f"version {revision} is in the future: the newest is {now}")
    elif request.time:
        try:
            seconds, nanos = times.parse_rfc3339(request.time)
        except ValueError as err:
            raise errors.BadRequest(f"time: {err}") from err
        revision = await journal.at(seconds + nanos / 1e9)
    elif request.seconds_ago > 0:
        revision = await journal.ago(request.seconds_ago)
    else:
        revision = now
    if revision < oldest:
        raise errors.Expired(_expired_message(oldest, first, registry.retention_s))
    entry = (await journal.of([revision])).get(revision)
    at = entry or journal.time_of(revision)
    return pb.Moment(
        resource_version=str(revision),
        time=_format_time(at.time_s) if at else times.format_seconds(times.now().seconds),
        oldest_resource_version=str(oldest),
        oldest_time=_format_time(first.time_s) if first else "",
        kept_seconds=registry.retention_s,
    )


def _parse_revision(text: str) -> int:
    if not text.isdecimal() or len(text) > 18:
        raise errors.BadRequest(f"{text[:40]!r} is not a valid version: use one that the server returned")
    return int(text)


def _expired_message(oldest: int, first: Mark | None, retention_s: float) -> str:
    since = f" (from {_format_time(first.time_s)})" if first else ""
    if oldest <= 1:  # nothing was compacted yet
        return f"the cluster did not exist at that time: the oldest available version is {oldest}{since}"
    retention = times.human_duration(retention_s)
    return f"this version was compacted: the oldest available version is {oldest}{since}; the store keeps {retention}"


async def history(registry: Registry, kind: Kind, request: pb.HistoryRequest) -> pb.HistoryResponse:
    """Return the versions of an object, newest first. Raises NotFound if the object has no history."""
    ref = request.object
    stored = stored_kind(kind)
    past, oldest = await registry.past(stored, ref.namespace, ref.name)
    if not past:
        first = registry.journal.time_of(oldest)
        since = f" since {_format_time(first.time_s)}, where its history begins" if first and oldest > 1 else ""
        raise errors.NotFound(f'{kind.resource} "{ref.name}" not found, and there was none{since}')
    limit = request.limit or DEFAULT_VERSION_LIMIT
    latest = past[-limit:]
    journal_entries = await registry.journal.of([entry.revision for entry in latest])
    before: Past | None = past[-limit - 1] if len(past) > limit else None
    versions: list[pb.Version] = []
    for entry in latest:
        version = _version(kind, ref.namespace, ref.name, entry.revision, journal_entries.get(entry.revision))
        if not version.time and (mark := registry.journal.time_of(entry.revision)):
            version.time = _format_time(mark.time_s)
        await _add_changes(version, before, entry, is_first=oldest > 1 and entry is past[0])
        if request.with_objects and (obj := entry.stored or (before and before.stored)):
            version.content.CopyFrom(pack(to_served_version(kind, obj.obj)))
        versions.append(version)
        before = entry
    first = registry.journal.time_of(oldest)
    return pb.HistoryResponse(
        versions=reversed(versions),
        oldest_resource_version=str(oldest),
        oldest_time=_format_time(first.time_s) if first else "",
        is_cut=len(past) > limit or (past[0].stored is not None and oldest > 1 and past[0].revision <= oldest),
    )


async def _add_changes(version: pb.Version, before: Past | None, now: Past, is_first: bool) -> None:
    """Fill in the verb and the list of changes of ``version`` by comparing ``before`` with ``now``."""
    old, new = (entry.stored.obj if entry and entry.stored else None for entry in (before, now))
    if is_first and new is not None and before is None and now.revision != _create_revision(now):
        version.verb = version.verb or "update"
        version.changes[:] = ["the oldest available version"]
        return
    if not version.verb:
        if new is None:
            version.verb = "delete"
        else:
            version.verb = "create" if old is None else "update"
    version.changes[:] = await compute(changes, old, new)


def _create_revision(now: Past) -> int:
    return now.stored.created if now.stored else 0


async def writes(registry: Registry, request: pb.ChangesRequest, can_read: CanRead) -> pb.ChangesResponse:
    """The most recent writes of the objects that the caller may read, newest first."""
    kinds_by_prefix = {kind.registry_prefix: kind for kind in registry.feed.kinds.stored()}
    locations: dict[str, tuple[Kind, str, str] | None] = {}

    def locate(key: str) -> tuple[Kind, str, str] | None:
        if key not in locations:
            location = _parse_key(kinds_by_prefix, key)
            locations[key] = location if location and can_read(location[0], location[1]) else None
        return locations[key]

    def matches(entry: Entry) -> bool:
        return (
            (request.with_components or entry.trace_id or not entry.user.startswith("system:"))
            and (not request.user or entry.user == request.user)
            and (location := locate(entry.key)) is not None
            and (not request.namespace or location[1] == request.namespace)
        )

    after = _parse_revision(request.resource_version) if request.resource_version else 0
    entries = await registry.journal.latest(request.limit or DEFAULT_WRITE_LIMIT, after, matches)
    versions = [_version(*location, entry.revision, entry) for entry in entries if (location := locate(entry.key))]
    return pb.ChangesResponse(versions=versions)


def _parse_key(kinds_by_prefix: dict[str, Kind], key: str) -> tuple[Kind, str, str] | None:
    """Parse a storage key into (kind, namespace, name), or return None if it is not an object's key."""
    parts = key.split("/")
    for length in (3, 4):
        kind = kinds_by_prefix.get("/".join(parts[:length]) + "/")
        if kind is not None and len(parts) == length + 1 + kind.namespaced:
            return kind, parts[length] if kind.namespaced else "", parts[-1]
    return None


def _version(kind: Kind, namespace: str, name: str, revision: int, entry: Entry | None) -> pb.Version:
    version = pb.Version(resource_version=str(revision), object=reference(kind, namespace, name))
    if entry is not None:
        version.time = _format_time(entry.time_s)
        version.verb = entry.verb
        version.user = entry.user
        version.program = entry.program
        version.trace_id = entry.trace_id
        version.request_seconds = entry.request_s
        version.commit_seconds = entry.commit_s
    return version


def reference(kind: Kind, namespace: str, name: str) -> pb.ObjectRef:
    """Build an ObjectRef."""
    return pb.ObjectRef(api_version=kind.api_version, kind=kind.kind, namespace=namespace, name=name)


def _format_time(time_s: float) -> str:
    seconds, part = divmod(time_s, 1)
    return times.format_micros(int(seconds), int(part * 1e9))
