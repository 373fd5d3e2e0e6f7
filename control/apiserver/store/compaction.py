"""Compact the store: every five minutes, drop the history that is older than the retention period.

If the history makes the store too large, its older half is dropped as well. The last five minutes are always kept.
Several apiservers coordinate through one key: the one that finds the key unchanged since its own last round
compacts; the others see that the key has changed. Source: apiserver, storage/etcd3/compact.go.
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
    """How much history to keep: how old it may be, and how large the store's data may be with it."""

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
    """Compact at the last round's ``revision`` if the key still has ``version``. Returns the new values of both."""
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
