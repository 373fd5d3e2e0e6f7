"""Record an event when a write adds unsupported settings to an object.

The client also receives warnings, but many clients do not show them. Settings inherited from a controller are not
reported again, so a Deployment gets an event but its ReplicaSets and pods do not.
"""

import logging
import time
from collections.abc import Sequence

from knarr.concurrency.offload import compute
from knarr.control.api import errors, meta
from knarr.control.api.cluster.events import new_event, reference_to
from knarr.control.api.groups import SERVED
from knarr.control.api.meta import ApiObject
from knarr.control.api.support.check import Finding, find_unsupported
from knarr.control.apiserver.objects.registry import Registry
from knarr.control.apiserver.store.feed import Feed
from knarr.control.apiserver.store.storage import key_of
from knarr.protos.k8s.core_v1_pb2 import Event

log = logging.getLogger(__name__)

REASON = "UnsupportedField"
MESSAGE_MAX = 1024
NAME_PREFIX_MAX = 200
"""The maximum number of characters of an object's name to use in an event's name, leaving room for a suffix."""
WORKLOADS = {
    (kind.api_version, kind.kind): kind
    for kind in SERVED
    if kind.group in ("apps", "batch") or kind.kind == "ReplicationController"
}


async def run_unsupported_events(registry: Registry) -> None:
    """Record an event for each object that has gained unsupported settings. Runs until canceled."""
    while True:
        obj, findings = await registry.unsupported.get()
        try:
            if findings := await compute(_without_inherited, findings, _controller_of(obj, registry.feed)):
                await registry.create(_create_event(obj, findings))
        except errors.ApiError as err:  # for example, the namespace is being deleted
            log.info("cannot record unsupported fields", extra={"object": meta.key(obj), "cause": err.message})


def _controller_of(obj: ApiObject, feed: Feed) -> ApiObject | None:
    """The built-in workload that controls the object."""
    owner = meta.controller_of(obj)
    if owner is None or (kind := WORKLOADS.get((owner.apiVersion, owner.kind))) is None:
        return None
    return feed.cache(kind).get(key_of(kind, obj.metadata.namespace, owner.name))


def _without_inherited(findings: Sequence[Finding], controller: ApiObject | None) -> list[Finding]:
    inherited = {finding.gap for finding in find_unsupported(controller)} if controller is not None else ()
    return [finding for finding in findings if finding.gap not in inherited]


def _create_event(obj: ApiObject, findings: Sequence[Finding]) -> Event:
    message = "; ".join(map(str, findings))[:MESSAGE_MAX]
    now = time.time()
    event = new_event(reference_to(obj), "Warning", REASON, message, now, "apiserver")
    event.metadata.name = f"{obj.metadata.name[:NAME_PREFIX_MAX].rstrip('.-').lower()}.{int(now * 1e9):x}"
    return event
