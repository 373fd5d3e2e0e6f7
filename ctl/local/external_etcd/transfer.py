"""Exports the objects of a cluster from an external etcd cluster, and imports them into one."""

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from knarr.ctl.local.external_etcd.connection import client, to_user_error
from knarr.ctl.local.external_etcd.ownership import INTERNAL_PREFIX, ROOT, claim
from knarr.ctl.local.state.cluster import LocalCluster
from knarr.raftstore import errors
from knarr.raftstore.client import op_put, prefix_end

if TYPE_CHECKING:
    from knarr.protos.etcd.kv_pb2 import KeyValue

PAGE = 500
OPS_MAX, BYTES_MAX = 100, 1 << 20
"""The size limits for one transaction. They stay below etcd's limits of 128 operations and 1.5 MiB."""


def is_copied(pair: KeyValue) -> bool:
    """Whether to copy a key to another store. Leased keys and the API servers' internal keys are skipped."""
    return bool(pair.key.startswith(ROOT) and not pair.key.startswith(INTERNAL_PREFIX) and not pair.lease)


async def read_objects(cluster: LocalCluster) -> list[tuple[bytes, bytes]]:
    """All objects at one revision, as keys and values. Raises LocalClusterError."""
    pairs: list[tuple[bytes, bytes]] = []
    start = ROOT
    revision = 0
    more = True
    async with client(cluster) as etcd:
        try:
            while more:
                page = await etcd.range(start, prefix_end(ROOT), revision=revision, limit=PAGE)
                pairs += [(pair.key, pair.value) for pair in page.kvs if is_copied(pair)]
                revision = revision or page.header.revision
                more = page.more
                start = page.kvs[-1].key + b"\0" if page.kvs else start
        except errors.EtcdError as err:
            raise to_user_error(cluster.settings, err) from err
    return pairs


async def write_objects(cluster: LocalCluster, objects: Sequence[tuple[bytes, bytes]], restorer: str = "") -> None:
    """Write objects to an empty etcd, and delete them again if that fails partway. Raises LocalClusterError."""
    await claim(cluster, restorer)
    async with client(cluster) as etcd:
        try:
            for part in batches(objects):
                await etcd.txn([], [op_put(key, value) for key, value in part])
        except BaseException as err:
            with suppress(errors.EtcdError):
                await etcd.delete_range(ROOT, prefix_end(ROOT))
            if isinstance(err, errors.EtcdError):
                raise to_user_error(cluster.settings, err) from err
            raise


def batches(objects: Sequence[tuple[bytes, bytes]]) -> list[list[tuple[bytes, bytes]]]:
    """Split objects into batches that etcd accepts as transactions."""
    parts: list[list[tuple[bytes, bytes]]] = [[]]
    size = 0
    for key, value in objects:
        size += len(key) + len(value)
        if parts[-1] and (len(parts[-1]) == OPS_MAX or size > BYTES_MAX):
            parts.append([])
            size = len(key) + len(value)
        parts[-1].append((key, value))
    return parts if parts[0] else []
