"""Serve a RangeRequest from a store: revision filters, sorting, limit and count, in the same order as etcd.

A short range is read in one step. A long range is read in slices, between which other requests are served. The response
still shows a single revision, since the store keeps the versions that existed when the read began.
"""

from collections.abc import Callable, Generator, Iterable
from functools import lru_cache
from typing import Any

from knarr.protos.etcd.kv_pb2 import KeyValue
from knarr.protos.etcd.rpc_pb2 import RangeRequest, RangeResponse
from knarr.raftstore.mvcc.store import Store

LONG_KEYS = 8192
"""A range that may hold more keys than this is read in slices."""
SLICE_KEYS = 1000
"""The number of keys to read before yielding to other requests. This many take one or two milliseconds."""

_SORT_KEYS: dict[int, Callable[[KeyValue], Any]] = {
    RangeRequest.KEY: lambda kv: kv.key,
    RangeRequest.VERSION: lambda kv: kv.version,
    RangeRequest.CREATE: lambda kv: kv.create_revision,
    RangeRequest.MOD: lambda kv: kv.mod_revision,
    RangeRequest.VALUE: lambda kv: kv.value,
}


def read_range(store: Store, request: RangeRequest) -> RangeResponse:
    """Read a range in one step. Returns the response without its header. Raises Compacted or FutureRevision."""
    store.check_revision(request.revision)
    revs = store.find(request.key, request.range_end, request.revision)
    if request.count_only:
        return RangeResponse(count=len(revs))
    limit = request.limit if request.limit > 0 else len(revs)
    if in_key_order(request):
        response = RangeResponse.FromString(b"".join(map(_encode_kv, map(store.backend.record, revs[:limit]))))
        response.more = len(revs) > limit
    else:
        kvs = _sort(request, filter(_revision_filter(request), map(store.load, revs)))
        response = RangeResponse(kvs=kvs[:limit], more=len(kvs) > limit)
    response.count = len(revs)
    if request.keys_only:
        for kv in response.kvs:
            kv.ClearField("value")
    return response


def is_long(store: Store, request: RangeRequest) -> bool:
    """Return whether a range may contain so many keys that it should be read in several steps."""
    return bool(request.range_end) and store.index.at_most(request.key, _end_of(request)) > LONG_KEYS


def read_slices(store: Store, request: RangeRequest) -> Generator[None, None, tuple[int, list[bytes]]]:
    """Read a large range in steps, yielding in between so that other requests, including writes, can run.

    The generator returns the store's revision at the start of the read, and the chunks of the encoded response without
    its header. The request must have a ``range_end``. Raises Compacted or FutureRevision.
    """
    while True:
        store.check_revision(request.revision)
        revision = store.revision
        pieces = yield from _collect(store, request, request.revision if request.revision > 0 else revision)
        if pieces is not None:
            return revision, pieces
        # The revision was compacted during the read: start again at the current one.


def _collect(store: Store, request: RangeRequest, at: int) -> Generator[None, None, list[bytes] | None]:
    """Read a range in steps. Return the encoded response chunks, or None if ``at`` is compacted meanwhile."""
    ordered = in_key_order(request)
    limit = request.limit if request.limit > 0 else None
    pieces: list[bytes] = []
    kvs: list[KeyValue] = []
    count = 0
    keep = _revision_filter(request)
    start: bytes | None = request.key
    while start is not None:
        if at < store.compact_revision:
            return None
        revs, start = store.index.slice(start, _end_of(request), at, SLICE_KEYS)
        selected = revs if limit is None or not ordered else revs[: max(limit - count, 0)]
        count += len(revs)
        if request.count_only:
            pass
        elif not ordered:
            kvs += filter(keep, map(store.load, selected))
        elif request.keys_only:
            pieces.append(RangeResponse(kvs=map(_without_value, map(store.load, selected))).SerializeToString())
        else:
            pieces.append(b"".join(map(_encode_kv, map(store.backend.record, selected))))
        yield
    more = ordered and limit is not None and count > limit
    if kvs:
        kvs = _sort(request, kvs)
        more = limit is not None and len(kvs) > limit
        limited = kvs[:limit]
        for offset in range(0, len(limited), SLICE_KEYS):
            part = limited[offset : offset + SLICE_KEYS]
            part = list(map(_without_value, part)) if request.keys_only else part
            pieces.append(RangeResponse(kvs=part).SerializeToString())
            yield
    pieces.append(RangeResponse(count=count, more=more and not request.count_only).SerializeToString())
    return pieces


def _without_value(kv: KeyValue) -> KeyValue:
    kv.ClearField("value")
    return kv


def _end_of(request: RangeRequest) -> bytes | None:
    return None if request.range_end == b"\0" else request.range_end


def _encode_kv(record: bytes) -> bytes:
    """Wrap a serialized KeyValue as an element of ``RangeResponse.kvs``, without decoding it."""
    return _head(len(record)) + record


@lru_cache(4096)
def _head(size: int) -> bytes:
    """Return the protobuf tag and length prefix for an element of ``RangeResponse.kvs``."""
    head = bytearray(b"\x12")
    while size > 0x7F:
        head.append(size & 0x7F | 0x80)
        size >>= 7
    head.append(size)
    return bytes(head)


def in_key_order(request: RangeRequest) -> bool:
    """Whether the response is in key order and unfiltered, so that only ``limit`` pairs need to be loaded."""
    filtered = (
        request.min_mod_revision
        or request.max_mod_revision
        or request.min_create_revision
        or request.max_create_revision
    )
    return not filtered and request.sort_target == RangeRequest.KEY and request.sort_order != RangeRequest.DESCEND


def _revision_filter(request: RangeRequest) -> Callable[[KeyValue], bool]:
    mod_min, mod_max = request.min_mod_revision, request.max_mod_revision
    create_min, create_max = request.min_create_revision, request.max_create_revision

    def keep(kv: KeyValue) -> bool:
        return (
            (not mod_min or kv.mod_revision >= mod_min)
            and (not mod_max or kv.mod_revision <= mod_max)
            and (not create_min or kv.create_revision >= create_min)
            and (not create_max or kv.create_revision <= create_max)
        )

    return keep


def _sort(request: RangeRequest, kvs: Iterable[KeyValue]) -> list[KeyValue]:
    key = _SORT_KEYS[request.sort_target]
    return sorted(kvs, key=key, reverse=request.sort_order == RangeRequest.DESCEND)
