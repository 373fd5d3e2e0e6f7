"""Past states: the versions of an object with their authors, the last writes of all, and the revision of a time."""

from collections.abc import Callable

from control.api import errors, times
from control.api.kind import Kind
from control.api.kinds import stored_kind
from control.apiserver.objects.registry import Registry
from control.apiserver.objects.versions import shown
from control.apiserver.store.cache import pack
from control.apiserver.store.journal import Entry, Mark
from control.apiserver.store.storage import Past
from control.insight.changes import changes
from knarr.offload import compute
from protos.knarr import insight_pb2 as pb

VERSIONS, WRITES = 50, 100
"""How many versions and writes are returned unless the request says."""

Sees = Callable[[Kind, str], bool]
"""Whether the caller may read the objects of a kind in a namespace."""


async def moment(registry: Registry, request: pb.MomentRequest) -> pb.Moment:
    """The version that the store had at a moment. Raises Expired if its objects are gone, BadRequest."""
    journal, oldest = registry.journal, await registry.oldest_revision()
    first = journal.time_of(oldest) or journal.oldest
    now = await registry.revision()
    if request.resource_version:
        revision = _number(request.resource_version)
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
        raise errors.Expired(_too_old(oldest, first, registry.kept_s))
    note = (await journal.of([revision])).get(revision)
    at = note or journal.time_of(revision)
    return pb.Moment(
        resource_version=str(revision),
        time=_text(at.time_s) if at else times.format_seconds(times.now().seconds),
        oldest_resource_version=str(oldest),
        oldest_time=_text(first.time_s) if first else "",
        kept_seconds=registry.kept_s,
    )


def _number(text: str) -> int:
    if not text.isdecimal() or len(text) > 18:
        raise errors.BadRequest(f"{text[:40]!r} is no version: give back one that the server gave")
    return int(text)


def _too_old(oldest: int, first: Mark | None, kept_s: float) -> str:
    since = f" (from {_text(first.time_s)})" if first else ""
    kept = times.human_duration(kept_s)
    return (
        f"the store no longer has this: the oldest version that is left is {oldest}{since}; it keeps {kept} of history"
    )


async def history(registry: Registry, kind: Kind, request: pb.HistoryRequest) -> pb.HistoryResponse:
    """The versions of an object, the newest first. Raises NotFound if the store knows none."""
    wanted, stored = request.object, stored_kind(kind)
    past, oldest = await registry.past(stored, wanted.namespace, wanted.name)
    if not past:
        first = registry.journal.time_of(oldest)
        since = f" since {_text(first.time_s)}, where its history begins" if first and oldest > 1 else ""
        raise errors.NotFound(f'{kind.resource} "{wanted.name}" not found, and there was none{since}')
    most = request.limit or VERSIONS
    latest = past[-most:]
    notes = await registry.journal.of([each.revision for each in latest])
    before: Past | None = past[-most - 1] if len(past) > most else None
    versions: list[pb.Version] = []
    for each in latest:
        version = _version(kind, wanted.namespace, wanted.name, each.revision, notes.get(each.revision))
        if not version.time and (mark := registry.journal.time_of(each.revision)):
            version.time = _text(mark.time_s)
        await _tell(version, before, each, is_first=oldest > 1 and each is past[0])
        if request.with_objects and (obj := each.stored or (before and before.stored)):
            version.content.CopyFrom(pack(shown(kind, obj.obj)))
        versions.append(version)
        before = each
    first = registry.journal.time_of(oldest)
    return pb.HistoryResponse(
        versions=reversed(versions),
        oldest_resource_version=str(oldest),
        oldest_time=_text(first.time_s) if first else "",
        is_cut=len(past) > most or (past[0].stored is not None and oldest > 1 and past[0].revision <= oldest),
    )


async def _tell(version: pb.Version, before: Past | None, now: Past, is_first: bool) -> None:
    """Add the verb and what changed."""
    old, new = (each.stored.obj if each and each.stored else None for each in (before, now))
    if is_first and new is not None and before is None and now.revision != _created(now):
        version.verb, version.changes[:] = version.verb or "update", ["the oldest version that is left"]
        return
    version.verb = version.verb or ("delete" if new is None else "create" if old is None else "update")
    version.changes[:] = await compute(changes, old, new)


def _created(now: Past) -> int:
    return now.stored.created if now.stored else 0


async def writes(registry: Registry, request: pb.ChangesRequest, sees: Sees) -> pb.ChangesResponse:
    """The last writes of the objects that the caller ``sees``, the newest first."""
    places = {kind.registry_prefix: kind for kind in registry.feed.kinds.stored()}
    known: dict[str, tuple[Kind, str, str] | None] = {}

    def place(key: str) -> tuple[Kind, str, str] | None:
        if key not in known:
            location = _place(places, key)
            known[key] = location if location and sees(location[0], location[1]) else None
        return known[key]

    def wanted(entry: Entry) -> bool:
        return (
            (request.with_components or entry.trace_id or not entry.user.startswith("system:"))
            and (not request.user or entry.user == request.user)
            and (location := place(entry.key)) is not None
            and (not request.namespace or location[1] == request.namespace)
        )

    after = _number(request.resource_version) if request.resource_version else 0
    entries = await registry.journal.latest(request.limit or WRITES, after, wanted)
    versions = [_version(*named, entry.revision, entry) for entry in entries if (named := place(entry.key))]
    return pb.ChangesResponse(versions=versions)


def _place(places: dict[str, Kind], key: str) -> tuple[Kind, str, str] | None:
    """Kind, namespace and name of the object at a key."""
    parts = key.split("/")
    for length in (3, 4):
        kind = places.get("/".join(parts[:length]) + "/")
        if kind is not None and len(parts) == length + 1 + kind.namespaced:
            return kind, parts[length] if kind.namespaced else "", parts[-1]
    return None


def _version(kind: Kind, namespace: str, name: str, revision: int, note: Entry | None) -> pb.Version:
    version = pb.Version(resource_version=str(revision), object=reference(kind, namespace, name))
    if note is not None:
        version.time, version.verb, version.user, version.program = (
            _text(note.time_s),
            note.verb,
            note.user,
            note.program,
        )
        version.trace_id, version.request_seconds, version.commit_seconds = note.trace_id, note.request_s, note.commit_s
    return version


def reference(kind: Kind, namespace: str, name: str) -> pb.ObjectRef:
    """An object by name."""
    return pb.ObjectRef(api_version=kind.api_version, kind=kind.kind, namespace=namespace, name=name)


def _text(time_s: float) -> str:
    seconds, part = divmod(time_s, 1)
    return times.format_micros(int(seconds), int(part * 1e9))
