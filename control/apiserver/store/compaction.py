"""Compact the store every five minutes, dropping history that is older than the retention period.

If the store grows too large, the older half of the history is also dropped. The last five minutes are always kept. API
servers coordinate through a shared key, and a server compacts only if no other server has written that key since its
previous attempt. Source: apiserver, storage/etcd3/compact.go.
"""

import asyncio
import logging
from dataclasses import dataclass

from knarr.control.apiserver.store.journal import Journal
from knarr.control.apiserver.store.storage import COMPACTION_KEY as KEY
from knarr.raftstore.client import Client, compare_version, op_put, op_range
from knarr.raftstore.client import errors as etcd_errors

log = logging.getLogger(__name__)

INTERVAL_S = 300.0


@dataclass(frozen=True)
class Retention:
    """The maximum age of the store's history, and the store size above which history is dropped early."""

    history_s: float = 3 * 3600.0
    bytes_max: int = 256 << 20


async def run_compaction(
    etcd: Client, interval_s: float = INTERVAL_S, journal: Journal | None = None, retention: Retention = Retention(0)
) -> None:
    """Compact until canceled. After a failure, try again in the next round.

    ``journal`` maps past times to revisions. Without it, only the last round's history is kept.
    """
    version = 0
    revision = 0
    while True:
        try:
            if journal is not None and revision and retention.history_s > interval_s:
                is_full = (await etcd.status()).dbSizeInUse > retention.bytes_max
                revision = min(revision, journal.horizon(retention.history_s, is_full))
            compacted = revision
            version, revision = await _compact_once(etcd, version, revision)
            if journal is not None and compacted:
                await journal.forget(compacted)
        except etcd_errors.EtcdError as err:
            log.warning("compaction failed; trying again later", extra={"cause": str(err)})
        await asyncio.sleep(interval_s)


async def _compact_once(etcd: Client, version: int, revision: int) -> tuple[int, int]:
    """Compact up to ``revision`` if the coordination key is still at ``version``.

    Return the key's new version and the store's current revision, for use in the next call.
    """
    response = await etcd.txn(
        [compare_version(KEY, "=", version)], [op_put(KEY, str(revision).encode())], [op_range(KEY)]
    )
    now = response.header.revision
    if not response.succeeded:
        kvs = response.responses[0].response_range.kvs
        return kvs[0].version if kvs else 0, now
    if revision:
        try:
            await etcd.compact(revision)
            log.debug("compacted", extra={"revision": revision})
        except etcd_errors.Compacted:
            log.debug("another apiserver has compacted further already", extra={"revision": revision})
    return version + 1, now
