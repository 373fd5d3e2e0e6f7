"""Compact the store: every five minutes, drop the history that is older than the setting.

History also goes when it makes the store too large, then the older half of it. What is younger than five minutes stays.
Several apiservers share the work through one key: the one that finds the key unchanged since its own last turn
compacts; the others see that the key has changed. Source: apiserver, storage/etcd3/compact.go.
"""

import asyncio
import logging
from dataclasses import dataclass

from control.apiserver.store.journal import Journal
from control.apiserver.store.storage import COMPACTION_KEY as KEY
from raftstore.client import Client, compare_version, op_put, op_range
from raftstore.client import errors as etcd_errors

log = logging.getLogger(__name__)

INTERVAL_S = 300.0


@dataclass(frozen=True)
class Retention:
    """How much history to keep: how old it may be, and how large the store's data may be with it."""

    history_s: float = 3 * 3600.0
    bytes_max: int = 256 << 20


async def run_compaction(
    etcd: Client, interval_s: float = INTERVAL_S, journal: Journal | None = None, kept: Retention = Retention(0)
) -> None:
    """Compact until cancelled. After a failure, try again at the next turn.

    ``journal`` knows the revisions of past times. Without it, only the last turn's history is kept.
    """
    version, revision = 0, 0
    while True:
        try:
            if journal is not None and revision and kept.history_s > interval_s:
                is_full = (await etcd.status()).dbSizeInUse > kept.bytes_max
                revision = min(revision, journal.horizon(kept.history_s, is_full))
            done = revision
            version, revision = await _turn(etcd, version, revision)
            if journal is not None and done:
                await journal.forget(done)
        except etcd_errors.EtcdError as err:
            log.warning("compaction failed; trying again later", extra={"cause": str(err)})
        await asyncio.sleep(interval_s)


async def _turn(etcd: Client, version: int, revision: int) -> tuple[int, int]:
    """Compact at ``revision`` of the last turn if the key still has ``version``. Returns both as they are now."""
    answer = await etcd.txn(
        [compare_version(KEY, "=", version)], [op_put(KEY, str(revision).encode())], [op_range(KEY)]
    )
    now = answer.header.revision
    if not answer.succeeded:
        kvs = answer.responses[0].response_range.kvs
        return kvs[0].version if kvs else 0, now
    if revision:
        try:
            await etcd.compact(revision)
            log.debug("compacted", extra={"revision": revision})
        except etcd_errors.Compacted:
            log.debug("another apiserver has compacted further already", extra={"revision": revision})
    return version + 1, now
