"""Keep the usage in the status of each ResourceQuota up to date."""

import asyncio
import logging
import time

from knarr.control.api import errors, meta
from knarr.control.api.admission import quotas
from knarr.control.apiserver.admission.admission import QUOTAS, expiring_usage, quota_usage
from knarr.control.apiserver.objects.registry import Registry
from knarr.protos.k8s.core_v1_pb2 import ResourceQuota

log = logging.getLogger(__name__)

RESYNC_S = 300.0
"""The maximum number of seconds to wait for a change before recounting quota usage."""
PAUSE_S = 0.005
"""The seconds to pause after a recount, per quota. The pause keeps every write from triggering its own recount."""


async def run_quota_counting(registry: Registry) -> None:
    """Keep the status of every quota up to date until canceled."""
    feed = registry.feed
    await feed.ready.wait()
    while True:
        seen = feed.revision
        started_s = time.time()
        all_quotas = [item.obj for item in feed.cache(QUOTAS).items(QUOTAS.registry_prefix)]
        for quota in all_quotas:
            await _count(registry, quota)
            await asyncio.sleep(0)
        if all_quotas:
            await asyncio.sleep(PAUSE_S * len(all_quotas))
            # No write announces that the usage of a stuck pod has expired.
            expiries = (expiry_s for quota in all_quotas for expiry_s, _, _ in expiring_usage(quota, feed))
            delays = [expiry_s - time.time() for expiry_s in expiries if expiry_s > started_s]
            await feed.reach(seen + 1, min([RESYNC_S, *delays]))
        else:
            await feed.cache(QUOTAS).changed()


async def _count(registry: Registry, quota: ResourceQuota) -> None:
    changed: ResourceQuota = meta.copy_of(quota)
    changed.status.CopyFrom(quotas.status_of(quota, quotas.used(quota, quota_usage(quota, registry.feed))))
    if meta.equal(changed, quota):
        return
    try:
        await registry.update(changed, "status")
    except errors.NotFound, errors.Conflict:
        return  # the quota has changed: the next round sees it
    except errors.ApiError as err:
        log.warning("cannot update the status of a quota", extra={"quota": meta.key(quota), "cause": err.message})
